package mq

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A partition's leader keeps the locks of delivered messages in memory. If it dies nine minutes into a job of ten, the
// job should not have to run again. So the next leader reserves the message for a while, and the receiver reclaims the
// lock there (share/reclaim.go). After a broken connection, the same leader reserves it.
//
// A receiver (r) has one member of the share group for each priority, and a member has one session for each broker. A
// session holds leases, which are fetched messages with their locks, and verdicts, which are acknowledgements that the
// broker has yet to confirm. The receiver's mutex guards all of them.
//
//  1. A session fails, has a verdict refused, or sees a later leader epoch. It hands the affected leases and verdicts
//     to its member, as "orphans". Their handlers go on.
//  2. The session with the partition's present leader sends a fetch for no records, which lists the orphans.
//  3. If the leader grants a lock, that session adopts the orphan, and sends its verdict if it has one. If the leader
//     refuses, the orphan is lost, and the message may be delivered again.
//
// Meanwhile tendOrphans has step 2 repeated at each tick, and handles the orphans whose time runs out. At a Shutdown,
// awaitConfirmations gives the last verdicts time to take these steps.

// reclaimRenewPeriod is how often a lock is renewed that can be reclaimed. A receiver whose handlers are all busy
// learns of a new leader that way, well within share.ReclaimWait.
const reclaimRenewPeriod = 2 * time.Second

// orphan is a delivery whose lock is to be reclaimed. Its lock is asked for in each of three states:
//
//	state       lease   waitUntil
//	running     set     set         the handler has given no verdict yet
//	awaited     nil     set         Settle and Shutdown wait until a broker confirms the verdict
//	unawaited   nil     zero        the time has run out; the verdict is still sent if the lock is granted
type orphan struct {
	lock      share.Lock
	lease     *lease
	verdict   verdict   // on this one offset; set once lease is nil
	waitUntil time.Time // when an awaited orphan becomes unawaited
}

// verdictAwaited reports whether the orphan has its verdict, and Settle and Shutdown still wait for that.
func (o *orphan) verdictAwaited() bool { return o.lease == nil && !o.waitUntil.IsZero() }

// wantsReclaimableLocks reports whether the receiver asks for locks that it can reclaim. It does not in three cases:
//
//   - The brokers are Apache Kafka's, which have no such locks.
//   - The queue has IgnoreSuspects, which is for receivers that only pass messages on.
//   - The client embeds the cluster's only broker. Both end together, so after a restart the broker would reserve
//     messages for a receiver that no longer exists.
func (r *receiver) wantsReclaimableLocks() bool {
	endsWithBroker := r.q.c.embedded != nil && len(r.q.c.cluster.View().Brokers) == 1
	return r.onVivarium && !r.q.cfg.IgnoreSuspects && !endsWithBroker
}

// lockFilter selects locks of a session.
type lockFilter func(share.Part, share.Lock) bool

// orphanUnsentLocked takes the selected leases and unsent verdicts from the session. Those that cannot be reclaimed are
// lost.
func (s *shareSession) orphanUnsentLocked(selected lockFilter, cause error) {
	for _, l := range s.leases {
		if selected(l.Part, l.lock) {
			s.orphanLeaseLocked(l)
		}
	}
	s.verdicts = s.orphanVerdictsLocked(s.verdicts, selected, cause)
}

// orphanSentAndUnsentLocked is orphanUnsentLocked that also takes the verdicts whose responses are outstanding.
func (s *shareSession) orphanSentAndUnsentLocked(selected lockFilter, cause error) {
	s.orphanUnsentLocked(selected, cause)
	for _, call := range [...]*shareCall{s.pendingFetch, s.pendingAck} {
		if call != nil {
			call.verdicts = s.orphanVerdictsLocked(call.verdicts, selected, cause)
		}
	}
}

// followLeadersLocked orphans the deliveries of leaders that have been replaced. Such a leader may never respond.
func (s *shareSession) followLeadersLocked() {
	view := s.r.q.c.cluster.View()
	s.orphanSentAndUnsentLocked(func(part share.Part, lock share.Lock) bool {
		if !lock.Reclaimable() {
			return false
		}
		_, epoch, _ := view.Leader(s.member.topic, part.Index)
		return epoch > lock.LeaderEpoch
	}, ErrNotLeaderOrFollower)
}

// orphanLeaseLocked takes a lease from the session. If its lock can be reclaimed, a message that no handler has yet is
// released, and one whose handler runs becomes an orphan. Any other lease is lost.
func (s *shareSession) orphanLeaseLocked(l *lease) {
	if l.lock.Reclaimable() && l.state == leaseFetched {
		l.giveBackLocked() // orphanUnsentLocked then makes an orphan of this release
		return
	}

	delete(s.leases, l.leaseKey)
	l.renewalPending = false
	if l.state == leaseHandedOut {
		l.orphaned = s.addOrphanLocked(l.leaseKey, &orphan{lock: l.lock, lease: l})
	}
	if !l.orphaned {
		l.loseLocked()
	}
}

