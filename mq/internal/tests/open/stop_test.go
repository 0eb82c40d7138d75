//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
)

func TestWaitIdleAwaitsDueMessages(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		jobs := t.queue(mq.JobQueue("mail"), &mq.Message{Delay: time.Hour})
		go jobs.Receive(t.ctx, t.job)
		overdue := func() *mq.Message { return &mq.Message{DeliverAt: time.Now().Add(-time.Hour)} }
		other := c.Connect()
		sender := harness.Must(other.NewQueue(mq.JobQueue("mail")))
		p := harness.TxnProducer(t.T, other)

		want := 0
		for _, outcome := range []error{nil, errFailed, nil, nil} {
			require.NoError(t, jobs.Send(t.ctx, overdue()))
			want++
			t.requireIdleAfter(want)

			require.ErrorIs(t, p.Transact(t.ctx, func(tx *mq.Transaction) error {
				require.NoError(t, errors.Join(sender.SendIn(tx, overdue()), p.Flush(t.ctx)))
				t.requireIdleAfter(want)
				return outcome
			}), outcome)
			want += harness.Btoi(outcome == nil)
			t.requireIdleAfter(want)
		}
	})
}

func TestWaitIdleAwaitsTheStartOfAGroup(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.produce("orders", 5)
		t.subscribe(mq.ConsumerConfig{
			Group: "g", Topics: []string{"orders"}, AutoOffsetReset: mq.ResetLatest,
			OnAssigned: func(context.Context, *mq.Consumer, []mq.TopicPartition) { testwait.Sleep(time.Second) },
		})
		t.requireIdleAfter(0)
		t.produce("orders", 2)
		t.requireIdleAfter(2)
	})
}

// eachKindOfLoop runs a test with a queue, a group and a consumer without one. start sends n items, which are handled
// in order.
func eachKindOfLoop(t *testing.T, test func(t *idleTest, start func(n int, handle func(context.Context) error))) {
	eachKindOfLoopAt(t, func(*testing.T) string { return "mem:" }, test)
}

func onDisk(t *testing.T) string { return "file:" + t.TempDir() }

func eachKindOfLoopAt(t *testing.T, address func(*testing.T) string, test func(t *idleTest, start func(n int, handle func(context.Context) error))) {
	for _, kind := range []string{"queue", "group", ""} {
		t.Run(kind, func(t *testing.T) {
			inMemory(t, address(t), func(t *idleTest) {
				test(t, func(n int, handle func(context.Context) error) {
					if kind != "queue" {
						t.topic("orders", 1)
						t.produce("orders", n)
						go t.consumer(kind, "orders").Handle(t.ctx, mq.HandleConfig{}, func(ctx context.Context, _ *mq.Record) error { return handle(ctx) })
						return
					}
					cfg := mq.JobQueue("orders")
					cfg.OrderByKey = true
					jobs := harness.Numbered(n)
					for _, m := range jobs {
						m.Key = []byte("k")
					}
					go t.queue(cfg, jobs...).Receive(t.ctx, func(ctx context.Context, _ *mq.Message) error { return handle(ctx) })
				})
			})
		})
	}
}

func TestShutdownWhenIdleAwaitsRetriesWithinItsTime(t *testing.T) {
	const always = -1
	for name, c := range map[string]struct {
		limit, work, retryIn time.Duration // limit 0: no deadline
		failingCall          int32
		handled              int
		took                 time.Duration
	}{
		"in time":                 {limit: 25 * time.Second, retryIn: 19 * time.Second, failingCall: 2, handled: 5, took: 19 * time.Second},
		"too late":                {limit: 25 * time.Second, retryIn: 21 * time.Second, failingCall: 2, handled: 1},
		"for ever":                {limit: 25 * time.Second, work: time.Second, retryIn: time.Millisecond, failingCall: always, took: 20 * time.Second},
		"long backlog":            {limit: 25 * time.Second, work: 7 * time.Second, handled: 3, took: 21 * time.Second},
		"no deadline":             {work: 20 * time.Second, retryIn: time.Second, failingCall: 3, handled: 5, took: 121 * time.Second},
		"no deadline, slow retry": {work: time.Minute, retryIn: time.Second, failingCall: 5, handled: 5, took: 361 * time.Second},
		"no deadline, too late":   {retryIn: 31 * time.Second, failingCall: 2, handled: 1},
		"no deadline, for ever":   {retryIn: 200 * time.Millisecond, failingCall: always, took: 30 * time.Second},
		"no deadline, no pauses":  {work: 300 * time.Millisecond, retryIn: time.Millisecond, failingCall: always, took: 30 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			eachKindOfLoop(t, func(t *idleTest, start func(int, func(context.Context) error)) {
				var calls atomic.Int32
				start(5, func(ctx context.Context) error {
					if err := retry.Sleep(ctx, c.work); err != nil {
						return err
					}
					if calls.Add(1) == c.failingCall || c.failingCall == always {
						return mq.Postpone(c.retryIn)
					}
					t.handled.Add(1)
					return nil
				})

				began := time.Now()
				var err error
				if c.limit > 0 {
					err = t.within(c.limit, t.client.ShutdownWhenIdle)
				} else {
					err = t.client.ShutdownWhenIdle(context.Background())
				}
				require.EqualValues(t, c.handled, t.handled.Load())
				require.InDelta(t, c.took.Seconds(), time.Since(began).Seconds(), 3)
				require.ErrorIs(t, t.client.WaitIdle(t.ctx), mq.ErrClosed)
				if c.handled == 5 {
					require.NoError(t, err)
					return
				}
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorContains(t, err, "orders has")
				require.Contains(t, t.log.String(), fmt.Sprintf("count=%d ", 5-c.handled))
			})
		})
	}
}

