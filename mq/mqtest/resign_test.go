package mqtest_test

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// pauseMax is how long one sick broker may hold up clients, in virtual time.
const pauseMax = 10 * time.Second

// service is clients of every kind, which stay connected through a fault.
type service struct {
	*testing.T
	client       *mq.Client
	plain, txn   *mq.Producer
	queue        *mq.Queue
	rounds       int
	mu           sync.Mutex
	read, worked map[string]bool
}

func startService(t *testing.T, client *mq.Client) *service {
	s := &service{T: t, client: client, read: map[string]bool{}, worked: map[string]bool{}}
	var readers sync.WaitGroup
	t.Cleanup(func() { _ = client.Close(); readers.Wait() })
	require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{1, 2, 3}, {2, 3, 1}, {3, 1, 2}}}))
	var err error
	s.plain, err = client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	s.txn, err = client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, TransactionalID: "txn"})
	require.NoError(t, err)
	s.queue, err = client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})
	require.NoError(t, err)
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, Isolation: mq.ReadCommitted, AutoCommitInterval: time.Second})
	require.NoError(t, err)
	readers.Go(func() {
		for r, err := range consumer.Records(t.Context()) {
			if err == nil {
				s.note(s.read, r.Value)
			}
		}
	})
	readers.Go(func() {
		_ = s.queue.Receive(t.Context(), func(_ context.Context, m *mq.Message) error { s.note(s.worked, m.Value); return nil })
	})
	s.round(time.Minute)
	return s
}

func (s *service) note(seen map[string]bool, value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	seen[string(value)] = true
}

// round writes to every partition, plainly and in a transaction, and waits until the group and the queue have it all.
func (s *service) round(within time.Duration) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), within)
	defer cancel()
	s.rounds++
	var values []string
	records := func(kind string) (all []*mq.Record) {
		for p := range int32(3) {
			values = append(values, fmt.Sprint(kind, " ", s.rounds, " in ", p))
			all = append(all, &mq.Record{Topic: "t", Partition: p, Value: []byte(values[len(values)-1])})
		}
		return all
	}
	require.NoError(s, s.plain.SendSync(ctx, records("plain")...))
	require.NoError(s, s.txn.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(records("transaction")...) }))
	for len(values) > 0 {
		require.NoError(s, ctx.Err(), "the group or the queue lacks %q", values)
		time.Sleep(50 * time.Millisecond) // virtual
		s.mu.Lock()
		values = slices.DeleteFunc(values, func(v string) bool { return s.read[v] && s.worked[v] })
		s.mu.Unlock()
	}
}

// places returns what a broker leads and where it is in sync, in all topics, as a healthy broker sees it.
func (s *service) places(id int32) (leads, inSync int) {
	for _, name := range []string{"t", "__consumer_offsets", "__transaction_state", "__share_group_state"} {
		info, err := s.client.DescribeTopic(s.Context(), name)
		require.NoError(s, err)
		for _, p := range info.Partitions {
			if p.Leader == id {
				leads++
			}
			if slices.Contains(p.ISR, id) {
				inSync++
			}
		}
	}
	return leads, inSync
}

func withSickCluster(t *testing.T, fn func(s *service, c *mq.Cluster, network *zk.MemoryNetwork)) {
	synctest.Test(t, func(t *testing.T) {
		log, mute := testwatch.Logger(t)
		network := zk.NewMemoryNetwork()
		c, err := mq.StartCluster(t.Context(), mq.ClusterConfig{Servers: 1, Network: network, Logger: log, Broker: mq.Config{
			ZookeeperSessionTimeout: 18 * time.Second, ReplicaLagTimeMax: 30 * time.Second,
			Properties: map[string]string{"leader.imbalance.check.interval.seconds": "2"},
		}})
		require.NoError(t, err)
		t.Cleanup(func() { mute(); _ = c.Close() })
		client, err := c.Connect(t.Context())
		require.NoError(t, err)
		fn(startService(t, client), c, network)
	})
}

// A sick broker loses its partitions and the controller, stays without them, and gets them back when it is well.
func TestSickBrokerHandsOver(t *testing.T) {
	for fault, reason := range map[string]string{"hang": "stalled disk", "full": "full disk", "cut": "links to other brokers", "cut one way": "links to other brokers"} {
		for i, role := range []string{"controller", "another"} {
			t.Run(fault+"/"+role, func(t *testing.T) {
				withSickCluster(t, func(s *service, c *mq.Cluster, network *zk.MemoryNetwork) {
					sick := (c.Controller()-1+int32(i))%3 + 1
					disk, host := c.Disk(sick), func(n int32) string { return fmt.Sprint("mq-", (sick+n-1)%3+1) }
					switch fault {
					case "hang":
						disk.Hang()
					case "full":
						disk.Fill()
					case "cut":
						network.Partition(host(0), host(1))
						network.Partition(host(0), host(2))
					default:
						network.PartitionOneWay(host(0), host(1))
						network.PartitionOneWay(host(0), host(2))
					}
					s.round(pauseMax)
					time.Sleep(pauseMax) // virtual: the balancer has its turns
					leads, inSync := s.places(sick)
					require.Zero(s, leads+inSync)
					require.NotEqual(s, sick, c.Controller())
					require.ErrorContains(s, c.Broker(sick).Health(), reason)
					require.NoError(s, c.Broker(sick%3+1).Health())
					s.round(time.Second)
					s.createsAround(sick)

					disk.Resume()
					disk.SetCapacity(-1)
					network.Heal()
					ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
					defer cancel()
					require.NoError(s, c.Ready(ctx))
					time.Sleep(3 * time.Second) // virtual
					require.Equal(s, sick, c.Leader("t", sick-1))
					require.EqualValues(s, 1, c.Broker(sick).Stats().Resignations)
					s.round(pauseMax)
				})
			})
		}
	}
}

