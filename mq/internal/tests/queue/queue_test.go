//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestQueueVerdicts(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, other := t.Queue(mq.QueueConfig{DeliveriesMax: 3, DeadLetters: "orders.dead"}), t.Queue(mq.QueueConfig{Name: "audit"})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(5)...))
		at := map[int64][]time.Time{}
		got := t.Receive(q, 6*time.Second, func(_ context.Context, m *mq.Message) error {
			at[m.Offset] = append(at[m.Offset], time.Now())
			if m.Offset == 4 && m.Deliveries == 1 {
				panic("out of ink")
			}
			return []error{nil, errors.New("no line"), fmt.Errorf("sending: %w", mq.Reject(errors.New("no address"))), mq.RetryAfter(4*time.Second, nil), nil}[m.Offset]
		})
		require.ElementsMatch(t, strings.Fields("0/1 1/1 1/2 1/3 2/1 3/1 3/2 4/1 4/2"), got)
		waited := func(offset int64, n int) time.Duration {
			return at[offset][n].Sub(at[offset][n-1]).Round(time.Second) // a backoff is up to a fifth shorter
		}
		require.Equal(t, []time.Duration{time.Second, 2 * time.Second, 4 * time.Second}, []time.Duration{waited(1, 1), waited(1, 2), waited(3, 1)})
		letters := t.Records("orders.dead")
		require.Len(t, letters, 2)
		require.Equal(t, "sending: no address", harness.HeaderText(letters[0], share.LetterReason))
		require.Equal(t, "3", harness.HeaderText(letters[1], share.LetterCount))

		for _, want := range []int{2, 0} {
			n, err := q.Redrive(t.Ctx)
			require.NoError(t, err)
			require.Equal(t, want, n)
		}
		require.Equal(t, strings.Fields("2/1 1/1 3/3"), t.Receive(q, 4*time.Second, nil), "a wait outlasts the receiver")
		require.Len(t, t.Receive(other, time.Second, nil), 5, "another queue does not get what is sent back")
	})
}

// A receiver keeps getting messages while it renews a lock, unlike one of Apache Kafka 4.4.0.
func TestQueueRenews(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Concurrency: 2})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("slow")}, &mq.Message{Value: []byte("late"), Delay: 2 * harness.LockDuration}))
		late := make(chan struct{})
		got := t.Receive(q, 3*harness.LockDuration, func(ctx context.Context, m *mq.Message) error {
			if m.Offset == 1 {
				close(late)
			}
			<-late
			return ctx.Err()
		})
		require.Equal(t, strings.Fields("slow/1 late/1"), got)
		require.Empty(t, t.Receive(q, 2*time.Second, nil))
	})
}

func TestQueueHandlerThatHangsKeepsOneMessage(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{InFlightMax: 10})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(3)...))
		t.Receive(q, 2*harness.LockDuration, func(ctx context.Context, _ *mq.Message) error {
			require.Equal(t, strings.Fields("1/1 2/1"), t.Receive(q, harness.LockDuration, nil))
			<-ctx.Done()
			return ctx.Err()
		})
		require.Equal(t, []string{"0/1"}, t.Receive(q, time.Second, nil), "a shutdown uses up no delivery")
	})
}

func TestQueueForgottenVerdict(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		var errs []error
		for m, err := range q.Messages(t.Ctx) {
			if err != nil {
				errs = append(errs, err)
			} else if m.Deliveries == 2 {
				require.NoError(t, m.Settle(m.Context(), nil))
				require.ErrorContains(t, m.Settle(t.Ctx, nil), "already")
				require.NoError(t, q.Close())
			}
		}
		require.Len(t, errs, 2)
		require.ErrorIs(t, errs[0], mq.ErrLockLost)
		require.ErrorContains(t, errs[0], "orders/0 at offset 0")
		require.ErrorIs(t, errs[1], mq.ErrClosed)
	})
}

