//go:build integration

package queue_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestHandlerMovesItsJobWithCancelAndSend(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.JobQueue("reminders"))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "medicine"}, &mq.Message{ID: "medicine", Delay: 5 * time.Second}))
		ran := t.Receive(q, 25*time.Second, func(ctx context.Context, m *mq.Message) error {
			if _, err := q.Cancel(ctx, m.ID); err != nil {
				return err
			}
			return q.Send(ctx, &mq.Message{ID: m.ID, Delay: 10 * time.Second})
		})
		require.Equal(t, []string{"/1", "/1", "/1"}, ran)
		require.Equal(t, "delayed=1", t.Counts(q))
	})
}

// moveJob moves a job that has no Replace.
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
