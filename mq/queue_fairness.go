package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A retry is a failed message whose backoff is over. A flood of retries must not starve new messages, nor the reverse,
// so within a priority the two kinds get equal shares of the handlers' time. Only the beginning of a long job counts.
//
// A receiver (s.r) has a member for each priority, and a member has a session for each broker. The member's
// share.Balance measures the time that each kind has had. Each fetch then tells its broker what to prefer:
//
//	InTurn        both kinds have had the same time; each partition alternates between them
//	RetriesFirst  retries have had less time
//	NewFirst      new messages have had less time
//	NewOnly       likewise, and another broker probably has new messages
//
// NewOnly is needed because a broker knows only its own partitions. Say broker 1 has only retries, and broker 2 only
// new messages. Asked for NewFirst, broker 1 would still send retries, and those would occupy the handlers although it
// is the turn of broker 2's messages. So each session notes which kinds its broker has (supply), for the others to see.

// supply is what a session knows of its broker's two kinds of messages: new ones and retries. The broker lacks a kind
// if a fetch that preferred that kind has brought none, and no later fetch has brought any.
type supply struct {
	lacksNew, lacksRetries bool
	fetchedRetries         int // how many retries wait for a handler
}

// preferenceLocked returns the preference of the fetch that the session is about to send, and how long that fetch may
// wait at most.
func (s *shareSession) preferenceLocked() (_ share.Preference, waitMax time.Duration) {
	prefers := s.member.balance.Preference()
	if prefers != share.NewFirst {
		return prefers, idleLongPollWait
	}

	// While another broker has new messages, this broker's retries stay where they are. Not so in a higher strict
	// priority: it would look empty, and lower priorities would overtake it.
	mayLeaveRetries := !s.r.q.cfg.StrictPriorities || s.member.priority == 0
	if mayLeaveRetries && s.otherMayHaveNewLocked() {
		prefers = share.NewOnly
	}
	switch {
	case !s.supply.lacksNew:
		// The other sessions may be leaving their retries because this broker seems to have new messages. If it has
		// none, they must learn that at once, and not after a long poll.
		return prefers, 0
	case prefers == share.NewOnly: // the other broker may run out of new messages, so the session soon decides again
		return prefers, sessionTick
	}
	return prefers, idleLongPollWait
}

// runsRetriesFirstLocked reports whether the session must not fetch for now: retries that it has fetched still wait for
// a handler, and the member has enough messages for all its free handlers. Another fetch could bring the next attempts
// of messages that have just failed, or new messages that would take the retries' turn.
func (s *shareSession) runsRetriesFirstLocked() bool {
	return s.supply.fetchedRetries > 0 && s.member.demandLocked() <= 0
}

// otherMayHaveNewLocked reports whether another broker is likely to deliver new messages soon.
func (s *shareSession) otherMayHaveNewLocked() bool {
	for _, other := range s.member.sessions {
		if other != s && !other.supply.lacksNew && other.maySupplyLocked() {
			return true
		}
	}
	return false
}

// maySupplyLocked reports false if the session cannot fetch, or its fetch has brought nothing for a while.
func (s *shareSession) maySupplyLocked() bool {
	longPolling := s.pendingFetch != nil && s.r.q.c.running().Since(s.pendingFetch.sentAt) >= sessionTick
	return s.conn != nil && len(s.assigned) > 0 && !longPolling
}

// balanceAfterFetchLocked applies the result of a fetch to the session's supply and the member's balance.
func (s *shareSession) balanceAfterFetchLocked(call *shareCall, result *fetchResult) {
	gotRetries := result.retries > 0
	gotNew := len(result.leases) > result.retries
	if gotRetries || call.prefers == share.RetriesFirst {
		s.supply.lacksRetries = !gotRetries
	}
	if gotNew || call.prefers == share.NewFirst || call.prefers == share.NewOnly {
		s.supply.lacksNew = !gotNew
	}
	// This is the usual case of a queue without retries, which has nothing to balance.
	if call.prefers == share.InTurn && !gotRetries {
		return
	}

	// A kind without messages must not save up time, with which it could later hold up the other kind.
	if s.member.allLackLocked(call.prefers) {
		s.member.balance.Lacking(call.prefers)
	}
	if gotRetries || gotNew {
		// The time that idle handlers have spent on this fetch is charged to the kind that it has brought.
		took := min(s.r.q.c.running().Since(call.sentAt), sessionTick) // beyond that, the fetch has waited for messages
		s.member.balance.Waited(gotRetries, int64(s.r.idleHandlers)*took.Microseconds())
	}
}

// endChargeLocked takes a handed-out message out of the balance once it has run for share.ChargeMax.
func (l *lease) endChargeLocked(now time.Time) {
	if l.state == leaseHandedOut && !l.chargeEnded && now.Sub(l.handedOutAt) >= share.ChargeMax*time.Microsecond {
		l.chargeEnded = true
		l.member.balance.Running(l.retry, -1)
	}
}

// allLackLocked reports whether no broker is known to have the kind of message that a fetch has asked for first.
func (m *shareMember) allLackLocked(preferred share.Preference) bool {
	if preferred != share.NewFirst && preferred != share.RetriesFirst { // NewOnly presumed that a broker has some
		return false
	}
	for _, s := range m.sessions {
		lacks := s.supply.lacksNew
		if preferred == share.RetriesFirst {
			lacks = s.supply.lacksRetries
		}
		if !lacks && s.maySupplyLocked() {
			return false
		}
	}
	return true
}
