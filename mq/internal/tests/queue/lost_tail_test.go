//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// withFragileTopic runs a test with a topic on the brokers 1 and 2, either of which may commit alone.
func withFragileTopic(t *testing.T, topic string, fn func(t *harness.QueueTest, log *harness.Lines)) {
	harness.WithLoggedQueues(t, 3, func(t *harness.QueueTest, log *harness.Lines) {
		spec := mq.TopicSpec{Name: topic, Assignment: [][]int32{{1, 2}}, Configs: map[string]string{"min.insync.replicas": "1"}}
		require.NoError(t, t.Client.CreateTopic(t.Ctx, spec))
		fn(t, log)
	})
}

// loseTail makes such a topic lose the records that fn writes.
func loseTail(t *harness.QueueTest, topic string, fn func()) {
	require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
	fn()
	electStaleReplica(t, topic)
}

func electStaleReplica(t *harness.QueueTest, topic string) {
	require.NoError(t, t.Cluster.Kill(1))
	t.Pass(5 * time.Second)
	require.NoError(t, t.Cluster.Restart(t.Ctx, 2))
	t.Pass(time.Second) // until the controller has seen the broker
	require.NoError(t, t.Client.ElectLeaders(t.Ctx, mq.ElectUnclean, mq.TopicPartition{Topic: topic}))
	require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
}

// sendNamed sends n jobs, and returns their first deliveries in the form of QueueTest.Receive.
func sendNamed(t *harness.QueueTest, q *mq.Queue, name string, n int) (deliveries []string) {
	for i := range n {
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: fmt.Append(nil, name, i)}))
		deliveries = append(deliveries, fmt.Sprint(name, i, "/1"))
	}
	return deliveries
}

func TestNewJobsRunAfterALostTail(t *testing.T) {
	for name, story := range map[string]struct {
		newJobs int
		pause   time.Duration
	}{"fewer": {5, 0}, "more": {15, 0}, "after sweeps": {15, 6 * time.Minute}} {
		t.Run(name, func(t *testing.T) {
			withFragileTopic(t, "jobs", func(t *harness.QueueTest, log *harness.Lines) {
				q := t.Queue(mq.JobQueue("jobs"))
				require.ElementsMatch(t, sendNamed(t, q, "kept", 3), t.Receive(q, 10*time.Second, nil))
				loseTail(t, "jobs", func() {
					require.ElementsMatch(t, sendNamed(t, q, "lost", 10), t.Receive(q, 10*time.Second, nil))
				})

				want := sendNamed(t, q, "new", story.newJobs)
				t.Pass(story.pause)
				require.EqualValues(t, story.newJobs, t.InfoOf(q).Ready)
				require.ElementsMatch(t, want, t.Receive(q, 10*time.Second, nil))
				t.RestartAll()
				require.Empty(t, t.Receive(q, 10*time.Second, nil))
				require.Equal(t, 1, strings.Count(fmt.Sprint(log.Take()), "has lost its last records"))
			})
		})
	}
}

// The lost job succeeds while the same receiver runs the new job at its offset, which then fails once.
func TestVerdictOnALostJobFinishesNoNewJob(t *testing.T) {
	withFragileTopic(t, "jobs", func(t *harness.QueueTest, _ *harness.Lines) {
		cfg := mq.JobQueue("jobs")
		cfg.InFlightMax = 4
		q := t.Queue(cfg)
		require.ElementsMatch(t, sendNamed(t, q, "kept", 1), t.Receive(q, 10*time.Second, nil))
		require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
		sendNamed(t, q, "lost", 1)
		got := t.Receive(q, 3*time.Minute, func(_ context.Context, m *mq.Message) error {
			if string(m.Value) == "lost0" {
				electStaleReplica(t, "jobs")
				sendNamed(t, q, "new", 1)
				t.Pass(10 * time.Second)
			} else if m.Deliveries == 1 {
				t.Pass(20 * time.Second)
				return context.DeadlineExceeded
			}
			return nil
		})
		require.Equal(t, []string{"lost0/1", "new0/1", "new0/2"}, got)
	})
}

// sendLetters is sendNamed for jobs that become dead letters.
func sendLetters(t *harness.QueueTest, q *mq.Queue, name string, n int) []string {
	deliveries := sendNamed(t, q, name, n)
	require.ElementsMatch(t, deliveries, t.Receive(q, 10*time.Second, harness.RejectAll))
	return deliveries
}

func requireRedriven(t *harness.QueueTest, q *mq.Queue, want []string) {
	t.Helper()
	require.EqualValues(t, len(want), t.InfoOf(q).Dead)
	t.Redrive(q, len(want))
	require.ElementsMatch(t, want, t.Receive(q, 10*time.Second, nil))
}

func TestNewLettersAreOpenAfterALostTail(t *testing.T) {
	withFragileTopic(t, "dead", func(t *harness.QueueTest, _ *harness.Lines) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		requireRedriven(t, q, sendLetters(t, q, "kept", 3))
		loseTail(t, "dead", func() { requireRedriven(t, q, sendLetters(t, q, "lost", 10)) })

		want := sendLetters(t, q, "new", 5)
		t.Changed(1)(q.DropLetters(t.Ctx, t.Refs(q.DeadLetters(t.Ctx))["new0"])) // the merge must not undo the cut
		requireRedriven(t, q, want[1:])
		t.RestartAll()
		requireRedriven(t, q, sendLetters(t, q, "last", 1))
	})
}

