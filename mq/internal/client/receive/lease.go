package receive

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A broker locks each message that it delivers, and redelivers the message when the lock expires. A lease tracks one
// such lock, so that a handler learns of its end before that. doc.go draws the states.

type leaseState uint8

const (
	fetched    leaseState = iota // it waits for a handler
	running                      // a handler has it
	yielded                      // the body of the loop over Messages has returned, without settling it
	backingOff                   // it keeps the lock during a retry's wait, because the broker would redeliver at once
	settled                      // its verdict is queued or sent
	lost                         // its lock is gone
)

// Key names a message. In this order its fields have no padding between them, so a map hashes them in one step.
type Key struct {
	Offset int64
	share.Part
}

func (k Key) compare(other Key) int {
	return cmp.Or(k.Part.Compare(other.Part), cmp.Compare(k.Offset, other.Offset))
}

// Delivery is what a broker says of a message that it has locked.
type Delivery struct {
	Key
	Lock    share.Lock // identifies the delivery to a leader that has lost the lock
	Crashes share.Crashes
	Retry   bool // the message was released before, and comes again after a wait
	// Redelivered says that the record has had an earlier delivery. Only CountHeld needs it.
	Redelivered bool
}

// Lease is a message whose lock the receiver holds. The caller sets its Delivery and Handle, and passes it to
// Session.Apply.
type Lease struct {
	Delivery
	Handle Handle

	member  *member
	session *Session // nil for an orphan
	state   leaseState

	lockedAt, lockDuration int64 // roughly when the broker granted or renewed the lock, and for how long
	renewing               bool  // a renewal is queued or in flight
	cancelled              bool  // the broker finishes the message whatever its verdict
	reserved               bool  // see Reserve
	sends                  int32 // the handler's running calls of Send

	acceptDelay   int32    // as the broker has granted it with the message; see batching.go
	fetchedAtTick int      // fetched: Receiver.tickCount at its arrival
	handedOutAt   int64    // from running on
	backoff       *backoff // backingOff
}

// backoff is a release that waits in the client.
type backoff struct {
	until     int64
	untouched bool
}

const (
	// fetchedWaitMax bounds how long a fetched message waits for a handler.
	fetchedWaitMax = 20 * second
	// reclaimRenewPeriod is how often a lock is renewed that can be reclaimed. A receiver whose handlers are all busy
	// learns of a new leader that way, well within share.ReclaimWait.
	reclaimRenewPeriod = 2 * second
)

// HandedOut reports whether the program has the message, and may settle it.
func (l *Lease) HandedOut() bool { return l.state == running || l.state == yielded }

// HandedOutAt returns when the program got the message.
func (l *Lease) HandedOutAt() int64 { return l.handedOutAt }

// Reserve says that a verdict on the handed-out message is being prepared. Until Unreserve, the lock is renewed, and
// Settle refuses other verdicts. Reserve returns false if Settle would refuse a verdict now.
func (l *Lease) Reserve() bool {
	if l.reserved || !l.HandedOut() {
		return false
	}
	l.reserved = true
	return true
}

// Unreserve precedes the call of Settle with the prepared verdict.
func (l *Lease) Unreserve() { l.reserved = false }

// Reserved reports whether a verdict is being prepared.
func (l *Lease) Reserved() bool { return l.reserved }

// Cancelled reports whether somebody has cancelled the message.
func (l *Lease) Cancelled() bool { return l.cancelled }

// LockDuration returns for how long the broker has last granted the lock.
func (l *Lease) LockDuration() int64 { return l.lockDuration }

func (l *Lease) ended() bool { return l.state >= settled }

// handOut is the transition from fetched to running.
func (l *Lease) handOut() {
	r := l.member.r
	l.enter(running)
	l.handedOutAt = r.now
	l.member.balance.Running(r.handedOut)
	r.handedOutTotal++
}

// EndBody is the transition from running to yielded. Any goroutine may still settle the message.
func (l *Lease) EndBody() {
	if l.state == running {
		l.enter(yielded)
	}
}

