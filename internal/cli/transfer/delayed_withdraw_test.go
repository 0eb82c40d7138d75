//go:build integration

package transfer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

func (p *pair) jobs(c *mq.Client) *mq.Queue {
	cfg := mq.JobQueue("t")
	cfg.Priorities = 2
	q, err := c.NewQueue(cfg)
	require.NoError(p.t, err)
	require.NoError(p.t, q.Declare(p.t.Context()))
	return q
}

func (p *pair) cancel(q *mq.Queue, id string) {
	n, err := q.Cancel(p.t.Context(), id)
	require.NoError(p.t, err)
	require.Equal(p.t, 1, n)
}

func delayedJob(id string, delay time.Duration) *mq.Message {
	return &mq.Message{ID: id, Value: []byte(id), Delay: delay}
}

func TestCancelledJobIsWithdrawn(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.jobs(p.Source)
		urgent := delayedJob("urgent", time.Minute)
		urgent.Priority = 1
		require.NoError(t, q.Send(t.Context(), delayedJob("kept", time.Minute), delayedJob("cancelled", time.Minute), urgent))
		require.Equal(t, 3, p.copy().Delayed)
		p.cancel(q, "cancelled")
		p.cancel(q, "urgent")
		p.fails(Verify, "topic t: delayed messages that the source has cancelled or replaced: 1")

		require.Empty(t, p.copy().Left)
		require.Equal(t, 1, p.verified().Delayed)
		testwait.Sleep(time.Minute)
		require.Equal(t, []string{"kept/1"}, p.receive(p.jobs(p.Target), nil))
	})
}

// The target delivers two jobs between two copies. The source has cancelled one, and has run and deleted the other.
func TestJobsThatTheSourceHasEndedDoNotRunInTheTarget(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.jobs(p.Source)
		require.NoError(t, q.Send(t.Context(), delayedJob("cancelled", 20*time.Second), delayedJob("done", 20*time.Second)))
		p.copy()
		p.cancel(q, "cancelled")
		testwait.Sleep(21 * time.Second)
		require.Equal(t, []string{"done/1"}, p.receive(q, nil))
		testwait.Sleep(time.Minute)
		require.Empty(t, p.values(p.Source, ""))
		require.Empty(t, p.copy().Left)

		require.NoError(t, q.Send(t.Context(), delayedJob("cancelled", 0))) // equal to the first, and another job
		require.Empty(t, p.copy().Left)
		_, err := Verify(t.Context(), p.Config)
		require.NoError(t, err)
		require.Equal(t, []string{"cancelled/1"}, p.receive(p.jobs(p.Target), nil))
	})
}

// No copy can take a record back from a topic's consumers.
func TestCancellationAfterTheTargetsDeliveryIsReported(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{})
		p.post(q, 20*time.Second, "m")
		p.copy()
		_, err := q.CancelDelayed(t.Context(), p.waiting(p.Source)[0].Ref)
		require.NoError(t, err)
		testwait.Sleep(21 * time.Second)
		require.Len(t, p.copy().Left, 1)
		p.fails(Verify, "(delayed, count 1): cancellations of delayed messages for topic t")
	})
}

func TestEventThatOneQueueHasCancelledStillReachesTheOther(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		subscribe := func(c *mq.Client, name string) *mq.Queue {
			q, err := c.NewQueue(mq.EventQueue(name, "t"))
			require.NoError(t, err)
			require.NoError(t, q.Declare(t.Context()))
			return q
		}
		mail := subscribe(p.Source, "mail")
		subscribe(p.Source, "audit")
		require.NoError(t, mail.Send(t.Context(), delayedJob("event", time.Minute)))
		p.copy()
		p.cancel(mail, "event")
		require.Empty(t, p.copy().Left)
		require.Equal(t, 1, p.verified().Delayed)

		testwait.Sleep(time.Minute)
		require.Empty(t, p.receive(subscribe(p.Target, "mail"), nil))
		require.Equal(t, []string{"event/1"}, p.receive(subscribe(p.Target, "audit"), nil))
	})
}

func namedJob(id, value string, delay time.Duration) *mq.Message {
	return &mq.Message{ID: id, Replace: true, Key: []byte(value), Value: []byte(value), Delay: delay}
}

func TestNamedJobsAreReplacedAcrossACopy(t *testing.T) {
	seven := mq.Config{Properties: map[string]string{"share.coordinator.state.topic.num.partitions": "7"}}
	withPair(t, mq.Config{}, seven, func(t *testing.T, p *pair) {
		q := p.jobs(p.Source)
		require.NoError(t, q.Send(t.Context(), namedJob("a", "first a", time.Hour), namedJob("c", "c", time.Hour)))
		require.Equal(t, 2, p.copy().Delayed)
		require.NoError(t, q.Send(t.Context(), namedJob("a", "second a", 0)))
		require.Equal(t, []string{"second a/1"}, p.receive(q, nil))
		require.NoError(t, q.Send(t.Context(), namedJob("b", "first b", time.Hour), namedJob("c", "c", 3*time.Hour)))
		require.Empty(t, p.copy().Left)
		_, err := Verify(t.Context(), p.Config)
		require.NoError(t, err)

		q = p.jobs(p.Target)
		require.NoError(t, q.Send(t.Context(), namedJob("b", "last b", 2*time.Hour)))
		testwait.Sleep(2 * time.Hour)
		require.Equal(t, []string{"last b/1"}, p.receive(q, nil))
		testwait.Sleep(time.Hour)
		require.Equal(t, []string{"c/1"}, p.receive(q, nil))
	})
}
