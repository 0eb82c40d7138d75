package mq

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// beginHandling runs Receive in the background, and returns when the first handler has begun.
func (t *queueTest) beginHandling(q *Queue, handle func(context.Context, *Message) error) <-chan error {
	begun, result := make(chan struct{}, 100), make(chan error, 1)
	go func() {
		result <- q.Receive(t.ctx, func(ctx context.Context, m *Message) error {
			begun <- struct{}{}
			return handle(ctx, m)
		})
	}()
	<-begun
	return result
}

func TestQueueFailureAfterStopDoesNotCount(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		cfg, killed := QueueConfig{DeliveriesMax: 1}, errors.New("signal: killed")
		require.NoError(t, t.queue(cfg).Send(t.ctx, numbered(1)...))
		for _, failure := range []error{killed, RetryAfter(time.Millisecond, killed), nil} {
			fail := func(ctx context.Context, _ *Message) error { <-ctx.Done(); return cmp.Or(failure, Reject(ctx.Err())) }
			require.Equal(t, []string{"0/1"}, t.receive(t.queue(cfg), time.Second, fail), failure)
			q := t.queue(cfg)
			result := t.beginHandling(q, fail)
			require.NoError(t, q.Close())
			require.ErrorIs(t, <-result, ErrClosed)
		}
		ctx, cancel := context.WithCancel(t.ctx)
		defer cancel()
		for _, err := range t.queue(cfg).Messages(ctx) {
			require.NoError(t, err)
			cancel()
		}
		require.Equal(t, []string{"0/1"}, t.receive(t.queue(cfg), time.Second, nil))
	})
}

func TestQueueRejectsAfterStop(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		t.receive(q, time.Second, func(ctx context.Context, _ *Message) error { <-ctx.Done(); return Reject(errors.New("no address")) })
		require.Empty(t, t.receive(q, time.Second, nil))
		require.Len(t, t.records("dead"), 1)
	})
}

func TestQueueShutdown(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{InFlightMax: 5, Concurrency: 2})
		require.NoError(t, q.Send(t.ctx, numbered(3)...))
		result := t.beginHandling(q, func(ctx context.Context, m *Message) error {
			require.ErrorContains(t, q.Shutdown(ctx), "from a handler")
			require.NoError(t, t.c.sleep(ctx, 2*testLock))
			if m.Offset == 1 {
				return errors.New("the pool is closed")
			}
			return q.Send(ctx, &Message{Value: []byte("next")})
		})
		t.pass(time.Second)
		shut := make(chan error, 1)
		go func() { shut <- q.Shutdown(t.ctx) }()
		require.Equal(t, []string{"2/1"}, t.receive(t.queue(QueueConfig{}), time.Second/2, nil), "what was fetched ahead goes back at once")
		require.NoError(t, <-shut)
		require.ErrorIs(t, <-result, ErrClosed)
		require.ErrorIs(t, q.Send(t.ctx), ErrClosed)
		require.NoError(t, q.Shutdown(t.ctx))
		require.Equal(t, strings.Fields("1/1 next/1"), t.receive(t.queue(QueueConfig{}), time.Second, nil))
	})
}

func TestQueueShutdownWaitsForSettle(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, done := t.queue(QueueConfig{}), make(chan error, 2)
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		for m, err := range q.Messages(t.ctx) {
			if err != nil {
				require.ErrorIs(t, err, ErrClosed)
				break
			}
			go func() { done <- q.Shutdown(t.ctx) }()
			time.AfterFunc(time.Second, func() { done <- m.Settle(m.Context(), nil) })
		}
		require.NoError(t, errors.Join(<-done, <-done))
		require.Empty(t, t.receive(t.queue(QueueConfig{}), time.Second, nil))
	})
}

func TestQueueAbandonsHandlerThatIgnoresItsContext(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		never := make(chan struct{})
		defer close(never)
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(1)...))
		for _, soft := range []bool{false, true} {
			q := t.queue(QueueConfig{})
			result := t.beginHandling(q, func(context.Context, *Message) error { <-never; return nil })
			ctx, cancel := context.WithTimeout(t.ctx, time.Second)
			if soft {
				require.ErrorIs(t, q.Shutdown(ctx), context.DeadlineExceeded)
				cancel()
			} else {
				require.NoError(t, q.Close())
				cancel()
			}
			require.ErrorIs(t, <-result, ErrClosed)
		}
		require.Equal(t, []string{"0/1"}, t.receive(t.queue(QueueConfig{}), time.Second, nil))
	})
}