// backOff is the transition from running or yielded to backingOff.
func (l *Lease) backOff(o Outcome) {
	r := l.member.r
	l.enter(backingOff)
	const waitMax = 1 << 50 // in milliseconds; it prevents an overflow
	l.backoff = &backoff{r.now + min(o.Wait, waitMax)*millisecond, o.Untouched}
	r.emit(Event{Kind: EventSettled, Lease: l})
	r.emit(Event{Kind: EventConfirmed, Lease: l, Outcome: o})
}

// settle is the transition to settled. An orphan's verdict waits until a leader has granted the lock again.
func (l *Lease) settle(o Outcome) {
	v := l.verdict(o)
	// A suspect's accept goes at once, before another crash.
	v.mayWait = o.Kind == share.Accept && !isUrgent(v) && l.acceptDelay > 0 && l.Crashes == 0
	if l.session == nil {
		l.member.orphans[l.Key].setVerdict(v)
	} else {
		l.session.queueVerdict(v)
	}
	l.enter(settled)
	l.member.r.emit(Event{Kind: EventSettled, Lease: l})
}

// lose is the transition to lost.
func (l *Lease) lose() {
	r := l.member.r
	if !l.keptAlive() && !l.cancelled {
		r.emit(Event{Kind: EventLeftUnsettled, Lease: l})
	}
	l.enter(lost)
	r.emit(Event{Kind: EventLost, Lease: l})
}

// Abandon is the transition from settled to lost, for a message that was settled in its handler's place. The handler's
// own verdict then comes TooLate.
func (l *Lease) Abandon() {
	if l.state == settled {
		l.state = lost
	}
}

// enter changes the state, and all that follows from it.
func (l *Lease) enter(state leaseState) {
	r := l.member.r
	wasHandedOut := l.HandedOut()
	wasAtLimit := wasHandedOut && r.atUnsettledLimit()
	l.count(-1)
	l.state = state
	l.count(1)

	if wasHandedOut && !l.HandedOut() {
		l.member.balance.Charge(l.Retry, l.handedOutAt, r.now)
		if wasAtLimit {
			r.emit(Event{Kind: EventWakeHandler})
		}
	}
	if l.ended() {
		r.endLastTry(l)
		if l.session != nil {
			l.session.removeLease(l)
		}
	}
}

// count adds n to the counters of the lease's state.
func (l *Lease) count(n int) {
	switch l.state {
	case fetched:
		l.session.awaitingHandler += n
		l.member.awaitingHandler += n
		if l.Retry {
			l.session.supply.fetchedRetries += n
		}
	case running, yielded:
		l.member.r.handedOut += n
	case backingOff:
		l.session.backingOff += n
	}
}

// keptAlive reports whether the lock is renewed. That of a yielded lease runs out, unless Config.Credit lets the
// program settle it later. A cancelled message is the exception: its context has ended, so it need never be settled.
func (l *Lease) keptAlive() bool {
	return l.state != yielded || l.reserved || (l.member.r.cfg.Credit > 0 && !l.cancelled)
}

func (l *Lease) lockAge() int64 { return l.member.r.now - l.lockedAt }

// aboutToExpire reports whether the lock is about to expire. The margin lets the handler know before any redelivery.
func (l *Lease) aboutToExpire() bool {
	margin := l.lockDuration/20 + TickPeriod
	return l.lockAge() > l.lockDuration-margin
}

// lockMillisLeft returns for how long the lock still lasts, rounded up.
func (l *Lease) lockMillisLeft() int64 { return millisUp(max(l.lockDuration-l.lockAge(), 0)) }

func millisUp(micros int64) int64 { return (micros + millisecond - 1) / millisecond }

// chore is what the passing of time demands of a lease.
type chore uint8

const (
	nothingDue chore = iota
	expiryDue
	backoffOver
	waitedTooLong // for a handler
	renewalDue
)

