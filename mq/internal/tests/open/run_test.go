//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/periodic"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// runTest calls one of the two runs.
type runTest struct {
	*idleTest
	isCommand bool
	signal    context.CancelFunc
	took      time.Duration
}

func eachRun(t *testing.T, test func(*runTest)) {
	for name, isCommand := range map[string]bool{"Run": false, "RunUntilIdle": true} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, "mem:", func(t *idleTest) { test(&runTest{idleTest: t, isCommand: isCommand}) })
		})
	}
}

func (t *runTest) run(main func(context.Context) error) error {
	var ctx context.Context
	ctx, t.signal = context.WithCancel(t.ctx)
	defer t.signal()
	run := t.client.Run
	if t.isCommand {
		run = t.client.RunUntilIdle
	}

	began := time.Now()
	err := run(ctx, main)
	t.took = time.Since(began)
	require.NotErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, t.client.WaitIdle(t.ctx), mq.ErrClosed)
	return err
}

func returnAtOnce(context.Context) error { return nil }

func awaitEnd(ctx context.Context) error {
	<-ctx.Done()
	return context.Cause(ctx)
}

func (t *idleTest) worker(handle func(context.Context, *mq.Message) error, messages ...*mq.Message) *mq.Queue {
	q := t.queue(mq.JobQueue("mail"), messages...)
	t.client.Go(func(ctx context.Context) error { return q.Receive(ctx, handle) })
	return q
}

// process starts a Table.Process of the topic orders after a delay.
func (t *idleTest) process(delay time.Duration, fn func(*mq.Transaction, *mq.Record, *int) error) {
	sums := harness.Must(table.Open(t.ctx, t.client, table.Config[int]{Topic: "sums"}))
	t.client.Go(func(ctx context.Context) error {
		testwait.Sleep(delay)
		return sums.Process(ctx, table.ProcessConfig{Input: "orders", DeadLetters: "dlq.orders"}, fn)
	})
}

func TestRunsReportUndoneWork(t *testing.T) {
	failSends := func(t *runTest) {
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "small", Configs: map[string]string{"max.message.bytes": "200"}}))
		t.worker(t.job)
		p := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		large := func() *mq.Record { return &mq.Record{Topic: "small", Value: make([]byte, 100_000)} }
		require.Error(t, p.SendSync(t.ctx, large()))
		require.NoError(t, errors.Join(p.Send(t.ctx, large(), nil), p.Send(t.ctx, large(), nil), p.Send(t.ctx, large(), func(*mq.Record, error) {})))
	}
	for name, c := range map[string]struct {
		setUp func(*runTest)
		err   string
		log   string // if set, Run only logs
	}{
		"rejected jobs": {func(t *runTest) {
			t.worker(func(context.Context, *mq.Message) error { return mq.Reject(errFailed) }, harness.Numbered(3)...)
		}, "dropped 3 ", "dead-lettered"},
		"rejected records": {func(t *runTest) {
			t.topic("orders", 1)
			t.produce("orders", 3)
			consumer := t.consumer("g", "orders")
			t.client.Go(func(ctx context.Context) error {
				return consumer.Handle(ctx, mq.HandleConfig{DeadLetters: "dlq"}, func(context.Context, *mq.Record) error { return mq.Reject(errFailed) })
			})
		}, "dropped 3 ", "dead-lettered"},
		"rejected inputs": {func(t *runTest) {
			t.topic("orders", 1)
			t.produce("orders", 3)
			t.process(0, func(*mq.Transaction, *mq.Record, *int) error { return mq.Reject(errFailed) })
		}, "dropped 3 ", "dead-lettered"},
		"failed sends": {failSends, "without a callback has failed for 2 records", ""},
		"failed sends with a hook": {func(t *runTest) {
			onSend := func(context.Context, *mq.Operation) func(error) { return nil }
			t.client = harness.Must(mq.OpenWith(t.ctx, "mem:", mq.ClientConfig{Logger: t.log.Logger(), OnSend: onSend}))
			failSends(t)
		}, "without a callback has failed for 2 records", ""},
		"delayed job": {func(t *runTest) { t.worker(t.job, &mq.Message{Delay: time.Hour}) }, "lost 1 delayed", "count=1 "},
		"a table's timers": {func(t *runTest) {
			t.topic("orders", 1)
			t.produce("orders", 3)
			timers := t.queue(mq.QueueConfig{Name: "timers", Topic: "orders"})
			t.process(0, func(tx *mq.Transaction, r *mq.Record, _ *int) error {
				if r.Offset == 0 {
					return mq.Reject(errFailed) // the broker then lists the table's group as a queue
				}
				return timers.SendIn(tx, &mq.Message{Key: r.Key, Delay: time.Hour})
			})
		}, "lost 2 delayed", "count=2 "},
		"hopeless job": {setUp: func(t *runTest) {
			t.worker(func(context.Context, *mq.Message) error { return errFailed }, &mq.Message{})
		}, err: "lost 1 unfinished record"},
		"no worker": {setUp: func(t *runTest) {
			t.queue(mq.JobQueue("open"), harness.Numbered(1)...)
			require.NoError(t, t.queue(mq.JobQueue("closed"), harness.Numbered(2)...).Close())
			t.topic("created", 1)
			t.queue(mq.JobQueue("created"), harness.Numbered(4)...)
		}, err: "lost 7 unfinished records"},
		"one module has no worker": {setUp: func(t *runTest) {
			require.NoError(t, t.queue(mq.QueueConfig{Name: "audit", Topic: "mail"}).Declare(t.ctx))
			t.worker(t.job, harness.Numbered(2)...)
		}, err: "messages: queue audit has 2"},
	} {
		t.Run(name, func(t *testing.T) {
			eachRun(t, func(t *runTest) {
				c.setUp(t)
				err := t.run(returnAtOnce)
				if t.isCommand || c.log == "" {
					require.ErrorContains(t, err, c.err)
					return
				}
				require.NoError(t, err)
				require.Contains(t, t.log.String(), c.log)
			})
		})
	}
}

