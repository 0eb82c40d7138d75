package server

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// A will must be sent, and a session must expire, even if the client's gateway has died. So every gateway has a sweeper
// that watches all sessions. A single elected sweeper could be on the one gateway that cannot reach the brokers.
//
// Invariant: a sweeper changes a session only while it holds the session's lock, so only one of them acts. The lock is
// an ephemeral znode in clientsDir, which a connected client holds.
//  1. The deletion of that znode makes each sweeper visit the session. After missed events it visits all.
//  2. visit reads the session. If nothing is due yet, it schedules the next visit.
//  3. Otherwise sweepSession takes the lock, and sends the will, deletes the session, or clears its sequence ids.
//
// A sequence id is the producer id and sequence under which a QoS 2 publication is written, so that the brokers drop a
// repeat (once.go). But they may forget the producer before the client returns. So once the record is in the log, a
// sweeper clears the id, which marks the publication as written.
//
// Visits are timed by the monotonic clock, Steady. A session's deadlines are dates, on which this machine and the
// ensemble may disagree. So an absence begins by the later clock (dates.later), and ends by the earlier (dates.nowFor).

const (
	// sweepPause is the least time between two scans of the sessions' due times. A will may be late by this much.
	sweepPause = 100 * time.Millisecond
	// sequenceIDWait is how long after a disconnection a sweeper first checks the session's sequence ids. Most clients
	// return sooner. The checks repeat at doubling intervals up to sequenceIDWaitMax, since a paused gateway may still
	// write the record.
	sequenceIDWait, sequenceIDWaitMax = 30 * time.Second, time.Hour
)

// sweeper sends the wills and ends the sessions of disconnected clients.
type sweeper struct {
	b    *backend
	more chan struct{} // capacity 1: mu has changed

	mu struct {
		sync.Mutex
		visitAll bool             // events may have been missed
		visitNow map[string]bool  // sessions whose lock was released, or whose visit must be repeated
		due      map[string]int64 // when to visit the other sessions, in monotonic milliseconds
		earliest int64            // no entry of due is handled before this
		visiting map[string]bool  // sessions being visited; true if another visit must follow
	}
}

func startSweeper(b *backend) error {
	s := &sweeper{b: b, more: make(chan struct{}, 1)}
	s.mu.visitAll = true
	s.mu.visitNow = map[string]bool{}
	s.mu.due = map[string]int64{}
	s.mu.visiting = map[string]bool{}
	if err := b.store.Client.AddWatch(b.ctx, b.store.Path(clientsDir), zk.WatchRecursive, s.clientChanged); err != nil {
		return err
	}
	b.wg.Go(s.run)
	return nil
}

func (s *sweeper) clientChanged(e zk.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch e.Type {
	case zk.EventResync:
		s.mu.visitAll = true
	case zk.EventDeleted:
		s.mu.visitNow[zk.BaseName(e.Path)] = true
	default:
		return
	}
	wake.Up(s.more)
}

func (s *sweeper) run() {
	var visits errgroup.Group
	visits.SetLimit(workers)
	defer visits.Wait()
	for ctx := s.b.ctx; ctx.Err() == nil; {
		names, visitAll, wait := s.take(s.b.dates.local.Steady())
		if visitAll {
			all, err := s.b.store.Children(ctx, sessionsDir)
			if err != nil {
				s.b.cancel(err)
			}
			for _, name := range append(all, s.b.stored.names()...) { // also those seen earlier, which may be deleted by now
				names[name] = true
			}
		}
		for name := range names { // in random order, so that gateways rarely compete
			visits.Go(func() error {
				s.visitInTurn(name)
				return nil
			})
		}
		// The feed, which reads the logs for subscribers, has an index of the sessions' filters, and visits fill it.
		// The first round visits all sessions, so tell the feed that it has begun. Later calls do nothing.
		s.b.feed.indexLoaded()
		if len(names) == 0 {
			select {
			case <-s.more:
			case <-s.b.dates.local.Stepped(): // the wall clock has jumped, as when the machine has slept
				s.clientChanged(zk.Event{Type: zk.EventResync})
				s.b.refreshDate(ctx)
			case <-time.After(wait):
			case <-ctx.Done():
			}
		}
	}
}

// take returns the sessions to visit now, whether to visit all others too, and how long to wait if there is no work.
func (s *sweeper) take(now int64) (names map[string]bool, visitAll bool, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names, visitAll = s.mu.visitNow, s.mu.visitAll
	s.mu.visitNow = map[string]bool{}
	s.mu.visitAll = false
	if now >= s.mu.earliest {
		s.mu.earliest = math.MaxInt64
		for name, due := range s.mu.due {
			if due <= now {
				names[name] = true
			} else {
				s.mu.earliest = min(s.mu.earliest, max(due, now+sweepPause.Milliseconds()))
			}
		}
	}
	for name := range names {
		delete(s.mu.due, name)
	}
	return names, visitAll, time.Duration(min(s.mu.earliest-now, time.Minute.Milliseconds())) * time.Millisecond
}

// schedule plans a visit of a session in at most wait milliseconds.
func (s *sweeper) schedule(name string, wait int64) {
	due := s.b.dates.local.Steady() + wait
	s.mu.Lock()
	defer s.mu.Unlock()
	if known, ok := s.mu.due[name]; !ok || due < known {
		s.mu.due[name] = due
	}
	if due < s.mu.earliest {
		s.mu.earliest = due
		wake.Up(s.more)
	}
}

