//go:build integration

package transfer

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

func withID(id, value string) *mq.Message { return &mq.Message{ID: id, Value: []byte(value)} }

func TestSendersWindowAndVersionsHoldInTheTarget(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		version := func(value string) *mq.Message { return &mq.Message{ID: "sync", Replace: true, Value: []byte(value)} }
		worker, sender := mq.QueueConfig{DeadLetters: "t.dead"}, mq.QueueConfig{DuplicateWindow: time.Hour}
		require.NoError(t, p.queue(p.Source, sender).Send(t.Context(), withID("a", "done"), version("old")))
		require.Equal(t, []string{"done/1", "old/1"}, p.receive(p.queue(p.Source, worker), func(m *mq.Message) error {
			if m.Replace {
				return mq.RetryAfter(time.Minute, nil)
			}
			return nil
		}))
		require.NoError(t, p.queue(p.Source, sender).Send(t.Context(), withID("a", "stored duplicate")))
		require.Empty(t, p.copy().Left)
		p.verified()

		require.NoError(t, p.queue(p.Target, sender).Send(t.Context(), withID("a", "new duplicate"), version("new")))
		require.Equal(t, []string{"new/1"}, p.receive(p.queue(p.Target, worker), nil))
		testwait.Sleep(time.Minute)
		require.Empty(t, p.receive(p.queue(p.Target, worker), nil))
		p.requireLetters(p.queue(p.Target, worker), "old")
	})
}

func TestReplaceInTheTargetEndsACopiedJob(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		const jobs = 20 // in many partitions
		send := func(c *mq.Client, value string, replace bool) {
			for i := range jobs {
				m := &mq.Message{ID: fmt.Sprint(i), Value: []byte(value), Delay: time.Hour, Replace: replace}
				if i%2 == 1 {
					m.Key = fmt.Append(nil, "tenant ", i)
				}
				require.NoError(t, p.queue(c, mq.QueueConfig{}).Send(t.Context(), m))
			}
		}
		send(p.Source, "ended in the source", false)
		send(p.Source, "version", true)
		send(p.Source, "sent after the version", false)
		p.copy()
		p.verified()
		require.Len(t, p.waiting(p.Target), 2*jobs)

		send(p.Target, "moved", true)
		waiting := p.waiting(p.Target)
		require.Len(t, waiting, jobs)
		for _, m := range waiting {
			require.Equal(t, "moved", string(m.Value))
		}
	})
}

// The target delivers the delayed duplicate before the message that the queue has read in the source.
func TestSendersWindowHoldsForADeliveryInAnotherOrder(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		sender, worker := p.queue(p.Source, mq.QueueConfig{DuplicateWindow: time.Hour}), p.queue(p.Source, mq.QueueConfig{})
		duplicate := withID("a", "duplicate")
		duplicate.Delay = 20 * time.Second
		require.NoError(t, sender.Send(t.Context(), withID("a", "original"), duplicate))
		p.copy()
		p.post(worker, 0, "read")
		require.Equal(t, []string{"original/1", "read/1"}, p.receive(worker, nil))
		testwait.Sleep(20 * time.Second)

		require.Contains(t, fmt.Sprint(p.copy().Left), "reads again")
		require.Equal(t, []string{"read/1"}, p.receive(p.queue(p.Target, mq.QueueConfig{}), nil))
	})
}
