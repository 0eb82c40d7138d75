//go:build integration

package queue_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// The count includes the broker's.
func TestQueueAllocatesByFetchNotByMessage(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const n = 10_000
		q := t.Queue(mq.QueueConfig{InFlightMax: 1000})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(2*n)...))
		require.Less(t, testing.AllocsPerRun(1, func() {
			ctx, done := context.WithCancel(t.Ctx)
			defer done()
			left := n
			require.NoError(t, q.Receive(ctx, func(ctx context.Context, _ *mq.Message) error {
				left--
				if left == 0 {
					defer done()
				}
				return ctx.Err()
			}))
		}), n/2.0)
	})
}
