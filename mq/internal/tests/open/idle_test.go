//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
)

// idleTest is a client in a bubble, with a count of what its handlers have finished.
type idleTest struct {
	*testing.T
	ctx     context.Context
	client  *mq.Client
	log     *testlog.Buffer
	handled atomic.Int64
}

func inMemory(t *testing.T, address string, fn func(*idleTest)) {
	harness.InBubble(t, 24*time.Hour, func(ctx context.Context, t *testing.T) {
		client, log := harness.OpenBus(ctx, t, address)
		fn(&idleTest{T: t, ctx: ctx, client: client, log: log})
	})
}

// onThreeBrokers delays the brokers' messages to each other, so that markers and replication take time.
func onThreeBrokers(t *testing.T, fn func(*idleTest, *mqtest.Cluster), cfg ...mq.ClusterConfig) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		c := mqtest.Start(t, cfg...)
		for _, id := range c.IDs() {
			c.Network.Delay(mqtest.Host(id), mqtest.Host(id%3+1), 20*time.Millisecond)
		}
		fn(&idleTest{T: t, ctx: ctx, client: c.Connect()}, c)
	})
}

func (t *idleTest) topic(name string, partitions int) {
	require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: name, Partitions: partitions}))
}

func (t *idleTest) queue(cfg mq.QueueConfig, messages ...*mq.Message) *mq.Queue {
	q := harness.Must(t.client.NewQueue(cfg))
	require.NoError(t, q.Send(t.ctx, messages...))
	return q
}

func (t *idleTest) consumer(group string, topics ...string) *mq.Consumer {
	return harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: topics}))
}

func (t *idleTest) produce(topic string, n int) {
	p := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
	defer p.Close()
	for i := range n {
		require.NoError(t, p.SendSync(t.ctx, &mq.Record{Topic: topic, Key: fmt.Append(nil, i), Value: fmt.Append(nil, i)}))
	}
}

func (t *idleTest) work(ctx context.Context) error {
	if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
		return err
	}
	t.handled.Add(1)
	return nil
}

func (t *idleTest) job(ctx context.Context, _ *mq.Message) error { return t.work(ctx) }

func (t *idleTest) event(ctx context.Context, _ *mq.Record) error { return t.work(ctx) }

func (t *idleTest) waitIdle(limit time.Duration) error {
	ctx, cancel := context.WithTimeout(t.ctx, limit)
	defer cancel()
	return t.client.WaitIdle(ctx)
}

func (t *idleTest) requireIdleAfter(handled int) {
	t.Helper()
	require.NoError(t, t.waitIdle(time.Minute))
	require.EqualValues(t, handled, t.handled.Load())
}

func TestWaitIdleCountsLoopsThatHaveNotBegun(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.requireIdleAfter(0)
		cfg := mq.JobQueue("mail")
		cfg.Priorities = 2
		jobs := t.queue(cfg, &mq.Message{Priority: 1})
		t.queue(mq.JobQueue("mail")) // a sender of the same name hides nothing
		t.consumer("waiting", "not-created")

		go jobs.Receive(t.ctx, t.job)
		t.requireIdleAfter(1)

		t.topic("orders", 3)
		t.produce("orders", 30)
		first := t.consumer("billing", "orders")
		const unread = "(group billing on topic orders has 30 ready and 0 running, and nothing in this client reads it)"
		require.ErrorContains(t, t.waitIdle(5*time.Second), unread)
		go first.Handle(t.ctx, mq.HandleConfig{}, t.event)
		go t.consumer("billing", "orders").Handle(t.ctx, mq.HandleConfig{}, t.event)
		t.requireIdleAfter(31)

		require.NoError(t, jobs.Send(t.ctx, harness.Numbered(20)...))
		t.requireIdleAfter(51)
		t.log.Take()
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.NotContains(t, t.log.String(), "level=WARN")
	})
}