func TestQueueHandlerTimeout(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		never := make(chan struct{})
		defer close(never)
		q := t.queue(QueueConfig{HandlerTimeout: time.Second, DeliveriesMax: 1, DeadLetters: "dead"})
		require.NoError(t, q.Send(t.ctx, numbered(3)...))
		got := t.receive(q, 9*time.Second, func(ctx context.Context, m *Message) error {
			switch m.Offset {
			case 0:
				<-ctx.Done()
				require.ErrorIs(t, ctx.Err(), context.DeadlineExceeded)
				return errors.New("signal: killed")
			case 1:
				<-never
			}
			return nil
		})
		require.Equal(t, strings.Fields("0/1 1/1 2/1"), got)
		letters := t.records("dead")
		require.Len(t, letters, 2)
		require.Equal(t, "QueueConfig.HandlerTimeout has passed: signal: killed", headerText(letters[0], share.LetterReason))
		require.Equal(t, errHandlerTimeout.Error(), headerText(letters[1], share.LetterReason))
	})
}

func TestQueuePostpone(t *testing.T) {
	for _, released := range []bool{false, true} {
		withQueues(t, 1, func(t *queueTest) {
			q := t.queue(QueueConfig{DeliveriesMax: 1})
			require.NoError(t, q.Send(t.ctx, numbered(1)...))
			got := t.receive(q, 3*testLock+time.Second, func(_ context.Context, m *Message) error {
				m.lease.session.r.mu.Lock()
				defer m.lease.session.r.mu.Unlock()
				require.True(t, m.lease.session.sendsNotices || released)
				m.lease.session.sendsNotices = !released // as with a broker of an earlier release
				return Postpone(testLock)
			})
			require.Equal(t, strings.Fields("0/1 0/1 0/1 0/1"), got)
			require.Len(t, t.receive(q, time.Second, nil), btoi(released), "a broker's wait outlasts the receiver")
		})
	}
}

func TestQueueDeliverAt(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, at := t.queue(QueueConfig{}), time.Now().Add(3*time.Second)
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("later"), DeliverAt: at}, &Message{Value: []byte("past"), DeliverAt: time.Unix(-5, 0)}))
		records, err := q.recordsOf(t.ctx, []*Message{{Value: []byte("skewed"), DeliverAt: at}})
		require.NoError(t, err)
		skewed := records[0]
		copy(skewed.Headers[len(skewed.Headers)-2].Value, "0000000003600000") // the sender's clock is an hour behind
		require.NoError(t, q.producer.SendSync(t.ctx, skewed))
		require.Equal(t, []string{"past/1"}, t.receive(q, time.Until(at), nil))
		require.ElementsMatch(t, strings.Fields("later/1 skewed/1"), t.receive(q, time.Second, nil))
	})
}

func TestQueueLimitsBeyondKafkas(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(1)...))
		for _, c := range []struct{ limit, want int }{{1, 1}, {40, 40}, {-1, 60}, {3, 3}} {
			require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(btoi(c.limit != 1))...))
			q := t.queue(QueueConfig{DeliveriesMax: c.limit, LockDuration: 6 * time.Hour})
			require.Len(t, t.receive(q, time.Second, func(_ context.Context, m *Message) error {
				require.Equal(t, 6*time.Hour, m.lease.session.lockDuration)
				if m.Deliveries == 60 {
					return nil
				}
				return RetryAfter(0, nil)
			}), c.want)
		}
	})
}

func TestQueueLimitsOnBrokersWithoutOurKeys(t *testing.T) {
	q := &Queue{cfg: QueueConfig{DeliveriesMax: 40}}
	kafka := configsByName{share.KeyDeliveriesMax: {Name: share.KeyDeliveriesMax, Value: "5"}}
	changes, err := kafka.changes(q.limitSettings(kafka))
	require.NoError(t, err)
	require.Equal(t, []ConfigChange{{Name: share.KeyDeliveriesMax, Value: "40"}}, changes)
	err = q.withFieldNames(&OpError{Op: "alter", Detail: "configuration " + share.KeyDeliveriesMax + " is too high", Err: ErrInvalidConfig})
	require.ErrorIs(t, err, errors.ErrUnsupported)
	require.ErrorIs(t, err, ErrInvalidConfig)
	require.ErrorContains(t, err, "(QueueConfig.DeliveriesMax is too high)")
}

func TestConsumerHandlePostponesWithoutCounting(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(1)...))
		c, err := t.c.NewConsumer(ConsumerConfig{Topics: []string{"orders"}})
		require.NoError(t, err)
		calls, failure := 0, errors.New("no line")
		require.ErrorIs(t, c.Handle(t.ctx, HandleConfig{DeliveriesMax: 1}, func(context.Context, *Record) error {
			calls++
			if calls < 3 {
				return Postpone(time.Second)
			}
			return failure
		}), failure)
	})
}
