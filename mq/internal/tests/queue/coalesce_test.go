//go:build integration

package queue_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

func copiesOf(value string, n int) []*mq.Message {
	return slices.Repeat([]*mq.Message{{Key: []byte("doc"), Value: []byte(value), Coalesce: true}}, n)
}

func TestCopiesShareARun(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Concurrency: 4, DeadLetters: "dead"})
		send := func(messages ...*mq.Message) { require.NoError(t, q.Send(t.Ctx, messages...)) }
		expect := func(runs string, handle func(context.Context, *mq.Message) error) {
			t.Helper()
			require.Equal(t, runs, strings.Join(t.Receive(q, 5*time.Second, handle), " "))
		}

		send(copiesOf("many", 15_000)...)
		expect("many/1 many/1", func(_ context.Context, m *mq.Message) error {
			if m.Offset == 0 { // a received message can be sent again
				send(m, m, m)
			}
			return nil
		})
		require.Empty(t, t.Counts(q))
		require.Less(t, len(t.Records("__share_group_state")), 30, "the writes")

		send(copiesOf("retried", 3)...)
		expect("retried/1 retried/2", func(_ context.Context, m *mq.Message) error {
			if m.Deliveries > 1 {
				return nil
			}
			send(m)
			return errors.New("the index is down")
		})

		send(copiesOf("rejected", 2)...)
		expect("rejected/1 rejected/1", harness.RejectAll)
		t.Redrive(q, 2)
		expect("rejected/1", nil)

		later := copiesOf("delayed", 2)
		later[0].Delay = 2 * time.Second
		send(append(later, copiesOf("delayed", 1)...)...)
		expect("delayed/1 delayed/1", nil)

		send(copiesOf("open", 1)...)
		producer := t.Transactional("edits")
		require.NoError(t, producer.Transact(t.Ctx, func(tx *mq.Transaction) error {
			require.NoError(t, q.SendIn(tx, copiesOf("open", 2)...))
			require.NoError(t, producer.Flush(t.Ctx))
			expect("open/1", nil)
			return nil
		}))
		expect("open/1", nil)
	})
}

func TestDeadLetterStandsForItsCopies(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		fail := func(context.Context, *mq.Message) error { return errors.New("the document is gone") }
		q := t.Queue(mq.QueueConfig{Concurrency: 4, DeliveriesMax: 2, DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Ctx, append(copiesOf("index", 15_000), copiesOf("remove", 2)...)...))
		require.Equal(t, strings.Fields("index/1 index/2 remove/1 remove/2"), t.Receive(q, 20*time.Second, fail))
		require.Equal(t, "dead=2", t.Counts(q))
		t.Redrive(q, 2)
		require.Equal(t, strings.Fields("index/1 remove/1"), t.Receive(q, 5*time.Second, nil))

		for _, everyCopy := range []mq.QueueConfig{
			queueseam.Bare(mq.QueueConfig{Name: "drops", Topic: "drops", DeliveriesMax: 2}),
			{Name: "gateway", Topic: "gateway", DeliveriesMax: 2, DeadLetters: "gateway.dead", IgnoreSuspects: true, Credit: 10},
		} {
			q := t.Queue(everyCopy)
			require.NoError(t, q.Send(t.Ctx, copiesOf("index", 3)...))
			require.Len(t, t.Receive(q, 20*time.Second, fail), 6, everyCopy.Name)
		}
	})
}

func TestDeadLetterOfADeletedRecordStandsForNoCopies(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeliveriesMax: 1, DeadLetters: "dead"})
		for range 5 {
			require.NoError(t, q.Send(t.Ctx, copiesOf("index", 1)...))
		}
		deleteFirstAndFail := func(ctx context.Context, _ *mq.Message) error {
			_, err := t.Client.DeleteRecords(ctx, "orders", map[int32]int64{0: 1})
			return errors.Join(err, errors.New("the index is down"))
		}
		require.Len(t, t.Receive(q, 20*time.Second, deleteFirstAndFail), 2)
		t.Redrive(q, 1)
		require.Equal(t, []string{"index/1"}, t.Receive(q, 5*time.Second, nil))
	})
}

// A gateway accepts the oldest copy when it has expired, or when its queue is too long.
func TestGatewayGetsEveryCopy(t *testing.T) {
	for credit, deliveries := range map[int]int{0: 1, 10: 3} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := t.Queue(mq.QueueConfig{IgnoreSuspects: true, Credit: credit})
			require.NoError(t, q.Send(t.Ctx, copiesOf("a", 3)...))
			require.Len(t, t.Receive(q, 5*time.Second, nil), deliveries)
			require.Empty(t, t.Counts(q))
		})
	}
}

func TestCoalesceIsRefusedWhereItCannotWork(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		err := t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Key: []byte{}, Coalesce: true})
		require.ErrorIs(t, err, mq.ErrInvalidRecord)
		require.ErrorContains(t, err, "Message.Coalesce needs a Key")

		job := copiesOf("a", 1)[0]
		_, err = t.Client.Request(t.Ctx, "orders", job)
		require.ErrorContains(t, err, "Message.Coalesce")
		relay, err := t.Client.OpenRelay(t.Ctx, "orders")
		require.NoError(t, err)
		require.ErrorContains(t, relay.Publish(t.Ctx, job), "Message.Coalesce")
	})
}