// Each handler passes a countdown on and returns at once, so most counts find no work. The second consumer's topic does
// not exist at first, and the first consumer's handler only buffers its record.
func TestWaitIdleFollowsWhatHandlersSend(t *testing.T) {
	const hops = 600
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("first", 2)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: time.Minute}))
		jobs := t.queue(mq.JobQueue("jobs"), &mq.Message{Value: fmt.Append(nil, hops)})
		next := func(value []byte, send func(next []byte) error) error {
			t.handled.Add(1)
			left := harness.Must(strconv.Atoi(string(value))) - 1
			if left == 0 {
				return nil
			}
			return send(fmt.Append(nil, left))
		}

		go jobs.Receive(t.ctx, func(ctx context.Context, m *mq.Message) error {
			return next(m.Value, func(v []byte) error { return producer.Send(ctx, &mq.Record{Topic: "first", Value: v}, nil) })
		})
		go t.consumer("a", "first").Handle(t.ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error {
			_ = t.client.CreateTopic(ctx, mq.TopicSpec{Name: "second"}) // fails from the second record on
			return next(r.Value, func(v []byte) error { return producer.Send(ctx, &mq.Record{Topic: "second", Value: v}, nil) })
		})
		go t.consumer("b", "second").Handle(t.ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error {
			return next(r.Value, func(v []byte) error { return jobs.Send(ctx, &mq.Message{Value: v}) })
		})
		require.NoError(t, t.waitIdle(time.Hour))
		require.EqualValues(t, hops, t.handled.Load())
	})
}

func TestWaitIdleFollowsTransactions(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 1)
		t.topic("invoices", 3)
		jobs := t.queue(mq.JobQueue("mail"))
		go jobs.Receive(t.ctx, t.job)
		committed := func(group, topic string) *mq.Consumer {
			return harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{topic}, Isolation: mq.ReadCommitted}))
		}
		go committed("archive", "invoices").Handle(t.ctx, mq.HandleConfig{}, t.event)
		go harness.TxnProducer(t.T, t.client).Process(t.ctx, committed("billing", "orders"), func(tx *mq.Transaction, r *mq.Record) error {
			return errors.Join(tx.Send(&mq.Record{Topic: "invoices"}), jobs.SendIn(tx, &mq.Message{}))
		})

		for round := 1; round <= 6; round++ {
			t.produce("orders", 1)
			t.requireIdleAfter(2 * round)
		}

		other := harness.Must(c.Connect().NewProducer(mq.ProducerConfig{TransactionalID: "other"}))
		for round := 7; round <= 12; round++ {
			require.NoError(t, other.Transact(t.ctx, func(tx *mq.Transaction) error {
				require.NoError(t, tx.Send(&mq.Record{Topic: "invoices"}, &mq.Record{Topic: "invoices"}))
				require.NoError(t, other.Flush(t.ctx))
				t.requireIdleAfter(2 * (round - 1)) // an open transaction's records are not ready
				return nil
			}))
			t.requireIdleAfter(2 * round)
		}
	})
}

func TestWaitIdleFollowsATablesProcess(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("purchases", 2)
		stamps := harness.Must(table.Open(t.ctx, t.client, table.Config[int]{Topic: "stamps"}))
		defer stamps.Close()
		vouchers := t.queue(mq.JobQueue("vouchers"))
		go vouchers.Receive(t.ctx, t.job)
		cfg := table.ProcessConfig{Input: "purchases", DeadLetters: "dlq.purchases"}
		go stamps.Process(t.ctx, cfg, func(tx *mq.Transaction, _ *mq.Record, n *int) error {
			*n++
			return vouchers.SendIn(tx, &mq.Message{})
		})
		t.produce("purchases", 1)
		testwait.Within(t, time.Minute, "Process has opened its consumer", func() bool { return t.handled.Load() == 1 })

		t.produce("purchases", 19)
		t.requireIdleAfter(20)
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.NotContains(t, t.log.String(), "Shutdown discards")
	})
}