// orphanVerdictsLocked orphans the selected verdicts, and returns the others.
func (s *shareSession) orphanVerdictsLocked(verdicts []verdict, selected lockFilter, cause error) []verdict {
	return slices.DeleteFunc(verdicts, func(v verdict) bool {
		if !selected(v.Part, v.lock) {
			return false
		}
		s.orphanVerdictLocked(v, cause)
		return true
	})
}

// orphanVerdictLocked splits a verdict on a range of offsets into one orphan for each offset. A renewal is no outcome
// of a delivery, and gets no orphan.
func (s *shareSession) orphanVerdictLocked(v verdict, cause error) {
	if !v.lock.Reclaimable() || v.kind == share.Renew {
		s.r.loseVerdict(&v, cause)
		return
	}
	for last := v.lastOffset; v.offset <= last; v.offset++ {
		v.lastOffset = v.offset // v is a copy, and now covers this offset alone
		if !s.addOrphanLocked(v.leaseKey, &orphan{lock: v.lock, verdict: v}) {
			s.r.loseVerdict(&v, cause)
		}
		v.result = nil // Settle can wait only for the first offset of a merged verdict
	}
}

// addOrphanLocked gives the member an orphan. It returns false instead if the lock cannot be reclaimed, the receiver
// has ended, or the member holds the same message again.
func (s *shareSession) addOrphanLocked(key leaseKey, o *orphan) bool {
	m := s.member
	if !o.lock.Reclaimable() || s.r.ctx.Err() != nil || m.orphans[key] != nil {
		return false
	}
	for _, other := range m.sessions {
		if other.leases[key] != nil {
			return false
		}
	}

	if m.orphans == nil { // the map exists exactly while tendOrphans runs
		m.orphans = map[leaseKey]*orphan{}
		s.r.wg.Go(m.tendOrphans) // cannot race with wg.Wait, since wg still counts the session's goroutine
	}
	o.waitUntil = m.r.q.c.running().Now().Add(s.lockDuration) // running() is the client's clock for locks
	m.orphans[key] = o
	return true
}

// loseOrphanLocked gives up the orphan of a message, if there is one.
func (m *shareMember) loseOrphanLocked(key leaseKey) {
	o := m.orphans[key]
	if o == nil {
		return
	}
	delete(m.orphans, key)
	if o.lease != nil {
		o.lease.loseLocked()
	} else {
		m.r.loseVerdict(&o.verdict, nil)
	}
}

// tendOrphans runs while the member has orphans.
func (m *shareMember) tendOrphans() {
	for m.tickOrphans() {
		m.r.q.c.cluster.RefreshSoon(m.topic)
		_ = retry.Sleep(m.r.ctx, sessionTick) // the next tick sees the end of ctx
	}
}

// tickOrphans expires orphans, and lets the sessions ask for the others. It reports whether any is left.
func (m *shareMember) tickOrphans() bool {
	m.r.mu.Lock()
	defer m.r.mu.Unlock()
	now := m.r.q.c.running().Now()
	for key, o := range m.orphans {
		if m.r.ctx.Err() != nil || m.topicGone(key.Part) {
			m.loseOrphanLocked(key)
		} else {
			m.expireOrphanLocked(o, now)
		}
	}
	if len(m.orphans) == 0 {
		m.orphans = nil
		return false
	}

	for _, s := range m.sessions {
		s.reclaimedInTick = false // a session sends at most one reclaim in each tick
		wake.Up(s.wake)
	}
	return true
}

// topicGone reports whether a partition's topic has been deleted, or replaced by another of its name.
func (m *shareMember) topicGone(part share.Part) bool {
	t := m.r.q.c.cluster.View().Topics.Get(m.topic)
	replaced := t != nil && len(t.Partitions) > 0 && t.ID != part.Topic
	return replaced || m.r.q.c.missing(m.topic)
}

// expireOrphanLocked makes an orphan unawaited if its time has run out.
func (m *shareMember) expireOrphanLocked(o *orphan, now time.Time) {
	// A running orphan's lock expires: the handler's context ends, and the message is released. Untouched tells the
	// leader not to count the delivery, or a long outage of the brokers would look like a crash of the job.
	if l := o.lease; l != nil && l.aboutToExpire(now) {
		l.loseLocked()
		lockTimeLeft := max(l.session.lockDuration-now.Sub(l.lockedAt), 0) // delays redelivery, so the handler can return
		o.lease = nil
		o.verdict = l.address(verdict{kind: share.Release, Remark: share.Remark{Untouched: true, Wait: millisUp(lockTimeLeft)}})
		o.waitUntil = time.Time{}
	}

	// An awaited orphan's wait ends: loseVerdict tells Settle and Shutdown that the lock is lost, but the orphan stays.
	if o.verdictAwaited() && now.After(o.waitUntil) {
		m.r.loseVerdict(&o.verdict, nil)
		o.verdict.result = nil
		o.waitUntil = time.Time{}
	}
}

