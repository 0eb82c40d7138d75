//go:build integration

package queue_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestQueueFailureAfterStopDoesNotCount(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg, killed := mq.QueueConfig{DeliveriesMax: 1}, errors.New("signal: killed")
		require.NoError(t, t.Queue(cfg).Send(t.Ctx, harness.Numbered(1)...))
		for _, failure := range []error{killed, mq.RetryAfter(time.Millisecond, killed), nil} {
			fail := func(ctx context.Context, _ *mq.Message) error {
				<-ctx.Done()
				return cmp.Or(failure, mq.Reject(ctx.Err()))
			}
			require.Equal(t, []string{"0/1"}, t.Receive(t.Queue(cfg), time.Second, fail), failure)
			q := t.Queue(cfg)
			result := t.BeginHandling(q, fail)
			require.NoError(t, q.Close())
			require.ErrorIs(t, <-result, mq.ErrClosed)
		}
		ctx, cancel := context.WithCancel(t.Ctx)
		defer cancel()
		for _, err := range t.Queue(cfg).Messages(ctx) {
			require.NoError(t, err)
			cancel()
		}
		require.Equal(t, []string{"0/1"}, t.Receive(t.Queue(cfg), time.Second, nil))
	})
}

func TestQueueRejectsAfterStop(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		t.Receive(q, time.Second, func(ctx context.Context, _ *mq.Message) error {
			<-ctx.Done()
			return mq.Reject(errors.New("no address"))
		})
		require.Empty(t, t.Receive(q, time.Second, nil))
		require.Len(t, t.Records("dead"), 1)
	})
}

func TestQueueShutdown(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{InFlightMax: 5, Concurrency: 2})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(3)...))
		result := t.BeginHandling(q, func(ctx context.Context, m *mq.Message) error {
			require.ErrorContains(t, q.Shutdown(ctx), "from a handler")
			require.NoError(t, retry.Sleep(ctx, 2*harness.LockDuration))
			if m.Offset == 1 {
				return errors.New("the pool is closed")
			}
			return q.Send(ctx, &mq.Message{Value: []byte("next")})
		})
		t.Pass(time.Second)
		shut := make(chan error, 1)
		go func() { shut <- q.Shutdown(t.Ctx) }()
		require.Equal(t, []string{"2/1"}, t.Receive(t.Queue(mq.QueueConfig{}), time.Second/2, nil), "what was fetched ahead goes back at once")
		require.NoError(t, <-shut)
		require.ErrorIs(t, <-result, mq.ErrClosed)
		require.ErrorIs(t, q.Send(t.Ctx), mq.ErrClosed)
		require.NoError(t, q.Shutdown(t.Ctx))
		require.Equal(t, strings.Fields("1/1 next/1"), t.Receive(t.Queue(mq.QueueConfig{}), time.Second, nil))
	})
}

// A worker's context has ended, and its handler finishes a job all the same, while another worker is idle.
func TestStoppingWorkerKeepsItsJob(t *testing.T) {
	const takes = 10 * time.Second
	stopLeader := func(t *harness.QueueTest) { require.NoError(t, t.Cluster.Stop(t.Ctx, t.Cluster.Leader("orders", 0))) }
	killLeader := func(t *harness.QueueTest) { require.NoError(t, t.Cluster.Kill(t.Cluster.Leader("orders", 0))) }
	for name, c := range map[string]struct {
		fault             func(*harness.QueueTest)
		faultAt           time.Duration
		iterate, shutdown bool
	}{
		"the leader stops":          {fault: stopLeader},
		"the leader is killed":      {fault: killLeader},
		"at the end of the job":     {fault: killLeader, faultAt: takes - time.Second - 10*time.Millisecond},
		"in Messages":               {fault: stopLeader, iterate: true},
		"Shutdown follows":          {fault: stopLeader, shutdown: true},
		"Shutdown follows Messages": {fault: stopLeader, iterate: true, shutdown: true},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 3, func(t *harness.QueueTest) {
				cfg := mq.QueueConfig{LockDuration: 30 * time.Second}
				q := t.Queue(cfg)
				require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
				ctx, cancel := context.WithCancel(t.Ctx)
				var finished time.Time
				handle := func(ctx context.Context, _ *mq.Message) error {
					cancel()
					t.Pass(takes)
					assert.Error(t, ctx.Err())
					finished = time.Now()
					return nil
				}
				var worker sync.WaitGroup
				worker.Go(func() {
					assert.NoError(t, runWorker(t, ctx, q, c.iterate, handle))
					assert.Less(t, time.Since(finished), 2*time.Second)
				})

				<-ctx.Done()
				if c.shutdown {
					worker.Go(func() { assert.NoError(t, q.Shutdown(t.Ctx)) })
				}
				worker.Go(func() {
					t.Pass(time.Second + c.faultAt)
					c.fault(t)
				})
				require.Empty(t, t.Receive(t.Queue(cfg), time.Minute, nil), "another worker has run the job")
				worker.Wait()
			})
		})
	}
}

