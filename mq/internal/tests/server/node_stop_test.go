//go:build integration

package server_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// jobService is a service of three nodes that remembers the jobs which it has acknowledged.
type jobService struct {
	*service
	acknowledged []string
}

func withJobService(t *testing.T, seed uint64, fn func(*jobService)) {
	withService(t, seed, func(s *service) {
		s.Start(allNodes...)
		s.awaitReady(allNodes...)
		j := &jobService{service: s}
		j.send()
		fn(j)
	})
}

// withJobs calls use with a queue of the first node that runs.
func (s *jobService) withJobs(use func(context.Context, *mq.Queue)) {
	ctx, cancel := context.WithTimeout(s.Ctx, time.Minute)
	defer cancel()
	id := slices.IndexFunc(s.Nodes[:], func(n *mq.Node) bool { return n != nil })
	client, err := s.Nodes[id].Connect(ctx)
	require.NoError(s, err)
	defer client.Close()
	jobs, err := client.NewQueue(mq.JobQueue("mail"))
	require.NoError(s, err)
	use(ctx, jobs)
}

func (s *jobService) send() {
	s.withJobs(func(ctx context.Context, jobs *mq.Queue) {
		for range 10 {
			job := fmt.Sprint("job-", len(s.acknowledged))
			require.NoError(s, jobs.Send(ctx, &mq.Message{Value: []byte(job)}))
			s.acknowledged = append(s.acknowledged, job)
		}
	})
}

// requireAllJobs sends more jobs, and requires that all are delivered.
func (s *jobService) requireAllJobs() {
	s.send()
	var mu sync.Mutex
	missing := slices.Clone(s.acknowledged)
	s.withJobs(func(ctx context.Context, jobs *mq.Queue) {
		ctx, done := context.WithCancel(ctx)
		defer done()
		_ = jobs.Receive(ctx, func(_ context.Context, m *mq.Message) error { // it ends with ctx
			mu.Lock()
			defer mu.Unlock()
			missing = slices.DeleteFunc(missing, func(job string) bool { return job == string(m.Value) })
			if len(missing) == 0 {
				done()
			}
			return nil
		})
	})
	require.Empty(s, missing)
}

func (s *service) stopGracefully(ids ...int32) {
	for _, id := range ids {
		s.shutDown(s.Nodes[id])
		s.Kill(id)
	}
}

// stopInAnyWay stops the nodes in a random order, which it returns. Each stops gracefully or by a power failure, and
// the last ones may stop together.
func (s *jobService) stopInAnyWay() []int32 {
	order := slices.Clone(allNodes)
	s.choose.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	for i, id := range order {
		switch s.choose.IntN(6) {
		case 0:
			s.stop()
			return order
		case 1:
			s.Kill(id)
		default:
			s.stopGracefully(id)
		}
		if i == 0 && s.choose.IntN(4) > 0 {
			s.send()
		}
		testwait.Sleep([]time.Duration{0, time.Second, 15 * time.Second}[s.choose.IntN(3)])
	}
	return order
}

// All nodes stop. Then one stays away, or returns empty.
func TestAnyTwoNodesServeAfterAnyStop(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-12", "5-8") {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			withJobService(t, seed, func(s *jobService) {
				order := s.stopInAnyWay()
				gone := order[min(s.choose.IntN(4), 2)] // most often the last
				s.Logf("the nodes have stopped in the order %v, and %d is gone", order, gone)
				if returnsEmpty := s.choose.IntN(2) == 0; returnsEmpty {
					s.lose(gone)
				} else {
					order = slices.DeleteFunc(order, func(id int32) bool { return id == gone })
				}
				s.Start(order...)
				s.requireAllJobs()
			})
		})
	}
}

// The first node to stop is behind, and the last returns as an older snapshot. Only the second has all jobs.
func TestNodesWaitForALateOneWithTheNewestData(t *testing.T) {
	withJobService(t, 1, func(s *jobService) {
		snapshot := s.Disks[3].CrashClone(s.Rand)
		s.stopGracefully(1)
		s.send()
		s.stopGracefully(2, 3)
		s.Disks[3] = snapshot

		early := make(chan error, 1)
		go func() { early <- s.TryAll(time.Minute, 1, 3) }()
		testwait.Sleep(9 * time.Second)
		lateErr := s.TryAll(time.Minute, 2)
		require.NoError(s, <-early)
		require.NoError(s, lateErr)
		s.requireAllJobs()
	})
}