func TestShutdownWhenIdleLeavesWhatIsNotItsWork(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		fromHandler := make(chan error, 1)
		go t.queue(mq.JobQueue("mail"), &mq.Message{Delay: 10 * time.Second}, &mq.Message{}).Receive(t.ctx, func(ctx context.Context, _ *mq.Message) error {
			fromHandler <- t.client.ShutdownWhenIdle(ctx)
			return t.work(ctx)
		})
		require.ErrorContains(t, <-fromHandler, "called from a handler")
		paused := t.queue(mq.JobQueue("paused"), harness.Numbered(5)...)
		require.NoError(t, paused.Pause(t.ctx))
		go paused.Receive(t.ctx, t.job)
		stamps := harness.Must(table.Open(t.ctx, t.client, table.Config[int]{Topic: "stamps"}))
		defer stamps.Close()
		t.topic("orders", 1)
		t.produce("orders", 3)
		t.consumer("", "orders")
		late := t.consumer("", "orders")
		time.AfterFunc(900*time.Millisecond, func() { _ = late.Handle(t.ctx, mq.HandleConfig{}, t.event) })

		concurrent := make(chan error)
		time.AfterFunc(time.Second, func() { concurrent <- t.client.ShutdownWhenIdle(t.ctx) })
		require.NoError(t, t.client.ShutdownWhenIdle(t.ctx))
		require.NoError(t, <-concurrent)
		require.NoError(t, t.client.ShutdownWhenIdle(t.ctx))
		require.EqualValues(t, 1+3, t.handled.Load())
	})
}

func TestShutdownWhenIdleReportsAFailedLoop(t *testing.T) {
	handle := func(t *idleTest, c *mq.Consumer) error {
		return c.Handle(t.ctx, mq.HandleConfig{DeliveriesMax: 1}, func(context.Context, *mq.Record) error { return mq.Reject(errFailed) })
	}
	process := func(t *idleTest, c *mq.Consumer) error {
		return harness.TxnProducer(t.T, t.client).Process(t.ctx, c, func(*mq.Transaction, *mq.Record) error { return errFailed })
	}
	for name, c := range map[string]struct {
		group string
		loop  func(*idleTest, *mq.Consumer) error
		took  time.Duration
	}{
		"no group": {"", handle, time.Second},
		"group":    {"g", handle, 30 * time.Second},
		"process":  {"g", process, 30 * time.Second},
	} {
		failed := func(t *idleTest) *mq.Consumer {
			t.topic("orders", 3)
			t.produce("orders", 20)
			consumer := t.consumer(c.group, "orders")
			require.ErrorIs(t, c.loop(t, consumer), errFailed)
			require.ErrorIs(t, consumer.Sync(t.ctx), errFailed)
			return consumer
		}
		t.Run(name, func(t *testing.T) {
			inMemory(t, "mem:", func(t *idleTest) {
				failed(t)
				began := time.Now()
				err := t.client.ShutdownWhenIdle(context.Background())
				require.ErrorContains(t, err, "orders has 20 ready")
				require.ErrorContains(t, err, errFailed.Error())
				require.InDelta(t, c.took.Seconds(), time.Since(began).Seconds(), 2)
			})
		})
		t.Run(name+", restarted", func(t *testing.T) {
			inMemory(t, "mem:", func(t *idleTest) {
				consumer := failed(t)
				time.AfterFunc(500*time.Millisecond, func() { _ = consumer.Handle(t.ctx, mq.HandleConfig{}, t.event) })
				require.NoError(t, t.client.ShutdownWhenIdle(context.Background()))
				require.EqualValues(t, 20, t.handled.Load())
			})
		})
	}
}