func TestWaitIdleOutlastsFaults(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 3)
		t.produce("orders", 12)
		c.Inject(kmsg.Fetch, mqtest.Fault{Topic: "orders", Times: 20, Err: mq.ErrKafkaStorageError}) // this backoff is not a retry's
		go t.consumer("billing", "orders").Handle(t.ctx, mq.HandleConfig{}, t.event)
		t.requireIdleAfter(12)

		go t.queue(mq.JobQueue("mail"), harness.Numbered(10)...).Receive(t.ctx, t.job)
		c.Kill(c.Leader("mail", 0))
		t.requireIdleAfter(22)
	})
}

func TestWaitIdleLeavesWhatIsNotReady(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		later := mq.RetryAfter(time.Hour, errors.New("not now"))
		cfg := mq.JobQueue("ordered")
		cfg.OrderByKey = true
		ordered := t.queue(cfg, &mq.Message{Key: []byte("a")}, &mq.Message{Key: []byte("a")}, &mq.Message{Delay: time.Hour}, &mq.Message{})
		go ordered.Receive(t.ctx, func(ctx context.Context, m *mq.Message) error {
			if m.Key != nil {
				return later
			}
			return t.work(ctx)
		})

		paused := t.queue(mq.JobQueue("paused"), harness.Numbered(5)...)
		require.NoError(t, paused.Pause(t.ctx))
		go paused.Receive(t.ctx, t.job)

		t.topic("orders", 1)
		t.produce("orders", 10)
		go t.consumer("billing", "orders").Handle(t.ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error {
			if r.Offset == 3 {
				return later
			}
			return t.work(ctx)
		})

		t.queue(mq.JobQueue("only-sent"), harness.Numbered(5)...)
		harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}}))
		t.requireIdleAfter(1 + 3)

		require.ErrorContains(t, t.client.Shutdown(t.ctx), "has lost 14 unfinished")
		require.Equal(t, 1, t.log.Count("Shutdown discards"))
		require.Contains(t, t.log.String(), `count=15 left="group billing on topic orders has 7 waiting for a retry, after the failure \"not now\"; `+
			"queue ordered has 2 waiting for a retry and 1 waiting for the end of a delay; queue paused has 5 waiting because the queue is paused")
		require.Contains(t, t.log.String(), "to keep delayed or paused work, open a file: address")
	})
}

func TestWaitIdleLeavesOtherMembersPartitions(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 2)
		harness.Must(c.Connect().NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})) // which nothing reads
		go t.consumer("billing", "orders").Handle(t.ctx, mq.HandleConfig{}, t.event)
		c.WaitMembers("billing", 2)
		c.ProduceRecords(&mq.Record{Topic: "orders"}, &mq.Record{Topic: "orders", Partition: 1})
		t.requireIdleAfter(1)
	})
}

func TestWaitIdleErrors(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.produce("orders", 3)
		fromHandlers := make(chan error, 2)
		hang := func(ctx context.Context) error {
			fromHandlers <- t.client.WaitIdle(ctx)
			<-ctx.Done()
			return nil
		}
		go t.queue(mq.JobQueue("mail"), harness.Numbered(4)...).Receive(t.ctx, func(ctx context.Context, _ *mq.Message) error { return hang(ctx) })
		go t.consumer("billing", "orders").Handle(t.ctx, mq.HandleConfig{}, func(ctx context.Context, _ *mq.Record) error { return hang(ctx) })
		require.ErrorContains(t, <-fromHandlers, "called from a handler")
		require.ErrorContains(t, <-fromHandlers, "called from a handler")

		err := t.waitIdle(3 * time.Second)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "(group billing on topic orders has 2 ready and 1 running; queue mail has 3 ready and 1 running)")

		time.AfterFunc(time.Second, func() { _ = t.client.Close() })
		require.ErrorIs(t, t.waitIdle(time.Minute), mq.ErrClosed)
	})
}