// runWorker is Receive, or the same with Messages.
func runWorker(t *harness.QueueTest, ctx context.Context, q *mq.Queue, iterate bool, handle func(context.Context, *mq.Message) error) error {
	if !iterate {
		return q.Receive(ctx, handle)
	}
	for m, err := range q.Messages(ctx) {
		if err != nil {
			return err
		}
		if err := m.Settle(t.Ctx, handle(m.Context(), m)); err != nil {
			return err
		}
	}
	return nil
}

func TestStoppingWorkerReturnsPromptly(t *testing.T) {
	for name, c := range map[string]struct {
		cutOff, closed bool
		within         time.Duration
	}{
		"the broker responds": {within: time.Millisecond},
		"the broker is gone":  {cutOff: true, within: 2 * time.Second},
		"the queue closes":    {cutOff: true, closed: true, within: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withWorker(t, nil, func(s *service) {
				q := s.Queue(mq.QueueConfig{})
				require.NoError(s, q.Send(s.Ctx, &mq.Message{}))
				ctx, cancel := context.WithCancel(s.Ctx)
				var finished time.Time
				require.NoError(s, q.Receive(ctx, func(context.Context, *mq.Message) error {
					cancel()
					if c.cutOff {
						s.network.Partition(workerHost, "mq-1")
						s.breakConnections()
					}
					if c.closed {
						assert.NoError(s, q.Close())
					}
					s.Pass(time.Second)
					finished = time.Now()
					return nil
				}))
				require.LessOrEqual(s, time.Since(finished), c.within)
			})
		})
	}
}

func TestQueueShutdownWaitsForSettle(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, done := t.Queue(mq.QueueConfig{}), make(chan error, 2)
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		for m, err := range q.Messages(t.Ctx) {
			if err != nil {
				require.ErrorIs(t, err, mq.ErrClosed)
				break
			}
			go func() { done <- q.Shutdown(t.Ctx) }()
			time.AfterFunc(time.Second, func() { done <- m.Settle(m.Context(), nil) })
		}
		require.NoError(t, errors.Join(<-done, <-done))
		require.Empty(t, t.Receive(t.Queue(mq.QueueConfig{}), time.Second, nil))
	})
}

func TestQueueAbandonsHandlerThatIgnoresItsContext(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		never := make(chan struct{})
		defer close(never)
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(1)...))
		for _, soft := range []bool{false, true} {
			q := t.Queue(mq.QueueConfig{})
			result := t.BeginHandling(q, func(context.Context, *mq.Message) error { <-never; return nil })
			ctx, cancel := context.WithTimeout(t.Ctx, time.Second)
			if soft {
				require.ErrorIs(t, q.Shutdown(ctx), context.DeadlineExceeded)
				cancel()
			} else {
				require.NoError(t, q.Close())
				cancel()
			}
			require.ErrorIs(t, <-result, mq.ErrClosed)
		}
		require.Equal(t, []string{"0/1"}, t.Receive(t.Queue(mq.QueueConfig{}), time.Second, nil))
	})
}

func TestConsumerHandlePostponesWithoutCounting(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(1)...))
		c, err := t.Client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}})
		require.NoError(t, err)
		calls, failure := 0, errors.New("no line")
		require.ErrorIs(t, c.Handle(t.Ctx, mq.HandleConfig{DeliveriesMax: 1}, func(context.Context, *mq.Record) error {
			calls++
			if calls < 3 {
				return mq.Postpone(time.Second)
			}
			return failure
		}), failure)
	})
}

func TestJobThatOutlastsAStopIsLogged(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, log *harness.Lines) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "export", Value: []byte("long")}))
		for range 2 {
			log.Take()
			require.Equal(t, []string{"long/1"}, t.Receive(q, time.Minute, hang))
			require.Regexp(t, `WARN msg="a stop has interrupted a message.* id=export "ran for"=1m0s`, log.Take())
		}
	})
}

// The receiver's context has ended, and it waits for the confirmation of its last verdict when the cluster closes.
func TestStoppingReceiverEndsWithItsCluster(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
		ctx, cancel := context.WithCancel(t.Ctx)
		defer cancel()
		returned := make(chan time.Time, 1)
		go func() {
			_ = q.Receive(ctx, func(context.Context, *mq.Message) error {
				assert.NoError(t, t.Cluster.Kill(1))
				cancel()
				return nil
			})
			returned <- time.Now()
		}()
		<-ctx.Done()
		t.Elapse(100 * time.Millisecond)

		require.NoError(t, t.Cluster.Close())
		closed := time.Now()
		require.Less(t, (<-returned).Sub(closed), 100*time.Millisecond, "in the bubble's time")
	})
}