func (l *Lease) due() chore {
	r := l.member.r
	switch {
	case l.aboutToExpire():
		return expiryDue
	case l.state == backingOff && r.now >= l.backoff.until:
		return backoffOver
	case l.state == fetched && r.cfg.OnVivarium && l.lockAge() >= min(l.lockDuration/3, fetchedWaitMax):
		// Stuck handlers must not keep the message from other receivers forever. It is not given back to Apache Kafka,
		// which would count that as a delivery.
		return waitedTooLong
	case !l.renewing && l.keptAlive() && l.lockAge() >= l.renewPeriod():
		return renewalDue
	}
	return nothingDue
}

// tick expires, releases or renews a session's lock when that is due.
func (l *Lease) tick() {
	switch l.due() {
	case expiryDue:
		l.expire()
	case backoffOver:
		l.settle(release(share.Remark{Untouched: l.backoff.untouched}))
	case waitedTooLong:
		l.member.r.handlersStalled = true
		l.giveBack()
	case renewalDue:
		l.renew(share.Remark{})
	}
}

// ReasonUnsettled is the error of a yielded message whose lock has run out.
const ReasonUnsettled = "Settle was not called in time"

// expire ends a lease whose lock is about to expire. If the program has failed to settle the message, it also reports a
// failure: the broker would take the expiry for a crash, and not count the delivery.
func (l *Lease) expire() {
	reportsFailure := !l.keptAlive() && l.member.r.cfg.OnVivarium && l.lockMillisLeft() > 0
	l.lose()
	if reportsFailure {
		// With this Wait, the message comes again when its lock would have expired.
		failure := release(share.Remark{Wait: l.lockMillisLeft(), Reason: ReasonUnsettled})
		failure.Failed = true
		l.session.queueVerdict(l.verdict(failure))
	}
}

// giveBack releases a message that no handler has, for redelivery at once. That uses up no delivery.
func (l *Lease) giveBack() {
	l.settle(release(share.Remark{Untouched: true, Surplus: l.state == fetched}))
}

// GiveBackOthers releases the chosen ones of the member's messages that wait for a handler.
func (l *Lease) GiveBackOthers(chosen func(*Lease) bool) {
	for _, other := range slices.Clone(l.member.ready) {
		if other.state == fetched && chosen(other) {
			other.giveBack()
		}
	}
}

// renew queues a renewal, which travels as a kind of verdict. No other renewal may be under way.
func (l *Lease) renew(remark share.Remark) {
	l.renewing = true
	l.session.queueVerdict(l.verdict(Outcome{Kind: share.Renew, Remark: remark}))
}

// renewPeriod returns after how long the lock is renewed. A running job renews often, to learn of a new leader in time
// to reclaim its lock. A durable lock needs no such haste, since the new leader reserves it until it expires.
func (l *Lease) renewPeriod() int64 {
	period := l.lockDuration / 3
	if l.HandedOut() && l.Lock.Reclaimable() && !l.member.r.cfg.DurableLocks {
		return min(period, reclaimRenewPeriod)
	}
	return period
}

// cancel acts on the cancellation of a session's message. If no handler has the message, it releases the lock, and the
// broker finishes the message. Otherwise the lock stays while the handler runs, and a renewal confirms the
// cancellation, so that the broker stops listing the message.
func (l *Lease) cancel() {
	l.cancelled = true
	if !l.HandedOut() {
		l.giveBack()
		return
	}
	l.member.r.emit(Event{Kind: EventCancelled, Lease: l})
	l.confirmCancellation()
}

// confirmCancellation tells the broker, and so the canceller, that the handler can send no more. It waits for the
// handler's running sends, so that the canceller's next search finds a successor.
func (l *Lease) confirmCancellation() {
	if l.sends == 0 && !l.renewing { // a renewal's response lists the message again, which leads back here
		l.renew(share.Remark{Cancelled: true})
	}
}

// BeginSend notes that the message's handler is sending a message. The caller must call EndSend.
func (l *Lease) BeginSend() { l.sends++ }

// EndSend notes the outcome of such a send.
func (l *Lease) EndSend() {
	l.sends--
	if l.cancelled && l.HandedOut() && l.session != nil {
		l.confirmCancellation()
	}
}