// createsAround checks that new topics work at once, and have their only replicas elsewhere.
func (s *service) createsAround(sick int32) {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
	defer cancel()
	for _, spec := range []mq.TopicSpec{
		{Name: "single", Partitions: 3, Replicas: 1},
		{Name: "triple", Partitions: 3, Replicas: 3},
		{Name: "assigned", Assignment: slices.Repeat([][]int32{{sick, sick%3 + 1, (sick+1)%3 + 1}}, 3)},
	} {
		require.NoError(s, s.client.CreateTopic(ctx, spec))
		for p := range int32(3) {
			require.NoError(s, s.plain.SendSync(ctx, &mq.Record{Topic: spec.Name, Partition: p}), spec.Name)
		}
	}
}

// With one link cut, one of its ends gives way, since coordinators must reach all leaders.
func TestOneLinkBetweenBrokersIsCut(t *testing.T) {
	withSickCluster(t, func(s *service, c *mq.Cluster, network *zk.MemoryNetwork) {
		network.Partition("mq-1", "mq-2")
		s.round(pauseMax)
		time.Sleep(pauseMax) // virtual
		first, _ := s.places(1)
		second, _ := s.places(2)
		require.True(s, (first == 0) != (second == 0), "they lead %d and %d partitions", first, second)
		s.round(time.Second)
	})
}

// An idle disk that hangs shows in Health and in the metrics, which do not wait for it.
func TestStalledDiskIsShown(t *testing.T) {
	withSickCluster(t, func(s *service, c *mq.Cluster, _ *zk.MemoryNetwork) {
		scrape := func() string {
			page := httptest.NewRecorder()
			c.Broker(1).MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/?scope=broker", nil))
			return page.Body.String()
		}
		synctest.Sleep(pauseMax) // virtual: the last checkpoints are written
		c.Disk(1).SetCapacity(1 << 30)
		disk := c.Broker(1).Stats().Disks[0]
		require.EqualValues(s, 1<<30, disk.TotalBytes)
		require.Contains(s, scrape(), fmt.Sprintf("vivarium_disk_free_bytes{dir=%q} %d\n", disk.Dir, disk.FreeBytes))
		c.Disk(1).Hang()
		time.Sleep(pauseMax) // virtual
		require.ErrorIs(s, c.Broker(1).Health(), mq.ErrNotServing)
		require.Contains(s, scrape(), fmt.Sprintf("vivarium_disk_stalled{dir=%q} 1\n", disk.Dir))
	})
}

// startNodes starts three nodes, on the hosts a, b and c.
func startNodes(t *testing.T, network *zk.MemoryNetwork, disks []*vfs.Mem) []*mq.Node {
	log, mute := testwatch.Logger(t)
	nodes, errs := make([]*mq.Node, len(disks)), make([]error, len(disks))
	var starting sync.WaitGroup
	for i, disk := range disks {
		starting.Go(func() {
			nodes[i], errs[i] = mq.StartNode(t.Context(), mq.NodeConfig{
				ID: int32(i + 1), Hosts: []string{"a", "b", "c"}, DataDir: "data", FS: disk, Network: network, Logger: log,
			})
		})
	}
	starting.Wait()
	require.NoError(t, errors.Join(errs...))
	t.Cleanup(func() {
		mute()
		for i, n := range nodes {
			disks[i].Resume()
			require.NoError(t, n.Close())
		}
	})
	return nodes
}

// On a node the disk holds up the broker's own server too, and a cut takes both off the network. One of the three
// leads the ensemble.
func TestSickNodeHandsOver(t *testing.T) {
	for _, fault := range []string{"hang", "hang, server first", "cut"} {
		for sick := range 3 {
			t.Run(fmt.Sprint(fault, "/", sick+1), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
					defer cancel()
					network, disks := zk.NewMemoryNetwork(), []*vfs.Mem{vfs.NewMem(), vfs.NewMem(), vfs.NewMem()}
					nodes := startNodes(t, network, disks)
					ready := func() {
						for _, n := range nodes {
							require.NoError(t, n.Ready(ctx))
						}
					}
					ready()
					client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: []string{"a:9092", "b:9092", "c:9092"}, Network: network})
					require.NoError(t, err)
					s := startService(t, client)
					if fault == "cut" {
						network.Isolate("abc"[sick:sick+1], "a", "b", "c")
					} else {
						disks[sick].Hang()
					}
					if fault == "hang, server first" { // a write of a znode, before the broker can report anything
						go func() { _ = client.CreateTopic(ctx, mq.TopicSpec{Name: "other"}) }()
					}
					s.round(pauseMax)
					require.ErrorIs(t, nodes[sick].Health(), mq.ErrNotServing)
					disks[sick].Resume()
					network.Heal()
					ready()
					s.round(pauseMax)
				})
			})
		}
	}
}
