package receive

import (
	"slices"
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

// responseWith returns the response to a fetch, with n messages from offset 1 on.
func responseWith(n int) *Response {
	resp := &Response{LockMillis: lockMillis}
	for offset := range int64(n) {
		l := new(Lease)
		l.Offset = offset + 1
		resp.Leases = append(resp.Leases, l)
	}
	return resp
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
	resp := responseWith(req.Records)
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

func TestLastMessageOfOneBrokerWakesTheSessionWithABacklog(t *testing.T) {
	const handlers = 8
	r := New(0, Config{Handlers: handlers, Concurrency: handlers, OnVivarium: true})
	r.AddMember(0)
	r.Route(0, 0, Topic{Partitions: []Placement{{Leader: 1}, {Leader: 2}}})
	sessions := slices.Collect(r.Sessions())
	full, drained := sessions[0], sessions[1]
	for range 4 {
		r.BeginIdle(0)
	}
	for _, s := range sessions {
		s.Connect(false)
		require.Nil(t, s.Apply(0, s.NextRequest(0), responseWith(0)))
	}
	toFull, toDrained := full.NextRequest(0), drained.NextRequest(0)

	// Six handlers are idle when five messages arrive.
	r.BeginIdle(0)
	r.BeginIdle(0)
	r.pace.Done = handlers
	r.pace.Busy(0, handlers)
	const now = 100 * millisecond
	require.Nil(t, full.Apply(now, toFull, responseWith(4)))
	require.Nil(t, drained.Apply(now, toDrained, responseWith(1)))
	require.Nil(t, full.NextRequest(now))
	for r.NextEvent() != nil {
	}

	for range 5 {
		r.EndIdle(now)
		r.Next(now)
	}
	woken := false
	for e := r.NextEvent(); e != nil; e = r.NextEvent() {
		woken = woken || (e.Kind == EventWake && e.Session == full)
	}
	require.True(t, woken)
	require.Equal(t, 3, full.NextRequest(now).Records)
}

func TestSessionThatLostItsPartitionsBeforeItsFirstFetchHoldsUpNoPriority(t *testing.T) {
	const low, high = 0, 1
	r := New(0, Config{Handlers: 1, Concurrency: 1, OnVivarium: true, StrictPriorities: true})
	r.AddMember(0)
	r.AddMember(1)
	r.Route(0, low, Topic{Partitions: []Placement{{Leader: 1}}})
	r.Route(0, high, Topic{Partitions: []Placement{{Leader: 1}, {Leader: 2}}})
	r.BeginIdle(0)
	waiting := map[int]int{low: 1, high: 0}
	for s := range r.Sessions() {
		if s.Broker == 1 {
			s.Connect(false)
			require.Nil(t, s.Apply(0, s.NextRequest(0), responseWith(waiting[int(s.Priority)])))
		}
	}
	l, _ := r.Next(millisecond)
	require.Nil(t, l)
	for r.NextEvent() != nil {
	}

	r.Route(millisecond, high, Topic{Partitions: []Placement{{Leader: 1}, {Leader: NoLeader}}})
	require.Equal(t, &Event{Kind: EventWakeHandlers}, r.NextEvent())
	l, _ = r.Next(millisecond)
	require.NotNil(t, l)
}
