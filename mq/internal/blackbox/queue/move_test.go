//go:build integration

package queue_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
)

func TestHandlerThatFailsAfterCancellingItselfIsLogged(t *testing.T) {
	cancel := func(ctx context.Context, q *mq.Queue) error {
		_, err := q.Cancel(ctx, "medicine")
		return err
	}
	for name, test := range map[string]struct {
		handle   func(context.Context, *mq.Queue) error
		warnings int
	}{
		"it sends afterwards": {warnings: 1, handle: func(ctx context.Context, q *mq.Queue) error {
			if err := cancel(ctx, q); err != nil {
				return nil
			}
			return q.Send(ctx, &mq.Message{ID: "medicine", Delay: time.Minute})
		}},
		"it cancels with a detached context": {warnings: 1, handle: func(ctx context.Context, q *mq.Queue) error {
			return errors.Join(cancel(context.WithoutCancel(ctx), q), q.Send(ctx, &mq.Message{ID: "medicine"}))
		}},
		"it succeeds": {handle: cancel},
		"another caller cancels": {handle: func(ctx context.Context, q *mq.Queue) error {
			go func() { _ = cancel(context.Background(), q) }()
			<-ctx.Done()
			return ctx.Err()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withQueuesUnder(t, mq.Config{}, func(t *harness.QueueTest, log *testlog.Buffer) {
				q := t.Queue(mq.JobQueue("reminders"))
				require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "medicine"}))
				ran := t.Receive(q, 10*time.Second, func(ctx context.Context, _ *mq.Message) error { return test.handle(ctx, q) })
				require.Len(t, ran, 1)
				require.Equal(t, test.warnings, log.Count("has cancelled its own message"), log.String())
			})
		})
	}
}

// moveJob is the function of ExampleQueue_CancelDelayed.
func moveJob(ctx context.Context, q *mq.Queue, job *mq.Message) error {
	var old []string
	for m, err := range q.Find(ctx, job.ID) {
		if err != nil {
			return err
		}
		if m.State == mq.StateDelayed {
			old = append(old, m.Ref)
		}
	}
	if err := q.Send(ctx, job); err != nil {
		return err
	}
	_, err := q.CancelDelayed(ctx, old...)
	return err
}

// A waiting job is moved, and its handler then moves it on every ten seconds. A DuplicateWindow counts the ID only from
// the time at which a job is due.
func TestMovedJobKeepsItsID(t *testing.T) {
	for window, want := range map[time.Duration][]string{
		0:         {"moved/1", "next/1", "next/1"},
		time.Hour: {"moved/1"},
	} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			cfg := mq.JobQueue("reminders")
			cfg.DuplicateWindow = window
			q := t.Queue(cfg)
			move := func(ctx context.Context, value string) error {
				return moveJob(ctx, q, &mq.Message{ID: "medicine", Value: []byte(value), Delay: 10 * time.Second})
			}
			require.NoError(t, move(t.Ctx, "first"))
			require.NoError(t, move(t.Ctx, "moved"))
			ran := t.Receive(q, 35*time.Second, func(ctx context.Context, _ *mq.Message) error { return move(ctx, "next") })
			require.Equal(t, want, ran, "with a window of %v", window)
		})
	}
}
