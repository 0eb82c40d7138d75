package receive

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A partition's leader keeps the locks of delivered messages in memory. If it dies nine minutes into a job of ten, or
// the connection breaks, the job should not have to run again. So the next leader, or the same one, reserves the
// message for a while, and the receiver reclaims the lock (sharepartition/reclaim.go).
//
//  1. A session fails, has a verdict refused, or sees a later leader epoch. It hands the affected leases and verdicts
//     to its member, as orphans. Their handlers go on.
//  2. The session with the partition's present leader sends a fetch for no records, which lists the orphans.
//  3. If the leader grants a lock, that session adopts the orphan, and sends its verdict if it has one. If the leader
//     refuses, the orphan is lost, and the message may be delivered again.
//
// Each tick has step 2 repeated, and handles the orphans whose time runs out.

// orphan is a delivery whose lock is to be reclaimed. Its lock is asked for in each of three states:
//
//	state       lease   waitUntil
//	running     set     set         the handler has given no verdict yet
//	awaited     nil     set         Settle and Shutdown wait until a broker confirms the verdict
//	unawaited   nil     0           the time has run out; the verdict is still sent if the lock is granted
type orphan struct {
	lock      share.Lock
	lease     *Lease
	verdict   Verdict // on this one offset; set once lease is nil
	waitUntil int64   // when an awaited orphan becomes unawaited
}

func (o *orphan) setVerdict(v Verdict) {
	o.lease = nil
	o.verdict = v
}

func (o *orphan) awaited() bool { return o.lease == nil && o.waitUntil != 0 }

// lockFilter selects locks of a session.
type lockFilter func(share.Part, share.Lock) bool

// orphanUnsent takes the selected leases and unsent verdicts from the session. Those that cannot be reclaimed are lost.
func (s *Session) orphanUnsent(selected lockFilter, cause error) {
	for _, l := range s.sortedLeases(func(l *Lease) bool { return selected(l.Part, l.Lock) }) {
		s.orphanLease(l)
	}
	s.verdicts = s.orphanVerdicts(s.verdicts, selected, cause)
}

// orphanAll is orphanUnsent that also takes the verdicts whose responses are outstanding.
func (s *Session) orphanAll(selected lockFilter, cause error) {
	s.orphanUnsent(selected, cause)
	for _, req := range [...]*Request{s.pendingFetch, s.pendingAck} {
		if req != nil {
			req.Verdicts = s.orphanVerdicts(req.Verdicts, selected, cause)
		}
	}
}

// followLeaders orphans the deliveries of leaders that have been replaced. Such a leader may never respond.
func (s *Session) followLeaders() {
	replaced := func(part share.Part, lock share.Lock) bool {
		return lock.Reclaimable() && s.member.topic.leaderEpoch(part) > lock.LeaderEpoch
	}
	s.orphanAll(replaced, nil)
}

// orphanLease takes a lease from the session. If its lock can be reclaimed, a message that no handler has yet is
// released, and one that is handed out becomes an orphan. Any other lease is lost.
func (s *Session) orphanLease(l *Lease) {
	if l.Lock.Reclaimable() && l.state == fetched {
		l.giveBack() // orphanUnsent then makes an orphan of this release
		return
	}

	delete(s.leases, l.Key)
	l.renewing = false
	if l.HandedOut() && s.addOrphan(l.Key, &orphan{lock: l.Lock, lease: l}) {
		l.session = nil
		return
	}
	l.lose()
}

// orphanVerdicts orphans the selected verdicts, and returns the others.
func (s *Session) orphanVerdicts(verdicts []Verdict, selected lockFilter, cause error) []Verdict {
	return slices.DeleteFunc(verdicts, func(v Verdict) bool {
		if !selected(v.Part, v.lock) {
			return false
		}
		s.orphanVerdict(v, cause)
		return true
	})
}

// orphanVerdict splits a verdict on a range of offsets into one orphan for each offset. A renewal is no outcome of a
// delivery, and gets no orphan.
func (s *Session) orphanVerdict(v Verdict, cause error) {
	if !v.lock.Reclaimable() || v.Kind == share.Renew {
		s.r.loseVerdict(&v, cause)
		return
	}
	for last := v.LastOffset; v.Offset <= last; v.Offset++ {
		v.LastOffset = v.Offset // v is a copy, and now covers this offset alone
		if !s.addOrphan(v.Key, &orphan{lock: v.lock, verdict: v}) {
			s.r.loseVerdict(&v, cause)
		}
		v.Awaited = false // a caller waits only for the first offset of a merged verdict
		v.lease = nil
	}
}

// addOrphan gives the member an orphan. It returns false instead if the lock cannot be reclaimed, the receiver is
// closing, or the member holds the same message again.
func (s *Session) addOrphan(key Key, o *orphan) bool {
	m := s.member
	holds := func(other *Session) bool { return other.leases[key] != nil }
	if !o.lock.Reclaimable() || s.r.stage == closing || m.orphans[key] != nil || slices.ContainsFunc(m.sessions, holds) {
		return false
	}

	if len(m.orphans) == 0 {
		m.resumeReclaims()
	}
	o.waitUntil = s.r.now + s.lockDuration
	m.orphans[key] = o
	return true
}

