package table_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

func TestQueueThatOnlySendsNamesItsUselessFeatures(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		process(s, s.open(), withLetters, increment)
		client, log := s.logged()
		cfg := mq.JobQueue("in")
		cfg.DuplicateWindow = time.Hour
		cfg.Priorities = 2
		q := must(client.NewQueue(cfg))
		key := []byte("k")
		require.NoError(s, q.Send(s.ctx, &mq.Message{Key: key}))
		log.Take() // of the retention of the existing topic

		for _, want := range []string{`^.*no effect: JobQueue.*DuplicateWindow.*Priority.*TTL.*Request.*Redrive.*Pause.*Purge.*group=t.process.*\n$`, `^$`} {
			require.NoError(s, q.Send(s.ctx, &mq.Message{Key: key, Priority: 1}, &mq.Message{Key: key, TTL: time.Hour}))
			ctx, cancel := context.WithTimeout(s.ctx, time.Second)
			_, err := client.Request(ctx, "in", &mq.Message{Key: key})
			cancel()
			require.ErrorIs(s, err, context.DeadlineExceeded)
			require.Zero(s, must(q.Redrive(s.ctx)))
			require.NoError(s, q.Pause(s.ctx))
			require.Positive(s, must(q.Purge(s.ctx)))
			testwait.Sleep(70 * time.Second)
			require.Regexp(s, want, log.Take())
		}
	})
}

func TestShortLivedSenderNamesItsUselessFeatures(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		process(s, s.open(), withLetters, increment)
		s.cluster.WaitMembers("t.process", 1)
		client, log := s.logged()
		q := must(client.NewQueue(mq.QueueConfig{Name: "in", Topic: "in", DuplicateWindow: time.Hour}))
		require.NoError(s, q.Send(s.ctx, &mq.Message{Key: []byte("k")}))
		require.NoError(s, client.Close())
		require.Regexp(s, `^.*no effect: DuplicateWindow \([^)]*\)" .*\n$`, log.String())
	})
}

// A consumer group reads the topic beside the receivers of a queue, with the sender's name or another.
func TestFeaturesThatReceiversServeCauseNoWarning(t *testing.T) {
	for _, name := range []string{"in", "workers", "images.process"} {
		withStage(t, 1, func(s *stage) {
			s.cluster.CreateTopic("in", 1)
			process(s, s.open(), withLetters, increment)
			require.NoError(s, must(s.client.NewQueue(mq.QueueConfig{Name: name, Topic: "in"})).Declare(s.ctx))
			client, log := s.logged()
			q := must(client.NewQueue(mq.QueueConfig{Name: "in", Topic: "in", Priorities: 2}))
			message := mq.Message{Key: []byte("k"), Priority: 1, TTL: time.Hour}
			require.NoError(s, q.Send(s.ctx, &message))
			require.Zero(s, must(must(client.NewQueue(s.deadInputs().Config())).Redrive(s.ctx)))
			testwait.Sleep(70 * time.Second)
			require.NotContains(s, log.String(), "no effect")
		})
	}
}

func TestTimersAreCancelledByCancelDelayed(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		client, log := s.logged()
		tb := s.openWith(client)
		timers := must(client.NewQueue(mq.QueueConfig{Name: "timers", Topic: "in"}))
		process(s, tb, withLetters, func(tx *mq.Transaction, r *mq.Record, fired *int) error {
			if string(r.Value) == "set" {
				return timers.SendIn(tx, &mq.Message{ID: string(r.Key), Key: r.Key, Delay: 2 * time.Minute})
			}
			*fired++
			return nil
		})
		s.input("kept=set", "hidden=set", "cancelled=set")
		testwait.Sleep(70 * time.Second)

		for m, err := range timers.Find(s.ctx, "cancelled") {
			require.NoError(s, err)
			require.Equal(s, mq.StateDelayed, m.State)
			require.Equal(s, 1, must(timers.CancelDelayed(s.ctx, m.Ref)))
			break
		}
		require.Empty(s, log.String())

		_, err := timers.Cancel(s.ctx, "hidden")
		require.ErrorContains(s, err, "group t.process would still get the message; pass the Ref from Find to CancelDelayed")
		testwait.Sleep(2 * time.Minute)
		require.Equal(s, map[string]int{"kept": 1, "hidden": 1}, s.processed(tb))
		require.NoError(s, client.Close())
		require.Empty(s, log.String())
	})
}