func TestRunsTakeNoSenderForAMissingWorker(t *testing.T) {
	eachRun(t, func(t *runTest) {
		t.worker(func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, &mq.Message{}) })
		t.queue(mq.JobQueue("unused"))
		for _, topic := range []string{"a", "b", "c"} {
			t.queue(mq.JobQueue(topic), harness.Numbered(2)...)
		}
		module := t.queue(mq.QueueConfig{Name: "module", Topic: "a"})
		t.client.Go(func(ctx context.Context) error { return module.Receive(ctx, t.job) })
		for _, c := range []*mq.Consumer{t.consumer("g", "b"), t.consumer("", "c")} {
			t.client.Go(func(ctx context.Context) error { return c.Handle(ctx, mq.HandleConfig{}, t.event) })
		}
		require.NoError(t, t.run(func(ctx context.Context) error {
			_, err := t.client.Request(ctx, "mail", &mq.Message{})
			return err
		}))
		require.EqualValues(t, 6, t.handled.Load())
	})
}

func TestRunsAfterAFailure(t *testing.T) {
	failure := &mq.OpError{Op: "test", Err: errors.Join(errFailed, context.Canceled)}
	for name, main := range map[string]func(context.Context, *runTest) error{
		"main": func(context.Context, *runTest) error { return &mq.OpError{Op: "test", Err: errFailed} },
		"loop": func(ctx context.Context, t *runTest) error {
			t.client.Go(func(context.Context) error { return failure })
			return awaitEnd(ctx)
		},
		"loop, after main": func(_ context.Context, t *runTest) error {
			t.client.Go(func(ctx context.Context) error { return errors.Join(retry.Sleep(ctx, time.Second), failure) })
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachRun(t, func(t *runTest) {
				t.worker(t.job, harness.Numbered(50)...)
				err := t.run(func(ctx context.Context) error { return main(ctx, t) })
				require.ErrorIs(t, err, errFailed)
				require.ErrorAs(t, err, new(*mq.OpError))
				require.Equal(t, harness.Btoi(name != "main"), t.log.Count("a loop of Client.Go has failed"))
				if t.isCommand {
					require.ErrorContains(t, err, fmt.Sprintf("lost %d ", 50-t.handled.Load()))
				} else {
					require.EqualValues(t, 50, t.handled.Load())
				}
			})
		})
	}
}