// nextReclaimLocked returns the next request that the orphans need, or nil. A reclaim is a fetch, and a session has
// only one fetch in flight. If a long poll is in the way, the result is an acknowledgement instead, because the broker
// ends a long poll at the session's next request. A later call then returns the reclaim.
func (s *shareSession) nextReclaimLocked() *shareCall {
	reclaims := s.reclaimsDueLocked()
	switch {
	case len(reclaims) == 0:
		return nil
	case s.pendingFetch == nil:
		return s.buildReclaimLocked(reclaims)
	case s.pendingAck == nil && !s.pendingFetch.interrupted:
		return s.buildAckLocked(s.nextEpoch())
	}
	return nil
}

// reclaimsDueLocked returns the orphans that the session is to ask its broker for now.
func (s *shareSession) reclaimsDueLocked() (list []share.Reclaim) {
	if s.reclaimedInTick || len(s.member.orphans) == 0 {
		return nil
	}
	for key, o := range s.member.orphans {
		if s.isAssigned(key.Part) && len(list) < share.ReclaimsMax {
			list = append(list, share.Reclaim{Part: key.Part, Offset: key.offset, Lock: o.lock})
		}
	}
	return list
}

// buildReclaimLocked builds a fetch for no records. Unlike an acknowledgement, that can open the session.
func (s *shareSession) buildReclaimLocked(list []share.Reclaim) *shareCall {
	req := s.newFetchRequestLocked()
	req.UnknownTags.Set(wire.ReclaimTag, share.EncodeReclaims(list))
	s.reclaimedInTick = true
	s.pendingFetch = &shareCall{req: req, reclaims: list}
	return s.pendingFetch
}

// applyReclaimLocked adopts the orphans that the broker has granted, and gives up those that it has refused.
func (s *shareSession) applyReclaimLocked(call *shareCall, result *fetchResult, lockMillis int32) error {
	s.pendingFetch = nil
	s.applyNoticeLocked(result.notice)
	for i, outcome := range share.ParseOutcomes(result.outcomes, len(call.reclaims)) {
		key := leaseKey{call.reclaims[i].Part, call.reclaims[i].Offset}
		o := s.member.orphans[key]
		if o == nil || outcome == share.ReclaimLater {
			continue
		}
		if outcome == share.ReclaimRefused {
			s.member.loseOrphanLocked(key)
			continue
		}

		delete(s.member.orphans, key)
		o.lock.LeaderEpoch = outcome // any other outcome is the epoch of the leader that grants the lock
		s.adoptLocked(o, call.sentAt)
	}
	return s.finishCallLocked(call, nil, lockMillis)
}

// adoptLocked makes a granted orphan's lease or verdict the session's own.
func (s *shareSession) adoptLocked(o *orphan, lockedAt time.Time) {
	l := o.lease
	if l == nil {
		o.verdict.lock = o.lock
		s.verdicts = append(s.verdicts, o.verdict)
		return
	}

	l.orphaned = false
	l.lock = o.lock
	l.session = s
	s.leases[l.leaseKey] = l
	if l.keptAlive() { // the session renews this lock, so the grant counts as a renewal
		l.lockedAt = lockedAt
	}
}

// awaitsConfirmationLocked reports whether a verdict is unconfirmed that could follow its partition to a new leader.
func (r *receiver) awaitsConfirmationLocked() bool {
	movable := func(v verdict) bool { return v.lock.Reclaimable() && v.kind != share.Renew }
	carries := func(call *shareCall) bool { return call != nil && slices.ContainsFunc(call.verdicts, movable) }
	for _, m := range r.members {
		for _, o := range m.orphans {
			if o.verdictAwaited() {
				return true
			}
		}
		for _, s := range m.sessions {
			if slices.ContainsFunc(s.verdicts, movable) || carries(s.pendingFetch) || carries(s.pendingAck) {
				return true
			}
		}
	}
	return false
}

// awaitConfirmations waits up to closeTimeout for the last verdicts of a Shutdown to reach their leaders. It runs
// before the receiver ends, since afterwards no session with a new leader is opened.
func (r *receiver) awaitConfirmations() {
	const pause = 5 * time.Millisecond
	for range closeTimeout / pause {
		r.mu.Lock()
		waits := r.awaitsConfirmationLocked()
		r.routeLocked() // wakes the sessions, which end the long polls that carry verdicts
		r.mu.Unlock()
		if !waits || retry.Sleep(r.ctx, pause) != nil {
			return
		}
	}
}
