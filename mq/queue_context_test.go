package mq

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLeaseContextIsWithCancelCause(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for range 500 {
		parent, stop := context.WithCancelCause(context.WithValue(t.Context(), t, "kept"))
		want, cancel := context.WithCancelCause(parent)
		got := &leaseContext{Context: parent}
		for range r.IntN(4) {
			cause := []error{nil, ErrLockLost}[r.IntN(2)]
			switch r.IntN(3) {
			case 0:
				stop(errors.ErrUnsupported)
			case 1:
				cancel(cause)
				got.end(cause)
			default:
				got.Done()
			}
			require.Equal(t, want.Err(), got.Err())
		}
		child, release := context.WithCancel(got)
		require.Equal(t, []any{context.Cause(want), context.Cause(want), "kept"}, []any{context.Cause(got), context.Cause(child), got.Value(t)})
		got.end(nil)
		require.Error(t, child.Err())
		release()
		cancel(nil)
		stop(nil)
	}
}

// The count includes the broker's.
func TestQueueAllocatesByFetchNotByMessage(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		const n = 10_000
		q := t.queue(QueueConfig{InFlightMax: 1000})
		require.NoError(t, q.Send(t.ctx, numbered(2*n)...))
		require.Less(t, testing.AllocsPerRun(1, func() {
			ctx, done := context.WithCancel(t.ctx)
			defer done()
			left := n
			require.NoError(t, q.Receive(ctx, func(ctx context.Context, _ *Message) error {
				left--
				if left == 0 {
					defer done()
				}
				return ctx.Err()
			}))
		}), n/2.0)
	})
}