func TestMainStopsWithItsOwnLimit(t *testing.T) {
	slow := func(t *runTest) {
		t.worker(func(ctx context.Context, _ *mq.Message) error {
			return errors.Join(retry.Sleep(ctx, 40*time.Second), t.work(ctx))
		}, harness.Numbered(3)...)
		testwait.Sleep(time.Second)
	}
	within := func(stop func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Minute) // the stop ends main's context, and must outlast that
			defer cancel()
			return stop(ctx)
		}
	}
	eachRun(t, func(t *runTest) {
		slow(t)
		require.NoError(t, t.run(within(t.client.ShutdownWhenIdle)))
		require.EqualValues(t, 3, t.handled.Load())
	})
	eachRun(t, func(t *runTest) {
		slow(t)
		require.NoError(t, t.run(within(t.client.Shutdown)))
		require.EqualValues(t, 3, t.handled.Load())
	})
	eachRun(t, func(t *runTest) {
		slow(t)
		require.ErrorContains(t, t.run(func(ctx context.Context) error {
			time.AfterFunc(time.Second, t.signal)
			return t.client.Shutdown(ctx)
		}), "cut short")
		require.Less(t, t.took, 5*time.Second)
	})
}

func TestShutdownInMemoryHandlesJobsThatWereFetchedAhead(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.worker(func(ctx context.Context, _ *mq.Message) error {
			t.handled.Add(1)
			return retry.Sleep(ctx, time.Millisecond)
		}, harness.Numbered(200)...)
		testwait.Sleep(50 * time.Millisecond)
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.EqualValues(t, 200, t.handled.Load())
	})
}

func TestRunsAwaitALateTableAndStopASchedule(t *testing.T) {
	eachRun(t, func(t *runTest) {
		jobs := t.worker(t.job)
		t.client.Go(func(ctx context.Context) error {
			return periodic.Run(ctx, t.client, jobs, periodic.Config{Name: "tick", Every: time.Second})
		})
		t.topic("orders", 2)
		t.produce("orders", 20)
		t.process(4*time.Second, func(tx *mq.Transaction, _ *mq.Record, _ *int) error { return jobs.SendIn(tx, &mq.Message{}) })

		require.NoError(t, t.run(func(ctx context.Context) error { return retry.Sleep(ctx, 2500*time.Millisecond) }))
		require.EqualValues(t, 20+2, t.handled.Load())
		require.Less(t, t.took, 9*time.Second)
		require.NotContains(t, t.log.String(), "level=WARN")
	})
}

func TestRunsStopFunctionsWithoutALoop(t *testing.T) {
	eachRun(t, func(t *runTest) {
		t.client.Go(returnAtOnce)
		t.client.Go(awaitEnd)
		t.client.Go(func(ctx context.Context) error {
			selector := recipes.NewLeaderSelector(t.client.ConnectZookeeper, "/scheduler")
			return selector.Run(ctx, func(leading context.Context, _ *zk.Client, _ *recipes.Grant) error {
				<-leading.Done()
				return nil
			})
		})
		began := time.Now()
		require.NoError(t, t.waitIdle(4*time.Second))
		require.InDelta(t, 2, time.Since(began).Seconds(), 0.2)

		require.NoError(t, t.run(returnAtOnce))
		require.InDelta(t, 10, time.Since(began).Seconds(), 0.2)
		require.Equal(t, t.isCommand, t.log.Count("run_test.go") > 0, t.log.String())
	})
}

func TestRunsOutlastNoHungCode(t *testing.T) {
	eachRun(t, func(t *runTest) {
		t.worker(func(context.Context, *mq.Message) error { return awaitEnd(t.ctx) }, &mq.Message{})
		t.client.Go(func(context.Context) error { return awaitEnd(t.ctx) })
		err := t.run(func(context.Context) error {
			t.signal()
			return retry.Sleep(t.ctx, time.Minute)
		})
		require.ErrorContains(t, err, "queue mail was cut short")
		require.ErrorContains(t, err, "still run")
		require.Equal(t, time.Minute+25*time.Second, t.took)
		require.Contains(t, t.log.String(), "the run waits for main")
	})
}

