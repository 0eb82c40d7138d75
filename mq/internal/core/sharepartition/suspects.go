package sharepartition

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A record that keeps ending its process must be given up, but not the records that ran beside it, nor those of a
// process that dies for reasons of its own. The evidence is that the process lives while the record does not run, and
// dies when it does. So a suspect waits before it runs again, and no other record waits for it:
//
//	crashes   for a job queue, it waits     for any other queue, it waits
//	1         not at all                    not at all
//	2         5 s                           5 s, for a last try
//	3         30 s                          likewise, until its deliveries are used up
//	4         2 minutes
//	5         10 minutes, for a last try
//	6         30 minutes, for a last try
//	7         it is given up
//
// A wait counts from the crash, so that a suspect does not end one old worker after another. It also counts from the
// start of the member's client, so that a process in a crash loop never gets the suspect.
//
// A client runs one last try at a time, beside all its other work. Otherwise a long record would be given up together
// with the one that keeps ending their process. A fetch in the mode StopAtSuspect reports a last try, and one in the
// mode Alone takes it.
//
// RetryNow clears the count of a waiting suspect, since an administrator has vouched for the record.
//
// suspect_window.go explains how a new leader learns which records were in flight.

// crashWaits has a job queue's wait for each count of crashes. The last one also serves higher counts.
var crashWaits = [...]int64{2: share.CrashWaitMin, 3: 30 * second, 4: 2 * minute, 5: 10 * minute, 6: 30 * minute}

const (
	second = 1000
	minute = 60 * second

	// jobCrashesToLastTry is the count from which a job queue's delivery is a last try.
	jobCrashesToLastTry = 5
	// jobCrashesMax is the crash at which a job queue with dead letters gives a record up.
	jobCrashesMax = len(crashWaits)
)

// ReasonCrashed is the LetterReason of a suspect that has crashed too often, or has used up its deliveries.
const ReasonCrashed = "the receiver kept ending or losing its lock while the message ran"

// suspectRule is what a Partition has learned from the last fetch that counts crashes.
type suspectRule struct {
	jobQueue      bool
	clientStarted int64
	// skipped is set when a fetch has left a suspect free, until no entry is free. Another fetch may take that suspect.
	skipped bool
}

// Held describes the suspects that a fetch is the first to find waiting.
type Held struct {
	Records int
	First   int64  // the lowest offset
	Reason  string // of that record
}

func (e *entry) suspect() bool { return e.crashes > 0 }

// noteWorker lets the member of a fetch decide which rule applies.
func (p *Partition) noteWorker(f *Fetch) {
	if f.Mode.CountsCrashes() {
		p.suspects.jobQueue = f.JobQueue
		p.suspects.clientStarted = f.Now - f.Uptime
	}
}

// hasJobRule reports whether the rule of job queues applies to an entry. Members may differ, as during a deploy. A
// delivery goes by the rule of its own member.
func (p *Partition) hasJobRule(e *entry) bool {
	if e.phase == locked {
		return e.jobRule
	}
	return p.suspects.jobQueue
}

// isLastTry reports whether an entry's present or next delivery is a last try.
func (p *Partition) isLastTry(e *entry) bool {
	if p.hasJobRule(e) {
		return e.crashes.Count() >= jobCrashesToLastTry
	}
	return e.crashes.Count() >= share.CrashesToWait
}

// limitsCrashes reports whether jobCrashesMax applies. A queue without dead letters would lose the record.
func (p *Partition) limitsCrashes(e *entry) bool {
	return p.hasJobRule(e) && p.settings.DeadLetters != ""
}

// crashedTooOften reports whether a record is to be given up instead of running again.
func (p *Partition) crashedTooOften(e *entry) bool {
	return e.crashes >= share.CrashesFatal && p.limitsCrashes(e)
}

// waitsForCrashes reports whether a suspect is free, but goes only to a member for which its wait is over.
func (p *Partition) waitsForCrashes(e *entry) bool {
	return e.phase == free && e.crashes.Count() >= share.CrashesToWait && !p.crashedTooOften(e)
}

// crashWait returns a suspect's wait. It is up to a quarter longer than the table says, depending on the offset. So the
// records of one crash come back apart, and the quick ones are done before the next.
func (p *Partition) crashWait(e *entry) int64 {
	wait := int64(share.CrashWaitMin)
	if p.suspects.jobQueue {
		wait = crashWaits[min(e.crashes.Count(), len(crashWaits)-1)]
	}
	const steps, stride = 64, 25 // neighbours land far apart
	return wait + wait/4*(e.offset%steps*stride%steps)/steps
}

// dateInheritedCrash lets a suspect's wait begin if the last leader has not lived to store that.
func (p *Partition) dateInheritedCrash(now int64, e *entry) {
	if e.crashes.Count() >= share.CrashesToWait && e.due == noDue && e.fate == share.Open {
		e.due = now
		p.saveEntry(e)
	}
}

// crashWaitEnd returns when a suspect's wait is over. In a free suspect, due is when its last lock or reservation has
// ended, or noDue if a member has given it back.
func (p *Partition) crashWaitEnd(e *entry) int64 {
	return max(p.dueOf(e), p.suspects.clientStarted) + p.crashWait(e)
}