// With min.insync.replicas=1 the last node to stop has the only copy that is known to be complete.
func TestAdviceForPartitionsWithoutALeaderWorks(t *testing.T) {
	withService(t, 1, func(s *service) {
		s.Start(allNodes...)
		s.awaitReady(allNodes...)
		spec := mq.TopicSpec{Name: "t", Partitions: 2, Configs: map[string]string{"min.insync.replicas": "1"}}
		require.NoError(s, clientThrough(s.Machines, 1).CreateTopic(s.Ctx, spec))
		s.stopGracefully(allNodes...)
		advises := func(text string) {
			testwait.Until(s, "HealthDetails says: "+text, func() bool {
				return strings.Contains(strings.Join(s.Nodes[1].HealthDetails(), "\n"), text)
			})
		}

		s.Start(1, 2)
		advises("2 partitions have no leader, such as t-0: start the brokers [3] with their data. If that data is lost, start them empty")
		s.lose(3)
		s.Start(3)
		advises("such as t-0: to accept the loss of the records that no running replica has, run vivarium elect -server a:9092 -type unclean -all")
		require.ErrorContains(s, s.Nodes[3].Health(), "run vivarium elect -server c:9092 -type unclean t 0")

		s.electWhereLeaderless(s.Nodes[1])
		s.awaitReady(allNodes...)
		require.Empty(s, s.Nodes[1].HealthDetails())
	})
}

// The node's last image has a partition without a leader, and the node suspends the partitions that it leads.
func TestNodeWithoutAMajorityAdvisesNoLoss(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(allNodes...)
		awaitReady(m, allNodes...)
		client := harness.Must(m.Nodes[1].Connect(m.Ctx))
		defer client.Close()
		require.NoError(m, client.CreateTopics(m.Ctx, mq.TopicSpec{Name: "single", Partitions: 3, Replicas: 1}, mq.TopicSpec{Name: "t", Partitions: 3}))
		producer := harness.Must(client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, DeliveryTimeout: 20 * time.Second}))
		require.NoError(m, producer.SendSync(m.Ctx, &mq.Record{Topic: "t"}))
		details := func() string { return strings.Join(m.Nodes[1].HealthDetails(), "\n") }
		m.Kill(3)
		testwait.Until(m, "the node knows of a partition without a leader", func() bool { return strings.Contains(details(), "accept the loss") })

		m.Network.Isolate("a", "b")
		const lossyAdvice = `accept the loss|ElectLeaders|unclean`
		for partition := range int32(3) {
			err := producer.SendSync(m.Ctx, &mq.Record{Topic: "t", Partition: partition})
			require.Error(m, err)
			require.NotRegexp(m, lossyAdvice, err)
		}
		require.NotRegexp(m, lossyAdvice, m.Nodes[1].Health())
		require.NotRegexp(m, lossyAdvice, details())
	})
}

// Each node has a member of one classic group, which leaves just before the node stops. One of the nodes is the group's
// coordinator at that time.
func TestDeployStallsNoClassicGroup(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(allNodes...)
		awaitReady(m, allNodes...)
		var clients [4]*mq.Client
		join := func(id int32) {
			clients[id] = clientThrough(m, id)
			consumer, err := clients[id].NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: mq.GroupProtocolClassic})
			require.NoError(m, err)
			go func() {
				// Handle ends with the client.
				_ = consumer.Handle(m.Ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })
			}()
		}
		awaitMembers := func(through int32, members int, limit time.Duration) {
			testwait.Within(m, limit, fmt.Sprint("the group is stable with members: ", members), func() bool {
				group, err := clients[through].DescribeGroup(m.Ctx, "g")
				return err == nil && group.State == "Stable" && len(group.Members) == members
			})
		}
		require.NoError(m, clientThrough(m, 1).CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 3}))
		for _, id := range allNodes {
			join(id)
		}

		for _, id := range allNodes {
			awaitReady(m, allNodes...)
			awaitMembers(id, 3, 30*time.Second)
			require.NoError(m, clients[id].Shutdown(m.Ctx))
			require.NoError(m, m.Nodes[id].Shutdown(m.Ctx))
			awaitMembers(id%3+1, 2, 3*time.Second) // a session lasts 10 s
			m.Kill(id)
			m.Start(id)
			join(id)
		}
	})
}
