package receive

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// fetchForIdleHandlers returns a session whose fetch for four idle handlers has just brought one message.
func fetchForIdleHandlers(t *testing.T) (*Receiver, *Session) {
	const handlers = 4
	r := New(0, Config{Handlers: handlers, Concurrency: handlers, OnVivarium: true})
	r.AddMember(0)
	r.Route(0, 0, Topic{Partitions: []Placement{{Leader: 1}}})
	s := r.NextEvent().Session
	s.Connect(false)
	for range handlers {
		r.BeginIdle(0)
	}
	require.Nil(t, s.Apply(0, s.NextRequest(0), &Response{LockMillis: lockMillis, Leases: []*Lease{{}}}))
	return r, s
}

func TestQuickHandlersAcceptRidesOnTheNextFetch(t *testing.T) {
	r, s := fetchForIdleHandlers(t)
	require.Nil(t, s.NextRequest(0), "no handler has seen the message")

	r.EndIdle(0)
	l, _ := r.Next(0)
	r.Settle(0, l, Outcome{Kind: share.Accept})
	r.BeginIdle(0)
	req := s.NextRequest(0)
	require.True(t, req.Fetch)
	require.Len(t, req.Verdicts, 1)
	require.Nil(t, s.NextRequest(0))
}

func TestSlowHandlerDelaysNoFetchForTheOthers(t *testing.T) {
	r, s := fetchForIdleHandlers(t)
	for r.NextEvent() != nil {
	}

	r.EndIdle(0)
	r.Next(0)
	require.Equal(t, &Event{Kind: EventWake, Session: s}, r.NextEvent())
	require.Equal(t, 3, s.NextRequest(0).Records)
}

func TestHandlerThatAFullFetchLeftIdleWaitsForNoTick(t *testing.T) {
	r, s := fetchForIdleHandlers(t)
	r.EndIdle(0)
	r.Next(0)
	req := s.NextRequest(0)

	// All four handlers are idle when the three messages arrive, and their pace allows two more to be prefetched.
	r.BeginIdle(0)
	r.pace.Done = 4
	r.pace.Busy(0, 4)
	resp := &Response{LockMillis: lockMillis}
	for offset := range int64(req.Records) {
		l := new(Lease)
		l.Offset = offset + 1
		resp.Leases = append(resp.Leases, l)
	}
	const now = 100 * millisecond
	require.Nil(t, s.Apply(now, req, resp))
	require.Equal(t, 2, r.prefetchLimit())
	require.Nil(t, s.NextRequest(now), "more messages wait than the limit allows")
	for r.NextEvent() != nil {
	}

	for range resp.Leases {
		r.EndIdle(now)
		r.Next(now)
	}
	require.Equal(t, &Event{Kind: EventWake, Session: s}, r.NextEvent())
	require.Equal(t, 3, s.NextRequest(now).Records)
}