// resumeReclaims lets each session ask for the orphans once more.
func (m *member) resumeReclaims() {
	m.r.emit(Event{Kind: EventRefresh, Member: m.index})
	for _, s := range m.sessions {
		s.reclaimedInTick = false
		s.wake()
	}
}

// loseOrphan gives up the orphan of a message, if there is one.
func (m *member) loseOrphan(key Key) {
	o := m.orphans[key]
	if o == nil {
		return
	}
	delete(m.orphans, key)
	if o.lease != nil {
		o.lease.lose()
	} else {
		m.r.loseVerdict(&o.verdict, nil)
	}
}

func (m *member) orphanKeys() []Key { return slices.SortedFunc(maps.Keys(m.orphans), Key.compare) }

// tickOrphans expires orphans, and lets the sessions ask for the others.
func (m *member) tickOrphans() {
	for _, key := range m.orphanKeys() {
		if m.topic.gone(key.Part) {
			m.loseOrphan(key)
		} else {
			m.expireOrphan(m.orphans[key])
		}
	}
	if len(m.orphans) > 0 {
		m.resumeReclaims()
	}
}

// expireOrphan makes an orphan unawaited if its time has run out.
func (m *member) expireOrphan(o *orphan) {
	// A running orphan's lock expires, and the message is released. Untouched tells the leader not to count the
	// delivery, or a long outage of the brokers would look like a crash of the job. The wait lets the handler return.
	if l := o.lease; l != nil && l.aboutToExpire() {
		l.lose()
		o.setVerdict(l.verdict(release(share.Remark{Untouched: true, Wait: l.lockMillisLeft()})))
		o.waitUntil = 0
	}

	// An awaited orphan's wait ends: Settle and Shutdown learn that the lock is lost, but the orphan stays.
	if o.awaited() && m.r.now > o.waitUntil {
		m.r.loseVerdict(&o.verdict, nil)
		o.verdict.Awaited = false
		o.waitUntil = 0
	}
}

// nextReclaim returns the next request that the orphans need, or nil. A reclaim is a fetch for no records, which unlike
// an acknowledgement can open the session. If a long poll is in the way, the result is an acknowledgement instead,
// because the broker ends a long poll at the session's next request. A later call then returns the reclaim.
func (s *Session) nextReclaim() *Request {
	reclaims := s.reclaimsDue()
	switch {
	case len(reclaims) == 0:
		return nil
	case s.pendingFetch == nil:
		s.reclaimedInTick = true
		s.pendingFetch = &Request{Fetch: true, Epoch: s.nextEpoch(), Bytes: s.responseLimit(), Reclaims: reclaims}
		return s.pendingFetch
	case s.pendingAck == nil && !s.pendingFetch.interrupted:
		return s.buildAck(s.nextEpoch())
	}
	return nil
}

// reclaimsDue returns the orphans that the session is to ask its broker for now.
func (s *Session) reclaimsDue() (list []share.Reclaim) {
	if s.reclaimedInTick || len(s.member.orphans) == 0 {
		return nil
	}
	for _, key := range s.member.orphanKeys() {
		if s.isAssigned(key.Part) && len(list) < share.ReclaimsMax {
			list = append(list, share.Reclaim{Part: key.Part, Offset: key.Offset, Lock: s.member.orphans[key].lock})
		}
	}
	return list
}

// applyReclaims adopts the orphans that the broker has granted, and gives up those that it has refused.
func (s *Session) applyReclaims(req *Request, resp *Response) {
	for i, outcome := range resp.Outcomes {
		key := Key{Part: req.Reclaims[i].Part, Offset: req.Reclaims[i].Offset}
		o := s.member.orphans[key]
		if o == nil || outcome == share.ReclaimLater {
			continue
		}
		if outcome == share.ReclaimRefused {
			s.member.loseOrphan(key)
			continue
		}

		delete(s.member.orphans, key)
		o.lock.LeaderEpoch = outcome // any other outcome is the epoch of the leader that grants the lock
		s.adopt(o, req.sentAt)
	}
}

// adopt makes a granted orphan's lease or verdict the session's own.
func (s *Session) adopt(o *orphan, lockedAt int64) {
	l := o.lease
	if l == nil {
		o.verdict.lock = o.lock
		s.verdicts = append(s.verdicts, o.verdict)
		return
	}

	l.Lock = o.lock
	l.session = s
	s.leases[l.Key] = l
	if l.keptAlive() { // the session renews this lock, so the grant counts as a renewal
		l.lockedAt = lockedAt
		l.lockDuration = s.lockDuration
	}
}

// AwaitsConfirmation reports whether a verdict is unconfirmed that could follow its partition to a new leader.
func (r *Receiver) AwaitsConfirmation() bool {
	for _, m := range r.members {
		for _, o := range m.orphans {
			if o.awaited() {
				return true
			}
		}
	}
	for s := range r.Sessions() {
		if s.hasUnconfirmed(func(v Verdict) bool { return v.lock.Reclaimable() && !isRenewal(v) }) {
			return true
		}
	}
	return false
}
