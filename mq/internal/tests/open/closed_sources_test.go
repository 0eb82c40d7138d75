//go:build integration

package open_test

import (
	"context"
	"errors"
	"io"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/periodic"
	"github.com/vivarium-go/vivarium/mq/table"
)

type loopFunc = func(context.Context) error

func firstError[T any](items iter.Seq2[T, error]) error {
	for _, err := range items {
		if err != nil {
			return err
		}
	}
	return nil
}

// loopsWithSources makes each kind of loop on the topic orders, and returns it with its source.
var loopsWithSources = map[string]func(*idleTest) (io.Closer, loopFunc){
	"Receive": func(t *idleTest) (io.Closer, loopFunc) {
		q := t.queue(mq.EventQueue("q", "orders"))
		return q, func(ctx context.Context) error { return q.Receive(ctx, t.job) }
	},
	"Messages": func(t *idleTest) (io.Closer, loopFunc) {
		q := t.queue(mq.EventQueue("q", "orders"))
		return q, func(ctx context.Context) error { return firstError(q.Messages(ctx)) }
	},
	"Handle": func(t *idleTest) (io.Closer, loopFunc) {
		c := t.consumer("g", "orders")
		return c, func(ctx context.Context) error { return c.Handle(ctx, mq.HandleConfig{}, t.event) }
	},
	"Records": func(t *idleTest) (io.Closer, loopFunc) {
		c := t.consumer("", "orders")
		return c, func(ctx context.Context) error { return firstError(c.Records(ctx)) }
	},
	"Producer.Process": func(t *idleTest) (io.Closer, loopFunc) {
		c := t.consumer("g", "orders")
		p := harness.TxnProducer(t.T, t.client)
		return c, func(ctx context.Context) error {
			return p.Process(ctx, c, func(*mq.Transaction, *mq.Record) error { return t.work(ctx) })
		}
	},
	"Table.Process": func(t *idleTest) (io.Closer, loopFunc) {
		sums := harness.Must(table.Open(t.ctx, t.client, table.Config[int]{Topic: "sums"}))
		return sums, func(ctx context.Context) error {
			return sums.Process(ctx, table.ProcessConfig{Input: "orders"}, func(*mq.Transaction, *mq.Record, *int) error { return t.work(ctx) })
		}
	},
	"Table.Watch": func(t *idleTest) (io.Closer, loopFunc) {
		sums := harness.Must(table.Open(t.ctx, t.client, table.Config[int]{Topic: "sums"}))
		return sums, func(ctx context.Context) error { return firstError(sums.Watch(ctx, "")) }
	},
	"periodic.Run": func(t *idleTest) (io.Closer, loopFunc) {
		q := t.queue(mq.JobQueue("ticks"))
		return q, func(ctx context.Context) error {
			return periodic.Run(ctx, t.client, q, periodic.Config{Name: "tick", Every: time.Second})
		}
	},
}

func TestClosingASourceEndsOnlyItsLoop(t *testing.T) {
	for kind, newLoop := range loopsWithSources {
		for _, when := range []string{"idle in Run", "busy in Run", "before Run", "in RunUntilIdle", "without a run"} {
			t.Run(kind+" "+when, func(t *testing.T) {
				inMemory(t, "file:"+t.TempDir(), func(t *idleTest) {
					t.topic("orders", 1)
					if when == "busy in Run" {
						t.produce("orders", 100)
					}
					source, loop := newLoop(t)
					result := t.start(loop)
					closeSource := func(ctx context.Context) error {
						testwait.Sleep(2550 * time.Millisecond)
						require.NoError(t, source.Close())
						require.ErrorIs(t, <-result, mq.ErrClosed)
						return retry.Sleep(ctx, time.Second)
					}

					switch when {
					case "before Run":
						require.NoError(t, source.Close())
						require.ErrorIs(t, t.client.Run(t.ctx, nil), mq.ErrClosed)
					case "in RunUntilIdle":
						require.ErrorIs(t, t.client.RunUntilIdle(t.ctx, closeSource), mq.ErrClosed)
					case "without a run":
						require.NoError(t, closeSource(t.ctx))
						require.NoError(t, t.client.Shutdown(t.ctx))
					default:
						require.NoError(t, t.client.Run(t.ctx, closeSource))
						require.NotContains(t, t.log.String(), "Client.Go")
					}
				})
			})
		}
	}
}

func TestLoopThatSendsToAClosedQueueHasFailed(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		output := t.queue(mq.JobQueue("mail"))
		t.client.Go(func(ctx context.Context) error {
			billing := t.consumer("billing", "orders")
			defer billing.Close()
			return billing.Handle(ctx, mq.HandleConfig{DeliveriesMax: 5}, func(ctx context.Context, _ *mq.Record) error { return output.Send(ctx, &mq.Message{}) })
		})
		err := t.client.Run(t.ctx, func(ctx context.Context) error {
			require.NoError(t, output.Close())
			t.produce("orders", 1)
			return awaitEnd(ctx)
		})
		require.ErrorIs(t, err, mq.ErrClosed)
	})
}

func TestShutdownWithoutARunReturnsTheLoopsErrors(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		down := errors.New("the database is down")
		t.client.Go(func(context.Context) error { return errors.Join(down, context.Canceled) })
		testwait.Sleep(time.Second)
		require.NoError(t, t.client.Serving(t.ctx))
		err := t.client.Shutdown(t.ctx)
		require.ErrorIs(t, err, down)
		require.NotErrorIs(t, err, context.Canceled)
	})
}
