package receive

import (
	"iter"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/fifo"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

const (
	millisecond = 1000
	second      = 1000 * millisecond

	// TickPeriod is how often a receiver that is not Idle needs a Tick.
	TickPeriod = 100 * millisecond
)

// Config describes a Receiver. The fields from Concurrency to IgnoreSuspects are those of mq.QueueConfig.
type Config struct {
	// Handlers is how many callers of Next there are.
	Handlers int

	Concurrency, InFlightMax, Credit               int
	WaitMax                                        int64
	StrictPriorities, DurableLocks, IgnoreSuspects bool

	// PacesKeys is set with a KeyInterval, which a prefetched message would shorten by starting late.
	PacesKeys bool
	// JobQueue selects the longer waits of suspects.
	JobQueue bool
	// OnlyForwards is set for a gateway's receiver, which passes messages on and runs no jobs.
	OnlyForwards bool
	// OnVivarium says that the brokers are not Apache Kafka's.
	OnVivarium bool
	// LastTry is shared by the receivers of a client.
	LastTry Permit
}

// stage is how far a receiver has come in stopping. It only advances.
type stage uint8

const (
	receiving stage = iota
	draining        // no message is fetched or handed out, but locks are still renewed and reclaimed
	closing         // no more verdicts come, so the sessions release their locks and close
)

// Receiver is the state of one receiver. It is not safe for concurrent use.
type Receiver struct {
	cfg     Config
	now     int64
	stage   stage
	ending  Ending
	members []*member // as they were added
	levels  []*member // by priority, without the retry members

	events      []Event
	eventsTaken int

	priorityTurns share.Turns
	pace          share.Pace
	idleHandlers  int
	// handlersStalled is set when fetched messages were released because no handler took them. Fetching stops until a
	// handler asks for a message.
	handlersStalled bool

	extraUnsettled int   // see AllowUnsettled
	handedOut      int   // leases that are running or yielded
	handedOutTotal int64 // since the start
	granted        int64 // bounds handedOutTotal

	sessionCount int
	fetchCount   int // of all sessions; it gives each fetch its number
	tickCount    int
	emptyCheck   emptyCheck
	lastTry      *Lease // it holds Config.LastTry; may be nil
}

// New returns a receiver without members.
func New(now int64, cfg Config) *Receiver {
	r := &Receiver{cfg: cfg, now: now, pace: share.Pace{Handlers: cfg.Handlers}, granted: math.MaxInt64}
	r.reportBusy()
	return r
}

// advance sets the time. Callers may read their clocks before they take turns, so it ignores an earlier one.
func (r *Receiver) advance(now int64) { r.now = max(r.now, now) }

// Sessions yields all sessions, by ascending priority and broker.
func (r *Receiver) Sessions() iter.Seq[*Session] {
	return func(yield func(*Session) bool) {
		for _, m := range r.members {
			for _, s := range m.sessions {
				if !yield(s) {
					return
				}
			}
		}
	}
}

// Wait says why Next has no message.
type Wait uint8

const (
	// NoWait comes with a message.
	NoWait Wait = iota
	// WaitIdle says that the handler is to wait for a message, between BeginIdle and EndIdle.
	WaitIdle
	// WaitAtLimit says that the program has as many unsettled messages as it may, so the handler is not idle.
	WaitAtLimit
	// QueueEmpty says that Config.WaitMax has passed, and that no broker has a message.
	QueueEmpty
	// Stopped says that no more messages come.
	Stopped
)

// Next hands out the next message.
func (r *Receiver) Next(now int64) (*Lease, Wait) {
	r.advance(now)
	if r.stopped() {
		return nil, Stopped
	}
	if r.handlersStalled { // a handler is free, so fetching resumes
		r.handlersStalled = false
		r.wakeSessions()
	}
	if r.atUnsettledLimit() {
		return nil, WaitAtLimit
	}

	for m := r.nextMember(); m != nil; m = r.nextMember() {
		l := m.ready[0]
		m.ready = fifo.DropFirst(m.ready)
		if l.state == fetched && l.aboutToExpire() {
			l.lose()
		}
		if l.state == fetched {
			l.handOut()
			l.session.resumeForIdleHandlers()
			return l, NoWait
		}
		m.wakeSessions() // to fetch a replacement
	}
	if r.advanceEmptyCheck() {
		return nil, QueueEmpty
	}
	return nil, WaitIdle
}

// nextMember returns the member whose message is next, or nil if none is ready or a higher priority is expected.
func (r *Receiver) nextMember() *member {
	if len(r.members) == 1 { // most queues have no priorities to take turns
		if len(r.members[0].ready) == 0 {
			return nil
		}
		return r.members[0]
	}

	// One bit for each priority, from the lowest up: it has a fetched message, or is likely to get one soon.
	var ready, expected uint
	for priority, m := range r.levels {
		if len(m.ready) > 0 || m.hasReadyRetry() {
			ready |= 1 << priority
		} else if m.awaitsResponse() { // choosing now could cost this priority its turn
			return nil
		} else if ready != 0 && m.expectsMessages() { // only a priority above a ready one is worth waiting for
			expected |= 1 << priority
		}
	}

	if r.cfg.StrictPriorities {
		r.priorityTurns = share.Turns{} // without a count of past turns, the highest priority always wins
	}
	if priority, ok := r.priorityTurns.Next(ready, expected); ok {
		return r.levels[priority].takeTurn()
	}
	return nil
}

// HandlerReturned counts a finished message, for the estimate of the handlers' pace.
func (r *Receiver) HandlerReturned() { r.pace.Done++ }

// BeginIdle records that a handler waits for a message, for which the sessions may fetch.
func (r *Receiver) BeginIdle(now int64) {
	r.advance(now)
	r.idleHandlers++
	r.reportBusy()
	for s := range r.Sessions() {
		s.pausedForBusyHandlers = false
		if s.pendingFetch == nil {
			s.send()
		}
	}
}

// EndIdle records that the handler's wait is over.
func (r *Receiver) EndIdle(now int64) {
	r.advance(now)
	r.idleHandlers--
	r.reportBusy()
}

// HasIdleHandler reports whether a handler waits for a message.
func (r *Receiver) HasIdleHandler() bool { return r.idleHandlers > 0 }

// Running yields the leases on which the program is working, except orphans.
func (r *Receiver) Running() iter.Seq[*Lease] {
	return func(yield func(*Lease) bool) {
		for s := range r.Sessions() {
			for _, l := range s.sortedLeases(func(l *Lease) bool { return l.HandedOut() && l.keptAlive() }) {
				if !yield(l) {
					return
				}
			}
		}
	}
}

// Idle reports whether the receiver only waits for long polls and connections, so that a Tick would find nothing to do.
// Thousands of idle receivers then cost no wakeups.
func (r *Receiver) Idle() bool {
	if r.handedOut > 0 {
		return false
	}
	for _, m := range r.members {
		busy := func(s *Session) bool { return !s.idle() }
		if len(m.ready)+len(m.orphans) > 0 || slices.ContainsFunc(m.sessions, busy) {
			return false
		}
	}
	return true
}

// Tick renews or expires locks, releases the fetched messages that no handler will take soon, and lets paused fetching
// and reclaiming resume.
func (r *Receiver) Tick(now int64) {
	r.advance(now)
	r.tickCount++
	r.pace.Update(r.now)
	anyReady := false
	for _, m := range r.members {
		for _, s := range m.sessions {
			s.tick()
		}
		m.tickOrphans()
		m.ready = slices.DeleteFunc(m.ready, func(l *Lease) bool { return l.state != fetched })
		anyReady = anyReady || len(m.ready) > 0
	}

	// An idle handler may be waiting for a higher priority. That wait has a time limit but no timer.
	if anyReady || r.handlersStalled {
		r.wakeHandlers()
	}
}

func (r *Receiver) stopped() bool { return r.stage >= draining }

func (r *Receiver) enter(next stage) {
	if next <= r.stage {
		return
	}
	r.stage = next
	r.wakeSessions()
	r.wakeHandlers()
	if next < closing {
		return
	}
	for _, m := range r.members {
		for _, key := range m.orphanKeys() {
			m.loseOrphan(key)
		}
	}
}

// HasFetchedAhead reports whether messages other than retries wait to be handed out.
func (r *Receiver) HasFetchedAhead() bool {
	return !r.stopped() && slices.ContainsFunc(r.members, func(m *member) bool { return len(m.ready) > 0 })
}

// Drain stops fetching and handing out messages. Those that are handed out keep their locks.
func (r *Receiver) Drain() { r.enter(draining) }

// Ending says what has become of the handed-out messages of a receiver that closes.
type Ending struct {
	// CutShort says that they were interrupted, so that their deliveries do not count.
	CutShort bool
	// StillRunning says that their handlers have not returned.
	StillRunning bool
}

// Close makes the sessions release their remaining locks, send their last verdicts, and close.
func (r *Receiver) Close(ending Ending) {
	r.ending = ending
	r.enter(closing)
}

// Drained reports whether a draining receiver may be closed: the program has settled its messages, and no verdict
// needs a new connection or has a caller that waits for it.
func (r *Receiver) Drained() bool {
	if r.stage != draining || r.handedOut > 0 || r.AwaitsConfirmation() {
		return false
	}
	for s := range r.Sessions() {
		if s.hasUnconfirmed(isAwaited) {
			return false
		}
	}
	return true
}
