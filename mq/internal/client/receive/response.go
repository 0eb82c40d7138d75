package receive

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Every response confirms or refuses its request's verdicts, and that of a fetch also brings leases. An error about one
// partition pauses fetching until the next tick. For an error about the whole session, the caller calls Disconnect.

// PartError is an error about one partition.
type PartError struct {
	share.Part
	Code kerr.Code
	Err  error // as the caller wants it back
}

// locksInDoubt reports whether the broker may not have the session's locks in the partition.
func (e *PartError) locksInDoubt() bool {
	switch e.Code {
	case kerr.NotLeaderOrFollower, kerr.FencedLeaderEpoch, kerr.UnknownTopicID, kerr.UnknownTopicOrPartition, kerr.InvalidRecordState:
		return true
	}
	return false
}

// Response is a decoded response.
type Response struct {
	VerdictErrs []PartError
	LockMillis  int32 // how long locks last; 0 if the response does not say
	HasNotice   bool
	Notice      share.Notice
	Cancelled   []share.Reclaim // the session's messages that somebody has cancelled

	// Only that of a fetch has the other fields.

	FetchErrs []PartError
	Leases    []*Lease
	// Bytes is the size of the records.
	Bytes int
	// Overflow is how many of the last Leases the client has no memory for.
	Overflow int
	// Skipped are verdicts on the locked offsets that hold no message for this queue.
	Skipped []Verdict
	// Outcomes are those of Request.Reclaims.
	Outcomes []int32
	// Waited is how long the fetch waited at the broker before it locked anything.
	Waited int64
	// Throttled says that the client is over its quota.
	Throttled bool
}

func (resp *Response) locked() int { return len(resp.Leases) + len(resp.Skipped) }

func (resp *Response) retries() (n int) {
	for _, l := range resp.Leases {
		if l.Retry {
			n++
		}
	}
	return n
}

// Apply applies the response to a request of the present connection. If it returns an error, broker and session
// disagree about locks, and the caller must end the connection.
func (s *Session) Apply(now int64, req *Request, resp *Response) (fatal *PartError) {
	s.r.advance(now)
	if resp.LockMillis > 0 {
		s.lockDuration = int64(resp.LockMillis) * millisecond
	}
	if resp.HasNotice {
		s.hasLastTry = s.hasLastTry || (resp.Notice.Suspects && !s.r.cfg.IgnoreSuspects)
	}

	switch {
	case !req.Fetch:
		s.pendingAck = nil
		fatal = s.finishVerdicts(req, resp)
	case req.Reclaims != nil:
		s.pendingFetch = nil
		s.applyReclaims(req, resp)
	default:
		s.pendingFetch = nil
		fatal = s.applyFetch(req, resp)
		s.spareFetch = req
	}

	// The session confirms each cancellation by a renewal. If the broker refused that and listed the message again, the
	// two would loop. So the list is ignored then, and a later response repeats it.
	if req.Fetch || len(resp.VerdictErrs) == 0 {
		s.applyCancellations(resp.Cancelled)
	}
	return fatal
}

func (s *Session) applyCancellations(list []share.Reclaim) {
	for _, record := range list {
		if l := s.leases[Key{Part: record.Part, Offset: record.Offset}]; l != nil {
			l.cancel()
		}
	}
}

// finishVerdicts completes a request's verdicts.
func (s *Session) finishVerdicts(req *Request, resp *Response) (fatal *PartError) {
	for i := range req.Verdicts {
		v := &req.Verdicts[i]
		at := slices.IndexFunc(resp.VerdictErrs, func(e PartError) bool { return e.Part == v.Part })
		if at < 0 {
			s.confirmVerdict(v, req.sentAt)
			continue
		}

		refusal := &resp.VerdictErrs[at]
		if firstOfPartition := i == 0 || req.Verdicts[i-1].Part != v.Part; firstOfPartition {
			s.partitionFailed(refusal)
		}
		s.refuseVerdict(v, refusal)
		// One verdict on a lost lock makes the broker refuse all verdicts for that partition, so it still holds the
		// other locks. If the session cannot reclaim those, it frees them by ending.
		if refusal.Code == kerr.InvalidRecordState && !v.lock.Reclaimable() {
			fatal = refusal
		}
	}

	clear(req.Verdicts)
	if cap(s.verdicts) == 0 { // the next verdicts reuse the array
		s.verdicts = req.Verdicts[:0]
	}
	return fatal
}

