//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
)

// Each job ends before its receiver can learn of a cancellation, and has then sent the next one.
func TestCancelKeyEndsAChainOfShortJobs(t *testing.T) {
	chains := map[string]func(m *mq.Message) []*mq.Message{
		"plain":          func(m *mq.Message) []*mq.Message { return []*mq.Message{{Key: m.Key}} },
		"named":          func(m *mq.Message) []*mq.Message { return []*mq.Message{{Key: m.Key, ID: "next", Replace: true}} },
		"other priority": func(m *mq.Message) []*mq.Message { return []*mq.Message{{Key: m.Key, Priority: 1 - m.Priority}} },
		"with a schedule": func(m *mq.Message) []*mq.Message {
			return []*mq.Message{{Key: m.Key, ID: string(m.Key), Repeat: &mq.Schedule{Every: time.Minute}}, {Key: m.Key}}
		},
	}
	for name, successors := range chains {
		for _, work := range []time.Duration{20 * time.Millisecond, 300 * time.Millisecond} {
			t.Run(fmt.Sprint(name, "/", work), func(t *testing.T) {
				cfg := mq.JobQueue("orders")
				cfg.Priorities = 2
				withSchedules(t, cfg, func(s *timerService) {
					s.receive(func(ctx context.Context, m *mq.Message) error {
						testwait.Sleep(work)
						return s.q.Send(ctx, successors(m)...)
					})
					s.send(keyedJob("first", "A"))
					testwait.Sleep(time.Second + work/2)

					harness.Must(s.q.CancelKey(s.Context(), "A"))
					require.NotEmpty(s, s.runs.Take())
					s.send(keyedJob("other", "B"))
					testwait.Sleep(work / 2)
					require.Len(s, s.runs.Take(), 1, "deliveries go on at once")
					harness.Must(s.q.CancelKey(s.Context(), "B"))
					s.runs.Take()

					testwait.Sleep(10 * time.Second)
					require.Empty(s, s.runs.Take())
					require.Empty(s, messagesOf(s, s.q.FindKey(s.Context(), "A")))
				})
			})
		}
	}
}

func TestCancelEndsAChainOfShortJobs(t *testing.T) {
	for _, named := range []bool{false, true} {
		withSchedules(t, mq.JobQueue("orders"), func(s *timerService) {
			const work = 300 * time.Millisecond
			s.receive(func(ctx context.Context, m *mq.Message) error {
				if m.ID == "" {
					return nil
				}
				testwait.Sleep(work)
				return s.q.Send(ctx, &mq.Message{ID: m.ID, Replace: named})
			})
			s.send(&mq.Message{ID: "pages"})
			testwait.Sleep(time.Second)

			harness.Must(s.q.Cancel(s.Context(), "pages"))
			s.runs.Take()
			s.send(&mq.Message{})
			testwait.Sleep(work)
			require.Len(s, s.runs.Take(), 1, "deliveries go on at once")
			testwait.Sleep(10 * time.Second)
			require.Empty(s, s.runs.Take())
		})
	}
}

func TestCancelKeyReturnsWhileASenderGoesOn(t *testing.T) {
	withSchedules(t, mq.JobQueue("orders"), func(s *timerService) {
		s.receive(func(context.Context, *mq.Message) error {
			testwait.Sleep(100 * time.Millisecond)
			return nil
		})
		s.send(manyOfKeys(100, "A")...)
		s.client.Go(func(ctx context.Context) error {
			for s.q.Send(ctx, keyedJob("later", "A")) == nil {
				testwait.Sleep(20 * time.Millisecond)
			}
			return nil
		})

		ctx, cancel := context.WithTimeout(s.Context(), 30*time.Second)
		defer cancel()
		harness.Must(s.q.CancelKey(ctx, "A"))
		s.runs.Take()
		testwait.Sleep(time.Second)
		runs := s.runs.Take()
		require.NotEmpty(s, runs)
		for _, run := range runs {
			require.Contains(s, run, "later")
		}
	})
}
