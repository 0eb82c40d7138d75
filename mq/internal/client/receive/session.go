package receive

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Session is a member's share session with one broker. It is opened anew with each connection.
type Session struct {
	Member   int // its number, as in Receiver.Route
	Priority int
	Broker   int32
	// Handle is the caller's to set.
	Handle Handle

	r        *Receiver
	member   *member
	assigned []share.Part // the partitions to fetch from, ascending; replaced, never changed

	leases          map[Key]*Lease // the messages that the broker has locked for the session
	awaitingHandler int            // how many of them are in the state fetched
	backingOff      int            // and how many in the state backingOff
	verdicts        []Verdict      // not sent yet

	lockDuration int64  // as the broker has last reported it
	supply       supply // whether the broker has new messages and retries

	spareFetch *Request // has had its response, and can be reused; may be nil

	link
	fetchPacing
	verdictBatching
}

// link is the part of a session that ends with its connection.
type link struct {
	connected        bool
	cancelPollWanted bool // set by PollCancellations, until the next request
	shared           bool // other sessions use the connection too, and its responses may come in any order
	closed           bool // the broker has confirmed the session's end

	epoch                    int32    // of the next request
	pendingFetch, pendingAck *Request // in flight, or nil
	lastSentAt               int64
	partitionsAtBroker       []share.Part // those in the broker's copy of the session
	mode                     share.Mode   // what the broker was last told

	provenBytes int // the size of a response that the connection is expected to carry in time; see response_limit.go

	hasLastTry bool // it has reported that a suspect is ready for a last try
}

// Connect records that the session has a connection.
func (s *Session) Connect(shared bool) {
	s.connected = true
	s.shared = shared
}

// Disconnect records that the connection has ended, or could not be made. Client and broker may then disagree on which
// locks the session holds. So its leases and unconfirmed verdicts become orphans, or are lost. cause may be nil.
func (s *Session) Disconnect(now int64, cause error) {
	s.r.advance(now)
	s.orphanAll(func(share.Part, share.Lock) bool { return true }, cause)
	if s.pendingFetch != nil && s.pendingFetch.lastTry {
		s.r.cfg.LastTry.Release()
	}
	s.link = link{}
	s.backlogUntil = 0
}

// Established reports whether the session has got beyond its first request.
func (s *Session) Established() bool { return s.epoch > 1 }

// Closed reports whether a closing receiver is done with the session, so that its connection may end.
func (s *Session) Closed() bool { return s.closed }

// Assigned reports whether the session's broker leads any of the member's partitions.
func (s *Session) Assigned() bool { return len(s.assigned) > 0 }

// RemoveIfUnassigned removes a disconnected session whose broker leads none of the member's partitions.
func (s *Session) RemoveIfUnassigned() (removed bool) {
	if s.Assigned() {
		return false
	}
	s.member.sessions = slices.DeleteFunc(s.member.sessions, func(other *Session) bool { return other == s })
	s.member.countSessions(-1)
	return true
}

func (s *Session) isAssigned(part share.Part) bool {
	_, ok := slices.BinarySearchFunc(s.assigned, part, share.Part.Compare)
	return ok
}

func (s *Session) partitionsChanged() bool { return !slices.Equal(s.assigned, s.partitionsAtBroker) }

// sortedLeases returns the selected leases, in a list that the caller may range over while leases end. It sorts only
// those, because a gateway's session holds thousands, of which a tick concerns few.
func (s *Session) sortedLeases(selected func(*Lease) bool) (list []*Lease) {
	for _, l := range s.leases {
		if selected(l) {
			list = append(list, l)
		}
	}
	slices.SortFunc(list, func(a, b *Lease) int { return a.compare(b.Key) })
	return list
}

func (s *Session) removeLease(l *Lease) {
	delete(s.leases, l.Key)
	if len(s.leases) == 0 {
		s.lingerUntil = 0 // no further verdict can come
	}
}

// idle reports whether the session only waits for its connection, for its long poll, or for a partition.
func (s *Session) idle() bool {
	if !s.connected {
		return true
	}
	longPolling := s.pendingFetch != nil && s.pendingFetch.Wait > TickPeriod && !s.pendingFetch.interrupted
	unused := s.pendingFetch == nil && len(s.assigned)+len(s.partitionsAtBroker) == 0 // the leaders have moved away
	hasWork := s.pendingAck != nil || len(s.leases)+len(s.verdicts) > 0
	return (longPolling || unused) && !hasWork && !s.fetchingPaused() && !s.hasLastTry
}

func (s *Session) tick() {
	s.followLeaders()
	for _, l := range s.sortedLeases(func(l *Lease) bool { return l.due() != nothingDue }) {
		l.tick()
	}
	s.releaseSurplus()
	s.pausedUntilTick = false
	s.pausedForBusyHandlers = false
}
