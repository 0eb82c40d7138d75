//go:build integration

package open_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestShutdownWhenIdleAfterACancelledLoop(t *testing.T) {
	for name, c := range map[string]struct {
		loop     func(context.Context, *idleTest)
		hasGroup bool
	}{
		"Receive": {loop: func(ctx context.Context, t *idleTest) { _ = t.queue(mq.JobQueue("orders")).Receive(ctx, t.job) }},
		"Handle": {loop: func(ctx context.Context, t *idleTest) {
			_ = t.consumer("", "orders").Handle(ctx, mq.HandleConfig{}, t.event)
		}},
		"Handle in a group": {hasGroup: true, loop: func(ctx context.Context, t *idleTest) {
			_ = t.consumer("g", "orders").Handle(ctx, mq.HandleConfig{}, t.event)
		}},
		"Records in a group": {hasGroup: true, loop: func(ctx context.Context, t *idleTest) {
			for range t.consumer("g", "orders").Records(ctx) {
				_ = t.work(t.ctx)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, address := range []string{"mem:", "file:" + t.TempDir()} {
				inMemory(t, address, func(t *idleTest) {
					t.topic("orders", 1)
					t.produce("orders", 20)
					ctx, signal := context.WithCancel(t.ctx)
					time.AfterFunc(550*time.Millisecond, signal)
					c.loop(ctx, t)

					began := time.Now()
					err := t.client.ShutdownWhenIdle(context.Background())
					if address != "mem:" && !c.hasGroup {
						require.NoError(t, err)
						require.Less(t, time.Since(began), 2*time.Second)
						return
					}
					require.ErrorContains(t, err, fmt.Sprintf("orders has %d ready", 20-t.handled.Load()))
					require.Less(t, time.Since(began), 35*time.Second)
				})
			}
		})
	}
}

func TestLoopsIgnoreACloseAfterTheirContextHasEnded(t *testing.T) {
	for _, ranFor := range []time.Duration{0, 550 * time.Millisecond} {
		inMemory(t, "mem:", func(t *idleTest) {
			jobs := t.queue(mq.JobQueue("orders"), harness.Numbered(20)...)
			consumer := t.consumer("g", "orders")
			ctx, cancel := context.WithCancel(t.ctx)
			results := make(chan error, 2)
			time.AfterFunc(time.Second, func() { results <- jobs.Receive(ctx, t.job) })
			time.AfterFunc(time.Second, func() {
				results <- consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return t.work(t.ctx) })
			})

			testwait.Sleep(time.Second - time.Millisecond + ranFor)
			cancel()
			require.NoError(t, t.client.Close())
			require.NoError(t, <-results)
			require.NoError(t, <-results)
		})
	}
}
