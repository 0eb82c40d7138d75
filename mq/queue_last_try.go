package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// The brokers count crashes, and make suspects wait (share/suspects.go). They leave one thing to the client: it runs
// one last try at a time, beside all its other work.
//
//  1. A broker reports that a last try is ready (hasLastTry). The session goes on fetching other messages.
//  2. When the session has a free handler and Client.runsLastTry is clear, it sets that, and fetches in the mode Alone.
//  3. The end of that message's lease clears Client.runsLastTry, and so does a fetch that brings none.
//
// A released broker lets no suspect wait, and reports each that was in two crashes. The same steps serve it.

// lastTryState is a session's part in these steps.
type lastTryState struct {
	hasLastTry     bool
	fetchesLastTry bool // the fetch in flight has set Client.runsLastTry
}

// uptime returns the client's age, which stands for that of its process.
func (c *Client) uptime() time.Duration { return time.Since(c.started) }

// lastTryDueLocked reports whether the session's next fetch is to take a last try.
func (s *shareSession) lastTryDueLocked() bool {
	c := s.r.q.c
	oldEnough := func() bool { return c.uptime() >= share.CrashWaitMin*time.Millisecond } // released brokers do not check
	return s.hasLastTry && !c.runsLastTry.Load() && oldEnough()
}

// chooseModeLocked returns the mode of the fetch that the session is about to send, and takes step 2 if that is due.
func (s *shareSession) chooseModeLocked() share.Mode {
	switch {
	case s.r.q.cfg.IgnoreSuspects:
		return share.Relaying
	case !s.hasLastTry:
		return share.StopAtSuspect
	}
	s.fetchesLastTry = s.lastTryDueLocked() && s.r.q.c.runsLastTry.CompareAndSwap(false, true)
	if s.fetchesLastTry {
		return share.Alone
	}
	return share.SkipSuspects
}

// applyLastTryLocked applies the result of a fetch in the mode Alone. The session asks again until one brings nothing.
func (s *shareSession) applyLastTryLocked(result *fetchResult) {
	s.hasLastTry = len(result.leases)+len(result.skipped) > 0
	s.fetchesLastTry = false
	if len(result.leases) == 0 {
		s.r.q.c.runsLastTry.Store(false)
		return
	}
	result.leases[0].lastTry = true
}

// forgetLastTryLocked resets a session whose connection has ended.
func (s *shareSession) forgetLastTryLocked() {
	if s.fetchesLastTry {
		s.r.q.c.runsLastTry.Store(false)
	}
	s.lastTryState = lastTryState{}
}

// endLastTryLocked takes step 3 when a lease ends, if it is that of a last try.
func (l *lease) endLastTryLocked() {
	if l.lastTry {
		l.lastTry = false
		l.member.r.q.c.runsLastTry.Store(false)
	}
}

// logLastTry names a message before its last try, since the process may not live to do so afterwards.
func (l *lease) logLastTry() {
	l.member.r.q.c.alerts.Warn("a message has one of its last tries, and is given up if the process keeps ending",
		l.attrs("crashes", l.crashes.Count())...)
}
