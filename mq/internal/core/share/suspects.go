package share

import "slices"

// A message that crashes its process must be given up, but not the messages that ran beside it. After a crash nobody
// knows which one was the cause, and mostly none was. So each record counts the crashes, of its receiver or its leader,
// during which it may have been in flight. A record with a count is a "suspect". A handler's return resets the count.
//
//	crashes  the next delivery                        if a crash cuts that delivery short
//	0        needs no write                           it does not count as a delivery
//	1        is saved first, and runs beside others   likewise
//	more     is saved first, and runs alone           it counts, unless another handler ran after all
//
// To run a suspect alone, a receiver takes these steps:
//
//  1. Its fetch in the mode StopAtSuspect stops at the suspect, and reports it.
//  2. It lets its handlers finish.
//  3. It fetches the suspect in the mode Alone.
//  4. It reports that the suspect is Unaccompanied, and starts it when that is saved.
//  5. If other work can wait no longer, it reports that the suspect is Accompanied, and starts that work afterwards.
//
// suspect_window.go explains how a new leader learns which records were in flight.

const (
	// CrashesToIsolate is the crash count from which a record runs alone.
	CrashesToIsolate = 2
	// crashCountMax is where crash counts stop.
	crashCountMax = 15
	// NoCrashLimit is a Fetch.CrashesMax that no record reaches.
	NoCrashLimit = crashCountMax + 1
)

// Crashes packs a record's two crash counts: InCompany in the low four bits, and Alone in the high four. Either kind of
// crash raises the value, so the whole can be compared with CrashesToIsolate.
type Crashes uint8

// crashAlone is what a crash adds to the Crashes of a record that ran alone.
const crashAlone Crashes = crashCountMax + 1

// InCompany counts the crashes that another record may have caused.
func (c Crashes) InCompany() uint8 { return uint8(c % crashAlone) }

// Alone counts the crashes while the record ran alone.
func (c Crashes) Alone() uint8 { return uint8(c / crashAlone) }

// next returns the counts after another crash.
func (c Crashes) next(alone bool) Crashes {
	if alone && c.Alone() < crashCountMax {
		return c + crashAlone
	}
	if !alone && c.InCompany() < crashCountMax {
		return c + 1
	}
	return c
}

// Company is a member's report on whether other handlers run beside a record that it has fetched in the mode Alone. 0
// is no report. The numbers are part of the protocol.
type Company uint8

// A record counts as Accompanied when it is delivered, and when its lock is reclaimed.
const (
	Accompanied Company = iota + 1
	Unaccompanied
)

// noteCompany applies a report on a locked entry, and returns the change that saves it, or 0.
func (p *Partition) noteCompany(e *entry, company Company) (change int64) {
	if company == 0 || e.mode != Alone {
		return 0
	}
	e.alone = company == Unaccompanied
	return p.saveEntry(e)
}

// Mode says how a fetch treats the suspects that must run alone. The numbers are part of the protocol.
type Mode uint8

const (
	// Plain is the mode of clients that do not know of suspects. As in Kafka, they get suspects like any record, and a
	// delivery that ends with the connection counts.
	Plain Mode = iota
	// StopAtSuspect stops at a suspect and reports it.
	StopAtSuspect
	// SkipSuspects skips suspects. A receiver uses it while it knows of suspects but cannot run them yet.
	SkipSuspects
	// Alone takes one suspect, and nothing else.
	Alone
	// Relaying is for gateways, which only forward records. It is like Plain, but the member is told which records are
	// suspects, and any change of leader makes suspects of the records that the member holds.
	Relaying
)

// isolates reports whether the member runs suspects alone.
func (m Mode) isolates() bool { return m != Plain && m != Relaying }

// ReasonCrashed is the LetterReason of a suspect that has used up its deliveries, or has reached Fetch.CrashesMax.
const ReasonCrashed = "the receiver ended or lost its lock while the message ran alone"

func (e *entry) suspect() bool   { return e.crashes > 0 }
func (e *entry) runsAlone() bool { return e.crashes >= CrashesToIsolate }

// crashedTooOften reports whether a fetch gives a record up instead of running it again. The limit applies only to a
// queue with dead letters, because any other would lose the record.
func (p *Partition) crashedTooOften(f *Fetch, e *entry) bool {
	limited := f.CrashesMax > 0 && p.settings.DeadLetters != ""
	return limited && e.crashes.Alone() >= f.CrashesMax
}

// modeSkips reports whether a fetch leaves a free entry to others because of its mode.
func (f *Fetch) modeSkips(e *entry) bool {
	if e.runsAlone() {
		return f.Mode == SkipSuspects
	}
	return f.Mode == Alone
}

// Retire stops handing out records, because the broker is stopping or no longer leads. No record has caused that, so
// the locked ones are saved again without the blame for a crash. Retire returns the number of that change, or 0.
func (p *Partition) Retire() (change int64) {
	p.window.retired = true
	change = p.CloseWindow() // the next leader then suspects no record that is not locked
	for i := range p.entries {
		if e := &p.entries[i]; e.phase == locked && e.mode != Plain {
			change = p.saveEntry(e)
		}
	}
	return change
}

// blames reports whether a locked entry would be charged with a crash if its delivery ended now without a verdict.
func (p *Partition) blames(e *entry) bool { return e.mode.isolates() && !p.window.retired }

// crashesIfInterrupted returns the crash count of a locked entry after its delivery has ended without a verdict.
func (p *Partition) crashesIfInterrupted(e *entry) Crashes {
	if !p.blames(e) {
		return e.crashes
	}
	return e.crashes.next(e.alone)
}

// deliveriesIfInterrupted returns the delivery count of a locked entry after its delivery has ended without a verdict.
func (p *Partition) deliveriesIfInterrupted(e *entry) int16 {
	counted := min(e.deliveries, countMax-1) + 1
	crashedAlone := e.alone && p.blames(e)
	if crashedAlone || !e.mode.isolates() {
		return counted
	}
	if p.settings.DurableLocks { // it counts, but a record is not given up for what may be another's crash
		return max(e.deliveries, min(counted, p.settings.DeliveriesMax-1))
	}
	return e.deliveries
}

// endWithoutVerdict ends a delivery whose receiver has vanished, or whose lock has run out.
func (p *Partition) endWithoutVerdict(e *entry) {
	p.stats.noteFailure(e.offset, "the receiver ended or lost its lock")
	e.deliveries = p.deliveriesIfInterrupted(e)
	e.crashes = p.crashesIfInterrupted(e)
	p.lockCount--
	p.setFate(e, Open, noDue)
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
		return e.phase == locked && matches(HeldLock{Age: now - e.since, Reclaimable: e.claimant != 0, Relayed: e.mode == Relaying})
	})
}