func TestShutdownInMemoryCountsWhatItDiscards(t *testing.T) {
	run := func(t *idleTest) error {
		t.topic("orders", 2)
		t.topic("unread", 1)
		t.produce("orders", 40)
		t.produce("unread", 5)
		t.consumer("no loop", "unread")
		jobs := t.queue(mq.JobQueue("mail"), harness.Numbered(60)...)
		consumer := t.consumer("billing", "orders")
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: time.Minute}))
		require.NoError(t, producer.Send(t.ctx, &mq.Record{Topic: "orders"}, nil)) // written by the flush of Shutdown
		go func() {
			defer jobs.Close()
			_ = jobs.Receive(t.ctx, t.job)
		}()
		go func() {
			defer consumer.Close()
			_ = consumer.Handle(t.ctx, mq.HandleConfig{}, t.event)
		}()
		require.NoError(t, retry.Sleep(t.ctx, 1050*time.Millisecond))
		return t.within(time.Second, t.client.Shutdown)
	}

	inMemory(t, "mem:", func(t *idleTest) {
		err := run(t)
		require.ErrorContains(t, err, fmt.Sprintf("has lost %d unfinished", 101-t.handled.Load()))
		require.Equal(t, 1, t.log.Count("level=WARN"), t.log.String())
		require.Contains(t, t.log.String(), fmt.Sprintf("count=%d ", 101-t.handled.Load()))
		require.Contains(t, t.log.String(), `cure="stop with Client.ShutdownWhenIdle`)
	})
	inMemory(t, "file:"+t.TempDir(), func(t *idleTest) {
		require.NoError(t, run(t))
		require.NotContains(t, t.log.String(), "level=WARN")
	})
}

// A program may pass the context of its stop signal, or the one that WaitIdle has used up.
func TestShutdownInMemoryCountsAfterItsContextHasEnded(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.produce("orders", 40)
		go t.queue(mq.JobQueue("mail"), harness.Numbered(60)...).Receive(t.ctx, t.job)
		go t.consumer("billing", "orders").Handle(t.ctx, mq.HandleConfig{}, t.event)

		ctx, cancel := context.WithTimeout(t.ctx, 1050*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, t.client.WaitIdle(ctx), context.DeadlineExceeded)
		require.ErrorIs(t, t.client.Shutdown(ctx), context.DeadlineExceeded)
		require.Regexp(t, `Shutdown discards.*group billing on topic orders has \d\d.*queue mail has \d\d`, t.log.String())
	})
}

// A subscriber's warnings say where its records went, and advise nothing that the program already does.
func TestWarningsOfASubscriberInMemory(t *testing.T) {
	inMemory(t, "mem:?retention=20s", func(t *idleTest) {
		t.topic("orders", 1)
		t.produce("orders", 2)
		cfg := mq.HandleConfig{DeadLetters: "dead", DeliveriesMax: 2, RetryBackoff: time.Minute}
		go t.consumer("behind", "orders").Handle(t.ctx, cfg, func(context.Context, *mq.Record) error { return errors.New("no database") })
		go t.consumer("rejecting", "orders").Handle(t.ctx, cfg, func(context.Context, *mq.Record) error { return mq.Reject(nil) })
		require.NoError(t, retry.Sleep(t.ctx, 2*time.Minute))

		require.Regexp(t, `group=rejecting .*"dead-lettered to"=dead`, t.log.String())
		require.Regexp(t, `a record fails.*group=behind .*cure="fix the cause, or return mq.Reject`, t.log.String())
		require.Regexp(t, `offset out of range.* group=behind .*retention of a mem: address`, t.log.String())
	})
}

func TestWaitIdleAsksAboutAllTopicsAtOnce(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		const count = 60
		topics := []string{"missing"}
		for i := range count {
			topics = append(topics, fmt.Sprint("t", i))
			t.topic(topics[i+1], 2)
		}
		go t.consumer("g", topics...).Handle(t.ctx, mq.HandleConfig{}, t.event)
		t.requireIdleAfter(0)

		listings := c.Inject(kmsg.ListOffsets, mqtest.Fault{Times: mqtest.Always, Handle: (*mqtest.Request).Serve})
		t.requireIdleAfter(0)
		require.Less(t, listings.Hits(), count)
		listings.Remove()

		t.produce("t7", 5)
		c.Inject(kmsg.ListOffsets, mqtest.Fault{Topic: "t7", Times: 4, Err: mq.ErrNotLeaderOrFollower})
		t.requireIdleAfter(5)
	})
}
