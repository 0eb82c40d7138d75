package queue_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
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