func TestRunsWithANilMain(t *testing.T) {
	eachRun(t, func(t *runTest) {
		t.worker(t.job, harness.Numbered(3)...)
		defer time.AfterFunc(time.Minute, func() { _ = t.client.Shutdown(t.ctx) }).Stop()
		require.NoError(t, t.run(nil))
		require.EqualValues(t, 3, t.handled.Load())
		require.Equal(t, t.isCommand, t.took < time.Second)
		require.ErrorContains(t, t.run(nil), "already called")
	})
}

func TestRunsSurviveGoexit(t *testing.T) {
	exit := func(context.Context) error {
		runtime.Goexit()
		return nil
	}
	eachRun(t, func(t *runTest) {
		t.client.Go(exit)
		require.ErrorContains(t, t.run(awaitEnd), "Goexit")
	})
	eachRun(t, func(t *runTest) {
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = t.run(exit)
		}()
		<-ended
		require.ErrorIs(t, t.client.WaitIdle(t.ctx), mq.ErrClosed)
	})
}

func TestRunsReportALoopThatBeginsTooLate(t *testing.T) {
	eachRun(t, func(t *runTest) {
		t.topic("orders", 1)
		t.produce("orders", 3)
		consumer := t.consumer("", "orders")
		t.client.Go(func(ctx context.Context) error {
			testwait.Sleep(15 * time.Second)
			return consumer.Handle(ctx, mq.HandleConfig{}, t.event)
		})
		require.ErrorContains(t, t.run(returnAtOnce), "lost 3 ")
		require.Equal(t, harness.Btoi(t.isCommand), t.log.Count("stops a function"))
	})
}

func TestAnotherGoroutinesShutdownFailsOnlyACommand(t *testing.T) {
	eachRun(t, func(t *runTest) {
		time.AfterFunc(time.Second, func() { _ = t.client.ShutdownWhenIdle(t.ctx) })
		err := t.run(func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		})
		require.Equal(t, t.isCommand, err != nil, "%v", err)
	})
}

func TestMainsOwnLimitBoundsAHungLoop(t *testing.T) {
	eachRun(t, func(t *runTest) {
		t.topic("orders", 1)
		t.produce("orders", 1)
		consumer := t.consumer("g", "orders")
		t.client.Go(func(ctx context.Context) error {
			return consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return awaitEnd(t.ctx) })
		})
		testwait.Sleep(time.Second)
		require.ErrorContains(t, t.run(func(context.Context) error { return t.within(2*time.Second, t.client.Shutdown) }), "cut short")
		require.Less(t, t.took, 3*time.Second)
	})
}

func TestMainsOwnStopIsNoSlowMain(t *testing.T) {
	for _, stop := range []func(*mq.Client, context.Context) error{(*mq.Client).Shutdown, (*mq.Client).ShutdownWhenIdle} {
		inMemory(t, "mem:", func(t *idleTest) {
			t.worker(func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, time.Minute) }, &mq.Message{})
			signal, cancel := context.WithTimeout(t.ctx, time.Second)
			defer cancel()
			require.NoError(t, t.client.Run(signal, func(ctx context.Context) error {
				<-ctx.Done()
				return stop(t.client, t.ctx)
			}))
			require.NotContains(t, t.log.String(), "waits for main")
		})
	}
}

func TestLossNamesItsReasonsTheLimitAndTheRemedy(t *testing.T) {
	eachRun(t, func(t *runTest) {
		t.worker(func(context.Context, *mq.Message) error { return errors.New("down") }, &mq.Message{})
		paused := t.queue(mq.JobQueue("paused"), &mq.Message{}, &mq.Message{})
		require.NoError(t, paused.Declare(t.ctx))
		require.NoError(t, paused.Pause(t.ctx))

		err := t.run(returnAtOnce)
		require.ErrorContains(t, err, "lost 3 unfinished records or messages: queue mail has 1 waiting for a retry; queue paused has 2 waiting because the queue is paused")
		require.ErrorContains(t, err, map[bool]string{false: "for 20s", true: "waits 30s"}[t.isCommand])
		require.ErrorContains(t, err, "open a file: address")
	})
}