// The responder reads a model that another consumer fills.
func TestShutdownServesRunningHandlers(t *testing.T) {
	eachKindOfLoopAt(t, onDisk, func(t *idleTest, start func(int, func(context.Context) error)) {
		t.topic("rates", 1)
		model := t.subscribe(mq.ConsumerConfig{Topics: []string{"rates"}})
		prices := t.queue(mq.JobQueue("prices"))
		go prices.Receive(t.ctx, func(ctx context.Context, m *mq.Message) error {
			t.produce("rates", 1)
			return errors.Join(model.Sync(ctx), m.Reply(ctx, &mq.Message{}))
		})
		results := make(chan error, 5)
		start(5, func(ctx context.Context) error {
			testwait.Sleep(time.Second)
			_, err := t.client.Request(ctx, "prices", &mq.Message{})
			results <- err
			return err
		})
		require.NoError(t, <-results)
		testwait.Sleep(500 * time.Millisecond)

		require.NoError(t, t.within(3*time.Second, t.client.Shutdown))
		require.Len(t, results, 1)
		require.NoError(t, <-results)
		require.EqualValues(t, 2, t.handled.Load())
		require.NoError(t, prices.Receive(t.ctx, t.job))
	})
}

func TestShutdownStopsABusyResponderBesideALongJob(t *testing.T) {
	for job, wantStarted := range map[time.Duration]int{0: 0, 4 * time.Second: 1, 20 * time.Second: 4} {
		inMemory(t, onDisk(t), func(t *idleTest) {
			startedLate := map[string]*atomic.Int32{"prices": {}, "mail": {}}
			takes := map[string]time.Duration{"prices": 3 * time.Second, "mail": 2 * time.Second}
			for name, started := range startedLate {
				go t.queue(mq.JobQueue(name), harness.Numbered(30)...).Receive(t.ctx, func(ctx context.Context, _ *mq.Message) error {
					started.Add(1)
					return retry.Sleep(ctx, takes[name])
				})
			}
			go t.queue(mq.JobQueue("export"), &mq.Message{}).Receive(t.ctx, func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, job) })
			require.ErrorIs(t, t.within(time.Second, func(ctx context.Context) error {
				_, err := t.client.Request(ctx, "prices", &mq.Message{})
				return err
			}), context.DeadlineExceeded)
			for _, started := range startedLate {
				started.Store(0)
			}

			require.NoError(t, t.within(25*time.Second, t.client.Shutdown))
			require.EqualValues(t, wantStarted, startedLate["prices"].Load(), "beside a job of %v", job)
			require.Zero(t, startedLate["mail"].Load())
		})
	}
}

func TestShutdownWhenIdleCountsFromTheLastProgress(t *testing.T) {
	eachKindOfLoop(t, func(t *idleTest, start func(int, func(context.Context) error)) {
		var calls atomic.Int32
		start(10, func(context.Context) error {
			if calls.Add(1)%2 == 1 {
				return mq.RetryAfter(10*time.Second, errFailed)
			}
			return nil
		})
		require.NoError(t, t.client.ShutdownWhenIdle(context.Background()))
		require.EqualValues(t, 20, calls.Load())
	})
}

func TestShutdownServesASyncOnAnotherGoroutineOfAHandler(t *testing.T) {
	eachKindOfLoop(t, func(t *idleTest, start func(int, func(context.Context) error)) {
		t.topic("rates", 1)
		model := t.subscribe(mq.ConsumerConfig{Topics: []string{"rates"}})
		results := make(chan error, 2)
		start(2, func(ctx context.Context) error {
			testwait.Sleep(time.Second)
			t.produce("rates", 1)
			synced := make(chan error)
			go func() { synced <- model.Sync(ctx) }()
			results <- <-synced
			return nil
		})
		require.NoError(t, <-results)
		testwait.Sleep(500 * time.Millisecond)

		require.NoError(t, t.within(3*time.Second, t.client.Shutdown))
		require.NoError(t, <-results)
	})
}
