package receive

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Package queuesim runs receivers against sharepartition.Partition. These tests are about brokers that it does not
// have.

const lockMillis = 3000

// apacheBroker is one session whose responses lack a notice, with one running lease.
type apacheBroker struct {
	r     *Receiver
	s     *Session
	lease *Lease
	now   int64
}

func newApacheBroker(t *testing.T) *apacheBroker {
	b := &apacheBroker{r: New(0, Config{Handlers: 1, Concurrency: 1}), lease: new(Lease)}
	b.r.AddMember(0)
	b.r.Route(0, 0, Topic{Partitions: []Placement{{Leader: 1}}})
	b.s = b.r.NextEvent().Session
	b.s.Connect(false)
	b.r.BeginIdle(0)
	require.Nil(t, b.s.Apply(0, b.s.NextRequest(0), &Response{LockMillis: lockMillis, Leases: []*Lease{b.lease}}))
	b.r.EndIdle(0)
	l, _ := b.r.Next(0)
	require.Same(t, b.lease, l)
	return b
}

// awaitVerdict confirms renewals, and returns the first other verdict.
func (b *apacheBroker) awaitVerdict(t *testing.T) Verdict {
	for ; b.now < 60*second; b.now += TickPeriod {
		b.r.Tick(b.now)
		req := b.s.NextRequest(b.now)
		if req == nil {
			continue
		}
		if len(req.Verdicts) > 0 && !isRenewal(req.Verdicts[0]) {
			return req.Verdicts[0]
		}
		require.Nil(t, b.s.Apply(b.now, req, new(Response)))
	}
	require.FailNow(t, "no verdict was sent")
	return Verdict{}
}

func TestClientWaitsWhereTheBrokerCannot(t *testing.T) {
	const wait = 3 * lockMillis
	for name, c := range map[string]struct {
		outcome Outcome
		sentAt  int64
	}{
		"Apache, a failure":        {release(share.Remark{Wait: wait}), wait * millisecond},
		"Apache, the last failure": {Outcome{Kind: share.Release, Wait: wait, Last: true}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			b := newApacheBroker(t)
			b.lease.EndBody() // the lock must be renewed all the same
			require.Equal(t, Taken, b.r.Settle(0, b.lease, c.outcome))
			require.Equal(t, Repeated, b.r.Settle(0, b.lease, c.outcome))
			v := b.awaitVerdict(t)
			require.Equal(t, c.sentAt, b.now)
			require.Equal(t, share.Release, v.Kind)
			require.Equal(t, c.outcome.Untouched, v.Untouched)
		})
	}
}

func TestClosingEndsTheClientsWait(t *testing.T) {
	b := newApacheBroker(t)
	b.r.Settle(0, b.lease, release(share.Remark{Wait: lockMillis, Untouched: true}))
	b.r.Close(Ending{})
	require.Equal(t, share.Remark{Untouched: true}, b.awaitVerdict(t).Remark)
	require.Zero(t, b.now)
}

func TestLockThatCannotBeReclaimedEndsWithItsConnection(t *testing.T) {
	b := newApacheBroker(t)
	b.s.Disconnect(0, nil)
	require.Equal(t, TooLate, b.r.Settle(0, b.lease, Outcome{Kind: share.Accept}))
}

func TestWaitingReceiverNeedsNoTicks(t *testing.T) {
	for _, onVivarium := range []bool{true, false} {
		r := New(0, Config{Handlers: 1, Concurrency: 1, OnVivarium: onVivarium})
		r.AddMember(0)
		r.Route(0, 0, Topic{Partitions: []Placement{{Leader: 1}}})
		s := r.NextEvent().Session
		s.Connect(false)
		r.BeginIdle(0)
		empty := &Response{LockMillis: lockMillis}
		require.Nil(t, s.Apply(0, s.NextRequest(0), empty))
		require.False(t, r.Idle(), "a fetch is due")
		poll := s.NextRequest(0)
		require.True(t, r.Idle(), "in a long poll")

		require.Nil(t, s.Apply(0, poll, empty))
		r.Route(0, 0, Topic{Partitions: []Placement{{Leader: 2}}})
		require.False(t, r.Idle(), "the former leader still has the partition in its session")
		require.Nil(t, s.Apply(0, s.NextRequest(0), empty))
		require.True(t, r.Idle(), "without a partition")
	}
}