// A call is held just before it saves its marks. Meanwhile the leader changes, and another call may store newer marks.
func TestLateMarksAfterALostTail(t *testing.T) {
	for _, story := range []struct{ loses, overtaken bool }{{true, true}, {true, false}, {false, true}} {
		t.Run(fmt.Sprintf("%+v", story), func(t *testing.T) {
			withFragileTopic(t, "dlq.jobs", func(t *harness.QueueTest, _ *harness.Lines) {
				deletes := mq.ConfigChange{Name: share.KeyDeleteLetters, Value: "true"}
				require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "dlq.jobs", deletes))
				q := t.Queue(mq.JobQueue("jobs"))
				sendLetters(t, q, "kept", 2)
				if story.loses {
					require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
				}
				sendLetters(t, q, "old", 3)
				refs := slices.Collect(maps.Values(t.Refs(q.DeadLetters(t.Ctx))))

				finishDrop := beginDrop(t, refs)
				if story.loses {
					electStaleReplica(t, "dlq.jobs")
				} else {
					t.RestartAll()
				}
				want := sendLetters(t, q, "new", 5)
				if story.overtaken {
					t.Changed(1)(q.DropLetters(t.Ctx, t.Refs(q.DeadLetters(t.Ctx))["new4"]))
					want = want[:4]
				}
				require.NoError(t, finishDrop())
				requireRedriven(t, q, want)
			})
		})
	}
}

// beginDrop drops dead letters of "jobs" through a client whose marks do not arrive until finish is called.
func beginDrop(t *harness.QueueTest, refs []string) (finish func() error) {
	cfg := t.Client.Config()
	network := &marksNetwork{Network: cfg.Network}
	cfg.Network = network
	client := harness.Must(mq.Connect(t.Ctx, cfg))
	result := make(chan error, 1)
	go func() {
		defer client.Close()
		_, err := harness.Must(client.NewQueue(mq.JobQueue("jobs"))).DropLetters(t.Ctx, refs...)
		result <- err
	}()
	testwait.Within(t, time.Minute, "the client sends its marks", network.refused.Load)
	return func() error {
		network.open.Store(true)
		return <-result
	}
}

// marksNetwork fails the writes of marks until it is open.
type marksNetwork struct {
	mq.Network
	open, refused atomic.Bool
}

type marksConn struct {
	net.Conn
	network *marksNetwork
}

func (n *marksNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return marksConn{conn, n}, nil
}

func (c marksConn) Write(b []byte) (int, error) {
	if !c.network.open.Load() && strings.Contains(string(b), `"redriven"`) {
		c.network.refused.Store(true)
		_ = c.Close()
	}
	return c.Conn.Write(b)
}

// sendRecords writes n records of a size, each in a batch of its own.
func sendRecords(t *harness.QueueTest, topic string, n, size int) {
	producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
	defer producer.Close()
	for range n {
		require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: topic, Value: harness.Noise(size)}))
	}
}

func TestReadFailsIfRecordsAheadOfItAreReplaced(t *testing.T) {
	withFragileTopic(t, "events", func(t *harness.QueueTest, _ *harness.Lines) {
		sendRecords(t, "events", 8, 600_000) // more than a consumer fetches ahead
		require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
		sendRecords(t, "events", 2, 1)

		var last error
		for r, err := range t.Client.Read(t.Ctx, "events", mq.AtStart(), mq.AtEnd()) {
			last = err
			if err != nil {
				break
			}
			require.Less(t, r.Offset, int64(8), "the record is newer than the read")
			if r.Offset == 0 {
				electStaleReplica(t, "events")
				sendRecords(t, "events", 3, 1)
			}
		}
		require.ErrorIs(t, last, mq.ErrOffsetOutOfRange)
	})
}

func TestAwaitGroupAfterALostTail(t *testing.T) {
	withFragileTopic(t, "events", func(t *harness.QueueTest, _ *harness.Lines) {
		patient, _ := t.Watched(mq.ClientConfig{RequestTimeout: time.Minute}) // it outlasts the election
		await := func(group string, limit time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Ctx, limit)
			defer cancel()
			return patient.Client.AwaitGroup(ctx, group, "events")
		}
		take := func(group string, n int) {
			consumer := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{"events"}}))
			defer consumer.Close()
			for r, err := range consumer.Records(t.Ctx) {
				require.NoError(t, err)
				require.NoError(t, consumer.CommitRecords(t.Ctx, r))
				n--
				if n == 0 {
					break
				}
			}
		}
		sendRecords(t, "events", 3, 1)
		take("behind", 3)
		awaited := make(chan error, 1)
		loseTail(t, "events", func() {
			sendRecords(t, "events", 4, 1)
			take("ahead", 7)
			go func() { awaited <- await("behind", time.Minute) }()
			t.Pass(time.Second)
		})
		require.NoError(t, <-awaited, "lost records need no commit")
		require.NoError(t, await("ahead", 10*time.Second), "the group has all that is left")

		sendRecords(t, "events", 2, 1)
		require.ErrorContains(t, await("ahead", 2*time.Second), "events/0 has a lag of 2", "the commit is beyond the end")
		sendRecords(t, "events", 2, 1)
		require.ErrorContains(t, await("ahead", 2*time.Second), "events/0 has a lag of 4", "the log is filled up to the commit")
		take("ahead", 4)
		require.NoError(t, await("ahead", 2*time.Second))
	})
}