func (s *Session) confirmVerdict(v *Verdict, sentAt int64) {
	l := v.lease
	switch {
	case l == nil:
	case v.Kind != share.Renew:
		s.r.emit(Event{Kind: EventConfirmed, Lease: l, Outcome: v.Outcome})
	case s.leases[l.Key] == l:
		l.lockedAt = sentAt
		l.lockDuration = s.lockDuration
		l.renewing = false
	}
}

func (s *Session) refuseVerdict(v *Verdict, refusal *PartError) {
	if v.Kind == share.Renew && v.lease.session == s {
		v.lease.renewing = false
	}
	if refusal.locksInDoubt() {
		s.orphanVerdict(*v, refusal.Err) // keeps the verdict for later, if the broker may give its lock back
	} else {
		s.r.loseVerdict(v, refusal.Err)
	}
}

// partitionFailed pauses fetching. The session gives up the partition's locks if they are in doubt.
func (s *Session) partitionFailed(e *PartError) {
	s.pausedUntilTick = true
	if e.locksInDoubt() {
		s.orphanUnsent(func(part share.Part, _ share.Lock) bool { return part == e.Part }, e.Err)
	}
}

func (s *Session) applyFetch(req *Request, resp *Response) (fatal *PartError) {
	// A lock is timed from sentAt, so that the client never overestimates how long it lasts. If the fetch has waited
	// 5 s at the broker for a message, the lock began at least 5 s after that.
	req.sentAt += min(resp.Waited, s.r.now-req.sentAt)

	// 1. Record what the response tells about the broker. A fetch takes either retries or new messages, so even one
	// that is not full may have left the other kind behind.
	backlogUntilBefore := s.backlogUntil
	retries := resp.retries()
	leftRetries := len(resp.Leases) > 0 && resp.Notice.Retries
	s.backlogUntil = 0
	if resp.locked() >= req.Records || s.mayHaveHitLimit(req, resp) || retries > 0 || leftRetries {
		s.expectBacklog()
	}
	s.adjustResponseLimit(resp.Bytes, s.r.now-req.sentAt)
	s.balanceAfterFetch(req, retries > 0, len(resp.Leases) > retries)

	// 2. Complete the verdicts that the fetch carried, and handle the errors of partitions.
	fatal = s.finishVerdicts(req, resp)
	for i := range resp.FetchErrs {
		s.partitionFailed(&resp.FetchErrs[i])
	}
	if resp.locked() == 0 && fatal == nil {
		s.applyEmptyFetch(req, resp, backlogUntilBefore)
	}

	// 3. Make the new leases ready for the handlers.
	s.verdicts = append(s.verdicts, resp.Skipped...)
	if len(resp.Leases) > 0 {
		s.acceptDelay = int64(resp.Notice.AcceptDelay) * millisecond
	}
	kept := resp.Leases[:len(resp.Leases)-resp.Overflow]
	s.member.ready = slices.Grow(s.member.ready, len(kept))
	for _, l := range kept {
		s.addLease(l, req.sentAt) // not now: the response may have waited for verdicts to be saved
	}
	for range min(len(kept), s.r.cfg.Handlers) {
		s.r.emit(Event{Kind: EventWakeHandler})
	}
	s.releaseOverflow(resp.Leases[len(kept):])
	if req.lastTry {
		s.applyLastTry(resp, kept)
	}

	// 4. Decide when to fetch again.
	s.paceAfterFetch(req, len(kept), backlogUntilBefore != 0)
	return fatal
}

// addLease makes a fetched message ready for the handlers.
func (s *Session) addLease(l *Lease, lockedAt int64) {
	s.loseEarlierLock(l.Key)
	l.member = s.member
	l.session = s
	l.lockedAt = lockedAt
	l.lockDuration = s.lockDuration
	l.acceptDelay = int32(s.acceptDelay)
	l.fetchedAtTick = s.r.tickCount
	l.count(1)

	s.leases[l.Key] = l
	s.member.ready = append(s.member.ready, l)
}

// loseEarlierLock ends the lease or the orphan of a message that the broker has locked anew.
func (s *Session) loseEarlierLock(key Key) {
	if old := s.leases[key]; old != nil {
		old.lose()
	}
	s.member.loseOrphan(key)
}

// releaseOverflow gives back the messages for which the client has no memory, and pauses fetching.
func (s *Session) releaseOverflow(leases []*Lease) {
	for _, l := range leases {
		s.loseEarlierLock(l.Key)
		s.queueVerdict(Verdict{Key: l.Key, LastOffset: l.Offset, Outcome: release(share.Remark{Untouched: true, Surplus: true})})
		s.pausedUntilTick = true
		s.expectBacklog() // lower priorities must not overtake
	}
}