// visitInTurn keeps the visits of one session from overlapping. Otherwise an earlier read could end last, and put a
// deleted session back into the index.
func (s *sweeper) visitInTurn(name string) {
	s.mu.Lock()
	_, busy := s.mu.visiting[name]
	s.mu.visiting[name] = busy // false begins a visit; true asks the running one for another
	s.mu.Unlock()
	if busy {
		return
	}

	s.visit(name)

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.visiting[name] {
		s.mu.visitNow[name] = true
		wake.Up(s.more)
	}
	delete(s.mu.visiting, name)
}

// visit calls sweepIfDue. After a failure it schedules another visit, unless the session is unreadable.
func (s *sweeper) visit(name string) {
	err := s.sweepIfDue(name)
	if err == nil || s.b.ctx.Err() != nil {
		return
	}
	s.b.log.Warn("the MQTT gateway cannot send a will or end a session", "session", name, "err", err,
		"cure", gateway.Cure(err))
	if !errors.Is(err, errUnreadable) {
		s.schedule(name, checkPeriod.Milliseconds())
	}
}

// sweepIfDue sweeps a session that has a change due, and otherwise schedules the next visit. It skips a locked session,
// because the release of the lock triggers another visit.
func (s *sweeper) sweepIfDue(name string) error {
	b := s.b
	state, err := b.store.session(b.ctx, name)
	now := b.dates.nowFor(name, state) // called for a nil state too, so that dates forgets the session
	if state == nil {
		return err
	}
	if due := s.nextDue(state, now); due > now {
		s.schedule(name, due-now)
		return nil
	}

	_, err = b.store.Do(b.ctx, zk.ExistsOp(b.store.Path(clientsDir, name)))
	if unlocked := errors.Is(err, zk.ErrNoNode); !unlocked {
		return err
	}
	return b.sweepSession(name, state.ClientID)
}

// nextDue returns when a session next needs a sweeper: for its will, its expiry, or its sequence ids.
func (s *sweeper) nextDue(state *session.State, now int64) int64 {
	due := state.Due() // the will's time or, without a will, the expiry
	if due <= now || !state.HasSequenceIDs() {
		return due
	}
	away := now - state.Left
	if away >= sequenceIDWait.Milliseconds() {
		canClear := s.b.clearSequenceIDs(s.b.ctx, state) // only in this copy: the stored session needs the lock
		if canClear {
			return now
		}
	}
	firstCheck := state.Left + sequenceIDWait.Milliseconds()
	nextCheck := now + min(away, sequenceIDWaitMax.Milliseconds()) // when the absence has doubled
	return min(due, max(firstCheck, nextCheck))
}

// sweepSession locks an absent client's session, unless another holds the lock, and makes the changes that are due.
func (b *backend) sweepSession(name, clientID string) error {
	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	l := b.store.newLock(name)
	taken, err := l.try(ctx, ClientInfo{ID: clientID, Gateway: b.g.name, Since: time.Now()})
	if !taken && err == nil {
		return nil
	}
	if taken {
		err = gateway.Ignore(b.applyDueChanges(ctx, l), errTakenOver)
	}
	if err != nil {
		_ = retry.Sleep(b.ctx, time.Second) // spaces the retries, since the release makes every gateway try again at once
	}
	return errors.Join(err, l.release(b.ctx)) // even a failed try may have taken the lock
}

// applyDueChanges loads a locked session, and applies its deadlines or clears its sequence ids.
func (b *backend) applyDueChanges(ctx context.Context, l *lock) error {
	state, err := l.load(ctx)
	if err != nil || state == nil {
		return err
	}

	nothingDue := state.Due() > b.dates.nowFor(l.name, state)
	if nothingDue { // clearing asks the brokers, which must not delay a will that is due
		cleared := b.clearSequenceIDs(ctx, state)
		if cleared {
			return l.save(ctx, state)
		}
	}
	_, err = b.applyDeadlines(ctx, l, state)
	return err
}

// applyDeadlines sends an absent client's will and ends its session, each if due. alive is false if the session ends.
func (b *backend) applyDeadlines(ctx context.Context, l *lock, state *session.State) (alive bool, _ error) {
	changed := b.noteDisconnection(ctx, state)
	now := b.dates.nowFor(l.name, state)
	if now >= state.Ends() { // the session has expired
		return false, b.endSession(ctx, l, state)
	}

	if state.Will != nil && now >= state.Due() {
		if err := b.sendWill(ctx, l, state); err != nil {
			return false, err
		}
		state.Will = nil
		changed = true
	}
	if !changed {
		return true, nil
	}
	return true, l.save(ctx, state)
}

// noteDisconnection reads the ensemble's clock, and sets state.Left to now if a dead gateway has left it unset.
func (b *backend) noteDisconnection(ctx context.Context, state *session.State) (changed bool) {
	b.refreshDate(ctx)
	if state.Left != 0 {
		return false
	}
	state.Orphan(b.dates.later())
	return true
}

// endSession sends a session's will, takes the session out of its shared subscriptions, and deletes it.
func (b *backend) endSession(ctx context.Context, l *lock, state *session.State) error {
	if state.Will != nil {
		if err := b.sendWill(ctx, l, state); err != nil {
			return err
		}
	}
	for _, sub := range state.Subscriptions {
		if isShared(sub.Filter) {
			if err := b.leaveShare(ctx, l, sub.Filter); err != nil {
				return err
			}
		}
	}
	return l.deleteSession(ctx)
}