func TestQueueClosedByItsHandler(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(2)...))
		require.ErrorIs(t, q.Receive(t.Ctx, func(context.Context, *mq.Message) error { return q.Close() }), mq.ErrClosed)
		require.NoError(t, q.Close())
		require.ErrorIs(t, q.Send(t.Ctx), mq.ErrClosed)
		require.Equal(t, []string{"1/1"}, t.Receive(t.Queue(mq.QueueConfig{}), time.Second, nil))
	})
}

func TestQueueLimitsWhatIsInFlight(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Concurrency: 8, InFlightMax: 3})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(20)...))
		hang := func(ctx context.Context, _ *mq.Message) error { <-ctx.Done(); return ctx.Err() }
		require.Len(t, t.Receive(q, time.Second, hang), 3)
		require.Len(t, t.Receive(t.Queue(mq.QueueConfig{Concurrency: 5}), time.Second, hang), 5)
	})
}

func TestQueuePriorities(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, messages := t.Queue(mq.QueueConfig{Priorities: 2}), harness.Numbered(200)
		for _, m := range messages[100:] {
			m.Priority = 1
		}
		require.NoError(t, q.Send(t.Ctx, messages...))
		order := ""
		t.Receive(q, 5*time.Second, func(ctx context.Context, m *mq.Message) error {
			order += strconv.Itoa(m.Priority)
			return retry.Sleep(ctx, 10*time.Millisecond)
		})
		require.Len(t, order, 200)
		require.True(t, strings.HasPrefix(order, strings.Repeat("111111110", 12)), order)
	})
}

func TestQueueReadsCommittedCompressedRecords(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{InFlightMax: 1})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(2)...))
		_, err := t.Client.DeleteRecords(t.Ctx, "orders", map[int32]int64{0: 1})
		require.NoError(t, err)
		p, err := t.Client.NewProducer(mq.ProducerConfig{TransactionalID: "shop", Compression: mq.CompressionLZ4, Linger: time.Second})
		require.NoError(t, err)
		for i, outcome := range []error{nil, errors.New("abort"), nil} {
			require.ErrorIs(t, p.Transact(t.Ctx, func(tx *mq.Transaction) error {
				for range 2 {
					require.NoError(t, tx.Send(&mq.Record{Topic: "orders", Key: make([]byte, 500), Value: []byte{"abc"[i]}}))
				}
				require.NoError(t, p.Flush(t.Ctx))
				return outcome
			}), outcome)
		}
		require.Equal(t, strings.Fields("1/1 a/1 a/1 c/1 c/1"), t.Receive(q, time.Second, nil))
	})
}

func TestQueueExpiredLettersCanBeReceived(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("old"), TTL: time.Second}, &mq.Message{Value: []byte("delayed"), Delay: 2 * time.Second, TTL: time.Second}))
		require.NoError(t, retry.Sleep(t.Ctx, 1500*time.Millisecond))
		require.Equal(t, []string{"delayed/1"}, t.Receive(q, 2*time.Second, nil))
		require.Equal(t, []string{"old/1"}, t.Receive(t.Queue(mq.QueueConfig{Name: "person", Topic: "dead"}), time.Second, nil))
	})
}

func TestDelayedMessageThatIsRefusedHoldsUpNoOther(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte("k"), Value: make([]byte, 2000), Delay: time.Second}, &mq.Message{Key: []byte("k"), Delay: time.Second}))
		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "orders", mq.ConfigChange{Name: "max.message.bytes", Value: "1000"}))
		require.Equal(t, []string{"/1"}, t.Receive(q, 3*time.Second, nil))
		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "orders", mq.ConfigChange{Name: "max.message.bytes", Delete: true}))
		require.Len(t, t.Receive(q, 12*time.Second, nil), 1)
	})
}

