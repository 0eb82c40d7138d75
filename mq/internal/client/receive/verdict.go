package receive

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Outcome is what becomes of a delivery.
type Outcome struct {
	share.Remark
	Kind int8 // share.Accept, Release, Reject, Renew, or Gap for an offset without a record
	// Awaited says that a caller waits for the broker's response, so the verdict is sent at once.
	Awaited bool
	// Urgent says that other messages may wait for the verdict, so it is not held back to share a sync.
	Urgent bool
	// Failed says that the delivery has failed and counts, which the caller logs when the broker has confirmed it.
	Failed bool
	// Last says that the message is given up. With Accept, the caller has written the dead letter itself.
	Last bool
}

func release(remark share.Remark) Outcome { return Outcome{Kind: share.Release, Remark: remark} }

// Verdict is a pending acknowledgement of the offsets from Offset to LastOffset.
type Verdict struct {
	Key
	LastOffset int64
	Outcome

	lock    share.Lock
	mayWait bool   // an accept that may be held back, to share a request with later ones
	lease   *Lease // of the first offset; set for a renewal, and if the Outcome is Awaited or Failed
}

func isAwaited(v Verdict) bool { return v.Awaited }

func isUrgent(v Verdict) bool  { return v.Awaited || v.Urgent }
func isFailure(v Verdict) bool { return v.Failed }
func isRenewal(v Verdict) bool { return v.Kind == share.Renew }

// verdict addresses an outcome to the lease's message.
func (l *Lease) verdict(o Outcome) Verdict {
	v := Verdict{Key: l.Key, LastOffset: l.Offset, Outcome: o, lock: l.Lock}
	v.Cancelled = v.Cancelled || (l.cancelled && o.Kind == share.Accept)
	if o.Awaited || o.Failed || o.Kind == share.Renew {
		v.lease = l
	}
	return v
}

// canMerge reports whether next can be merged into v: both accept adjacent offsets, and next needs no event.
func (v *Verdict) canMerge(next *Verdict) bool {
	bothAccept := v.Kind == share.Accept && next.Kind == share.Accept && v.Cancelled == next.Cancelled
	adjacent := v.LastOffset+1 == next.Offset && v.Part == next.Part
	alike := bothAccept && v.lock == next.lock && v.mayWait == next.mayWait && v.Urgent == next.Urgent
	return alike && adjacent && next.lease == nil
}

func (s *Session) queueVerdict(v Verdict) {
	if n := len(s.verdicts); n > 0 && s.verdicts[n-1].canMerge(&v) {
		s.verdicts[n-1].LastOffset = v.LastOffset
		return
	}
	s.verdicts = append(s.verdicts, v)
}

// hasUnconfirmed reports whether a verdict matches that is queued or in flight.
func (s *Session) hasUnconfirmed(matches func(Verdict) bool) bool {
	carries := func(req *Request) bool { return req != nil && slices.ContainsFunc(req.Verdicts, matches) }
	return slices.ContainsFunc(s.verdicts, matches) || carries(s.pendingFetch) || carries(s.pendingAck)
}

// loseVerdict gives up a verdict that no broker has confirmed. cause may be nil.
func (r *Receiver) loseVerdict(v *Verdict, cause error) {
	if v.Kind != share.Renew {
		r.emit(Event{Kind: EventUnconfirmed, Lease: v.lease, Outcome: v.Outcome, Err: cause})
	}
}

// Settlement is the result of Settle.
type Settlement uint8

const (
	// Taken says that the outcome is on its way to the broker.
	Taken Settlement = iota
	// Repeated says that the message has its outcome already.
	Repeated
	// TooLate says that the lock is gone.
	TooLate
)

// Settle ends a delivery with the program's outcome.
func (r *Receiver) Settle(now int64, l *Lease, o Outcome) Settlement {
	r.advance(now)
	if l.state == lost {
		return TooLate
	}
	if !l.HandedOut() || l.reserved {
		return Repeated
	}

	if l.mustBackOff(&o) {
		l.backOff(o)
	} else {
		l.settle(o)
	}
	if l.session != nil {
		l.session.wakeForVerdict(&o)
	}
	return Taken
}

// Expire gives up a message that Next has just returned, because its time to live is over. No handler sees it.
func (r *Receiver) Expire(l *Lease, logged bool) {
	r.handedOutTotal--
	l.settle(Outcome{Kind: share.Reject, Reason: share.Expired.Message(), Failed: logged})
	l.session.wake()
}

// Withhold notes that the caller has settled a message from Next itself, so that it uses up nothing of Grant.
func (r *Receiver) Withhold() {
	r.handedOutTotal--
	r.wakeSessions()
}

// mustBackOff reports whether the client has to wait out a retry's delay, since Apache Kafka cannot delay a redelivery.
func (l *Lease) mustBackOff(o *Outcome) bool {
	return o.Kind == share.Release && o.Wait != 0 && !o.Last && !l.member.r.cfg.OnVivarium
}

// releaseAll queues a release for each lease that a closing session still holds.
func (s *Session) releaseAll() {
	ending := s.r.ending
	for _, l := range s.sortedLeases(func(*Lease) bool { return true }) {
		var remark share.Remark
		switch l.state {
		case fetched:
			remark = share.Remark{Untouched: true, Surplus: true}
		case backingOff:
			remark.Untouched = l.backoff.untouched
		default:
			remark.Untouched = ending.CutShort
			if ending.StillRunning && s.r.cfg.DurableLocks { // no other receiver may start it within the lock's time
				remark.Wait = millisUp(l.lockDuration)
			}
		}
		l.settle(release(remark))
		l.Abandon()
	}
}
