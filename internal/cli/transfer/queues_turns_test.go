//go:build integration

package transfer

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

func TestLimitsByKeyHoldInTheTarget(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		cfg := mq.QueueConfig{KeyConcurrency: 2, Concurrency: 8}
		q := p.queue(p.Source, cfg)
		for i := range 20 {
			require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("a"), Value: fmt.Append(nil, i)}))
		}
		require.Len(t, p.receive(q, func(m *mq.Message) error {
			if m.Offset%2 == 0 {
				return mq.RetryAfter(4*time.Second, nil)
			}
			return nil
		}), 20)
		require.Empty(t, p.copy().Left)
		p.verified()

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		var running, beside, done atomic.Int32
		require.NoError(t, p.queue(p.Target, cfg).Receive(ctx, func(ctx context.Context, _ *mq.Message) error {
			defer done.Add(1)
			defer running.Add(-1)
			if others := running.Add(1) - 1; others > 0 {
				beside.Or(1 << others)
			}
			return retry.Sleep(ctx, time.Second)
		}))
		require.EqualValues(t, 10, done.Load())
		require.EqualValues(t, 1<<1, beside.Load(), "jobs run beside one other, and never beside more")
	})
}

func TestCopyFailsUntilAKeysBacklogHasDrained(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{TurnsByKey: true})
		require.NoError(t, q.Send(t.Context(), slices.Repeat([]*mq.Message{{Key: []byte("busy")}}, 10_100)...))
		require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("quiet")}))
		p.receive(q, func(m *mq.Message) error {
			if string(m.Key) == "busy" {
				return mq.PostponeKey(4 * time.Second)
			}
			return nil
		})
		require.Contains(t, fmt.Sprint(p.copy().Left), "a key has a long backlog")
		p.fails(Verify, "copy again when it has drained")

		require.Len(t, p.receive(q, nil), 10_100)
		require.Empty(t, p.copy().Left)
		p.verified()
	})
}