func TestCoalesceIsRefusedOnApacheKafka(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		c.Inject(kmsg.DescribeConfigs, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
			resp := r.Serve()
			if described, ok := resp.(*kmsg.DescribeConfigsResponse); ok {
				described.Resources[0].Configs = nil // the client knows vivarium by the settings of groups
			}
			return resp
		}})
		q, err := c.Connect().NewQueue(mq.QueueConfig{Name: "index", Topic: "index"})
		require.NoError(t, err)

		err = q.Send(t.Context(), copiesOf("a", 1)...)
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.ErrorContains(t, err, "Message.Coalesce")
		require.Empty(t, c.Records("index"))
	})
}

// A save takes 2 ms here, for which the accepts of ordinary jobs may be held back for 50 ms.
func TestAcceptOfACoalescingJobIsNotHeldBack(t *testing.T) {
	network := zk.NewMemoryNetwork()
	harness.WithQueuesOn(t, 2, network, func(t *harness.QueueTest) {
		network.Delay(mqtest.Host(1), mqtest.Host(2), time.Millisecond)
		worker := t.Start(mq.QueueConfig{}, nil)
		defer worker.Stop()
		q := t.Queue(mq.QueueConfig{})
		for i := range 50 {
			require.NoError(t, q.Send(t.Ctx, copiesOf("a", 1)...))
			t.Elapse(15 * time.Millisecond)
			require.Len(t, worker.Take(), 1, "job %d", i)
		}
	})
}

// Each document is edited for a few seconds and then never again, so that no later run hides a wrong skip.
func TestQueueCoalescesUnderFaults(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1", "1") {
		harness.WithLoggedQueues(t, 3, func(t *harness.QueueTest, _ *harness.Lines) {
			const edits, editsPerDocument, documentsAtOnce = 400, 10, 4
			var documents [edits/editsPerDocument + documentsAtOnce]struct{ edited, indexed atomic.Int32 }
			cfg := mq.JobQueue("index")
			cfg.Concurrency = 3
			worker := t.Start(cfg, func(m *mq.Message) error {
				document := &documents[m.Key[0]]
				version := document.edited.Load()
				if err := retry.Sleep(m.Context(), time.Second); err != nil {
					return err
				}
				document.indexed.Store(version)
				return nil
			})
			defer worker.Stop()

			q, rng := t.Queue(cfg), rand.New(rand.NewPCG(seed, 0))
			for i := range edits {
				number := i/editsPerDocument + rng.IntN(documentsAtOnce)
				documents[number].edited.Add(1)
				require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte{byte(number)}, Coalesce: true}))
				t.Pass(time.Duration(rng.IntN(100)) * time.Millisecond)
				if i%70 == 69 {
					leader := t.Cluster.Leader("index", 0)
					require.NoError(t, t.Cluster.Kill(leader))
					require.NoError(t, t.Cluster.Restart(t.Ctx, leader))
					require.NoError(t, t.Cluster.Ready(t.Ctx))
				}
			}

			require.NoError(t, t.Client.WaitIdle(t.Ctx))
			for i := range documents {
				require.Equal(t, documents[i].edited.Load(), documents[i].indexed.Load(), "document %d, seed %d", i, seed)
			}
			require.Less(t, len(worker.Take()), edits/2)
		})
	}
}

func TestCoalesceKeepsTheOrderOfDifferentJobs(t *testing.T) {
	for name, c := range map[string]struct {
		sender, receiver mq.QueueConfig
		replace          bool
		want             []string
	}{
		"without order":    {want: []string{"on/1", "off/1"}},
		"receiver's order": {receiver: mq.QueueConfig{OrderByKey: true}, want: []string{"on/1", "off/1", "on/1"}},
		"sender's order":   {sender: mq.QueueConfig{OrderByKey: true}, want: []string{"on/1", "off/1", "on/1"}},
		"Replace":          {replace: true, want: []string{"on/1", "off/1", "on/1"}},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				for value := range strings.FieldsSeq("on on off off on on") {
					m := &mq.Message{ID: "lamp", Key: []byte("lamp"), Value: []byte(value), Coalesce: true, Replace: c.replace}
					require.NoError(t, t.Queue(c.sender).Send(t.Ctx, m))
					t.Pass(100 * time.Millisecond)
				}
				require.Equal(t, c.want, t.Receive(t.Queue(c.receiver), time.Second, nil))
			})
		})
	}
}

func TestCopyWithReplaceRunsAfterAnUnorderedJobOfItsKey(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{InFlightMax: 10})
		on := &mq.Message{ID: "lamp", Key: []byte("lamp"), Value: []byte("on"), Coalesce: true, Replace: true}
		for _, m := range []*mq.Message{on, jobsOfKey("lamp", "off")[0], on} {
			require.NoError(t, q.Send(t.Ctx, m))
			t.Pass(100 * time.Millisecond)
		}
		require.Equal(t, []string{"on/1", "off/1", "on/1"}, t.Receive(q, time.Second, nil))
	})
}

func TestNoWindowSkipsACopyWithCoalesce(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DuplicateWindow: time.Hour})
		for range 2 {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "doc", Key: []byte("doc"), Value: []byte("index"), Coalesce: true}))
			require.Equal(t, []string{"index/1"}, t.Receive(q, time.Second, nil))
		}
	})
}
