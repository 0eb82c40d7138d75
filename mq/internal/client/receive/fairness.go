package receive

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// A retry is a failed message whose backoff is over. A flood of retries must not starve new messages, nor the reverse,
// so within a priority the two kinds get equal shares of the handlers' time. The member's share.Balance measures that
// time, and each fetch tells its broker what to prefer:
//
//	InTurn        both kinds have had the same time; each partition alternates between them
//	RetriesFirst  retries have had less time
//	NewFirst      new messages have had less time
//	NewOnly       likewise, and another broker probably has new messages
//
// NewOnly is needed because a broker knows only its own partitions. Say broker 1 has only retries, and broker 2 only
// new messages. Asked for NewFirst, broker 1 would still send retries, and those would occupy the handlers although it
// is the turn of broker 2's messages. So each session notes which kinds its broker has, for the others to see.

// supply is what a session knows of its broker's two kinds of messages. The broker lacks a kind if a fetch that
// preferred that kind has brought none, and no later fetch has brought any.
type supply struct {
	lacksNew, lacksRetries bool
	fetchedRetries         int // how many retries wait for a handler
}

// preference returns the preference of the next fetch, and how long that fetch may wait at most.
func (s *Session) preference() (_ share.Preference, waitMax int64) {
	prefers := s.member.balance.Preference()
	if prefers != share.NewFirst {
		return prefers, idleLongPollWait
	}

	// While another broker has new messages, this broker's retries stay where they are. Not so in a higher strict
	// priority: it would look empty, and lower priorities would overtake it.
	mayLeaveRetries := !s.r.cfg.StrictPriorities || s.Priority == 0
	if mayLeaveRetries && s.otherMayHaveNew() {
		prefers = share.NewOnly
	}
	switch {
	case !s.supply.lacksNew:
		// The other sessions may be leaving their retries because this broker seems to have new messages. If it has
		// none, they must learn that at once, and not after a long poll.
		return prefers, 0
	case prefers == share.NewOnly: // the other broker may run out of new messages, so the session soon decides again
		return prefers, TickPeriod
	}
	return prefers, idleLongPollWait
}

// runsRetriesFirst reports whether the session must not fetch for now: retries that it has fetched still wait for a
// handler, and the member has enough messages for all its free handlers. Another fetch could bring the next attempts of
// messages that have just failed, or new messages that would take the retries' turn.
func (s *Session) runsRetriesFirst() bool {
	return s.supply.fetchedRetries > 0 && s.member.demand() <= 0
}

// otherMayHaveNew reports whether another broker is likely to deliver new messages soon.
func (s *Session) otherMayHaveNew() bool {
	for _, other := range s.member.sessions {
		if other != s && !other.supply.lacksNew && other.maySupply() {
			return true
		}
	}
	return false
}

func (s *Session) maySupply() bool { return s.connected && len(s.assigned) > 0 && !s.longPolling() }

// balanceAfterFetch applies the result of a fetch to the session's supply and the member's balance.
func (s *Session) balanceAfterFetch(req *Request, gotRetries, gotNew bool) {
	if gotRetries || req.Prefers == share.RetriesFirst {
		s.supply.lacksRetries = !gotRetries
	}
	if gotNew || req.Prefers == share.NewFirst || req.Prefers == share.NewOnly {
		s.supply.lacksNew = !gotNew
	}
	// This is the usual case of a queue without retries, which has nothing to balance.
	if req.Prefers == share.InTurn && !gotRetries {
		return
	}

	// A kind without messages must not save up time, with which it could later hold up the other kind.
	if s.member.allLack(req.Prefers) {
		s.member.balance.Lacking(req.Prefers, s.r.now)
	}
	if gotRetries || gotNew {
		// The time that idle handlers have spent on this fetch is charged to the kind that it has brought.
		took := min(s.r.now-req.sentAt, TickPeriod) // beyond that, the fetch has waited for messages
		s.member.balance.Add(gotRetries, int64(s.r.idleHandlers)*took)
	}
}

// allLack reports whether no broker is known to have the kind of message that a fetch has asked for first.
func (m *member) allLack(preferred share.Preference) bool {
	if preferred != share.NewFirst && preferred != share.RetriesFirst { // NewOnly presumed that a broker has some
		return false
	}
	for _, s := range m.sessions {
		lacks := s.supply.lacksNew
		if preferred == share.RetriesFirst {
			lacks = s.supply.lacksRetries
		}
		if !lacks && s.maySupply() {
			return false
		}
	}
	return true
}