// crashWaitReason tells users what a suspect waits for.
func (p *Partition) crashWaitReason(now int64, e *entry) string {
	const turn = "waits for its turn, because a client runs one final attempt at a time"
	crashes := fmt.Sprintf("it was in flight during %d crashes", e.crashes.Count())
	wait := fmt.Sprintf("waits until a receiver has run for %d s since the last crash", p.crashWait(e)/second)
	switch {
	case !p.isLastTry(e):
		return crashes + ", and " + wait
	case p.crashWaitEnd(e) > now:
		return crashes + ", and " + wait + "; then it " + turn
	}
	return crashes + ", and " + turn
}

// skipsForCrashes reports whether a fetch leaves a free entry to a later fetch, because of the entry's crashes or the
// fetch's mode.
func (p *Partition) skipsForCrashes(f *Fetch, e *entry) bool {
	if e.crashes.Count() < share.CrashesToWait || !f.Mode.CountsCrashes() {
		return f.Mode == share.Alone
	}
	if p.crashedTooOften(e) { // the fetch gives it up
		return false
	}

	p.suspects.skipped = true
	if end := p.crashWaitEnd(e); p.waitsForCrashes(e) && end > f.Now {
		p.wakeForWait(end)
		p.reportWait(f, e)
		return true
	}
	if p.isLastTry(e) {
		return f.Mode == share.SkipSuspects
	}
	return f.Mode == share.Alone
}

// reportWait adds a waiting suspect to f.Held, once for each wait.
func (p *Partition) reportWait(f *Fetch, e *entry) {
	if e.waitReported {
		return
	}
	e.waitReported = true
	if f.Held.Records == 0 {
		f.Held = Held{First: e.offset, Reason: p.crashWaitReason(f.Now, e)}
	}
	f.Held.Records++
}

// Retire stops handing out records, because the broker is stopping or no longer leads. No record has caused that, so
// the locked ones are saved again without the blame for a crash. Retire returns the number of that change, or 0.
func (p *Partition) Retire() (change int64) {
	p.window.retired = true
	change = p.CloseWindow() // the next leader then suspects no record that is not locked
	change = max(change, p.SaveAccepts())
	for i := range p.entries {
		if e := &p.entries[i]; e.phase == locked && e.mode != share.Plain {
			change = p.saveEntry(e)
		}
	}
	return change
}

// blames reports whether a locked entry would be charged with a crash if its delivery ended now without a verdict.
func (p *Partition) blames(e *entry) bool { return e.mode.CountsCrashes() && !p.window.retired }

// nextCrashIsFatal reports whether a locked entry would reach jobCrashesMax.
func (p *Partition) nextCrashIsFatal(e *entry) bool {
	return p.limitsCrashes(e) && e.crashes.Count() >= jobCrashesMax-1
}

// crashesIfInterrupted returns the crash count of a locked entry after its delivery has ended without a verdict.
func (p *Partition) crashesIfInterrupted(e *entry) share.Crashes {
	switch {
	case !p.blames(e):
		return e.crashes
	case p.nextCrashIsFatal(e):
		return e.crashes | share.CrashesFatal
	case e.crashes.Lower() == share.CrashCountMax:
		return e.crashes
	}
	return e.crashes + 1
}

// deliveriesIfInterrupted returns the delivery count of a locked entry after its delivery has ended without a verdict.
// A last try counts. Where jobCrashesMax applies, only the very last one does, so that a low DeliveriesMax does not cut
// the waits short.
func (p *Partition) deliveriesIfInterrupted(e *entry) int16 {
	counted := min(e.deliveries, countMax-1) + 1
	tryCounts := p.nextCrashIsFatal(e) || (p.isLastTry(e) && !p.limitsCrashes(e))
	if (tryCounts && p.blames(e)) || !e.mode.CountsCrashes() {
		return counted
	}
	if p.settings.DurableLocks { // it counts, but a record is not given up for what may be another's crash
		return max(e.deliveries, min(counted, p.settings.DeliveriesMax-1))
	}
	return e.deliveries
}

// reasonVanished is the last error of a record whose delivery has ended without a verdict.
const reasonVanished = "the receiver ended or lost its lock"

// interrupt takes the lock from an entry whose delivery has ended without a verdict, and counts that.
func (p *Partition) interrupt(e *entry) {
	e.deliveries = p.deliveriesIfInterrupted(e)
	e.crashes = p.crashesIfInterrupted(e)
	e.mayHaveReply = true
	p.lockCount--
}

// endWithoutVerdict ends a delivery whose receiver has vanished, or whose lock has run out.
func (p *Partition) endWithoutVerdict(now int64, e *entry) {
	p.stats.noteFailure(e.offset, reasonVanished)
	p.interrupt(e)
	due := int64(noDue)
	if e.mode.CountsCrashes() && e.crashes.Count() >= share.CrashesToWait {
		due = now // see crashWaitEnd
	}
	p.setFate(e, share.Open, due)
}

// HeldLock describes a lock to a broker that is about to stop.
type HeldLock struct {
	Age         int64
	Reclaimable bool // its member can keep the lock under the next leader
	// Relayed is set for a Relaying member, whose peer may hold a message for as long as it likes.
	Relayed bool
}

// HasLock reports whether any lock matches.
func (p *Partition) HasLock(now int64, matches func(HeldLock) bool) bool {
	return p.lockCount > 0 && slices.ContainsFunc(p.entries, func(e entry) bool {
		return e.phase == locked && matches(HeldLock{Age: now - e.since, Reclaimable: e.claimant != 0, Relayed: e.mode == share.Relaying})
	})
}