// The settings are Kafka's here, as another client would use them.
func TestDeadLettersWaitForTheirTopic(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		require.NoError(t, t.Client.CreateTopics(t.Ctx, mq.TopicSpec{Name: "dlq.shut"}, mq.TopicSpec{Name: "payments", Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		for _, topic := range []string{"payments", "dlq.shut", "dlq.new"} {
			require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, q.Config().Name, mq.ConfigChange{Name: share.KeyLetterTopic, Value: topic}))
			t.Receive(q, 5*time.Second, func(context.Context, *mq.Message) error { return mq.Reject(nil) })
			require.Empty(t, t.Records(topic), topic)
		}
		require.NoError(t, t.Client.AlterBrokerConfigs(t.Ctx, mq.AllBrokers, mq.ConfigChange{Name: "errors.deadletterqueue.auto.create.topics.enable", Value: "true"}))
		testwait.Until(t.T, "the letter is written", func() bool { return len(t.Records("dlq.new")) == 1 })
		require.Nil(t, t.Records("dlq.new")[0].Value, "a letter has only headers unless the group says otherwise")
	})
}

func TestRequest(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Concurrency: 4})
		require.NoError(t, q.Send(t.Ctx))
		short, cancel := context.WithTimeout(t.Ctx, time.Second)
		defer cancel()
		_, err := t.Client.Request(short, "orders", &mq.Message{Value: []byte("given up")})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, retry.Sleep(t.Ctx, 10*time.Millisecond))

		var wg sync.WaitGroup
		for _, request := range harness.Numbered(20) {
			wg.Go(func() {
				answer, err := t.Client.Request(t.Ctx, "orders", request)
				require.NoError(t, err)
				require.Equal(t, request.Value, answer.Value)
			})
		}
		var handled atomic.Int32
		got := t.Receive(q, 6*time.Second, func(ctx context.Context, m *mq.Message) error {
			if handled.Add(1) == 10 {
				require.NoError(t, t.Cluster.Kill(t.Cluster.Leader("orders.replies", 0)))
			}
			return m.Reply(ctx, &mq.Message{Value: m.Value})
		})
		wg.Wait()
		require.NotContains(t, got, "given up/1")
	})
}

func TestConsumerHandle(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 2}))
		p, err := t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(t.Ctx, &mq.Record{Topic: "orders", Value: []byte("bad")}, &mq.Record{Topic: "orders", Value: []byte("next")}))
		var got []string
		failure := errors.New("no line")
		handle := func(cfg mq.HandleConfig) error {
			c, err := t.Client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
			require.NoError(t, err)
			defer c.Close()
			ctx, cancel := context.WithTimeout(t.Ctx, 5*time.Second)
			defer cancel()
			return c.Handle(ctx, cfg, func(ctx context.Context, r *mq.Record) error {
				if got = append(got, string(r.Value)); len(got) == 1 {
					require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "orders", Partition: 1, Value: []byte("beside")}))
				}
				return map[string]error{"bad": failure}[string(r.Value)]
			})
		}
		require.ErrorIs(t, handle(mq.HandleConfig{DeliveriesMax: 2}), failure)
		require.Equal(t, strings.Fields("bad beside bad"), got)
		for range 2 {
			require.NoError(t, handle(mq.HandleConfig{DeliveriesMax: 2, DeadLetters: "dead"}))
			require.Equal(t, strings.Fields("bad bad next"), got[3:])
		}
		letters := t.Records("dead")
		require.Len(t, letters, 1)
		require.Equal(t, "no line", harness.HeaderText(letters[0], share.LetterReason))
	})
}

func TestHandleRefusesDeadLettersThatItWouldRead(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		for _, cfg := range []mq.ConsumerConfig{
			{Topics: []string{"orders"}},
			{Partitions: map[mq.TopicPartition]int64{{Topic: "orders"}: mq.OffsetEarliest}},
		} {
			c, err := t.Client.NewConsumer(cfg)
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Ctx, time.Second)
			err = c.Handle(ctx, mq.HandleConfig{DeadLetters: "orders"}, func(context.Context, *mq.Record) error { return nil })
			cancel()
			require.ErrorContains(t, err, "the consumer itself reads")
		}
	})
}
