package share

// A message that crashes its process must use up its own deliveries, but not those of the messages that ran beside it.
// After a crash nobody knows which one was the cause. So:
//
//  1. Every record that may have been in flight when its receiver or its leader crashed becomes a "suspect". The
//     interrupted delivery does not count.
//  2. A fetch in the mode StopAtSuspect stops at a suspect and reports it. The receiver lets its handlers finish.
//  3. The receiver fetches one suspect in the mode Alone. This delivery is counted and saved before it begins.
//  4. If the handler returns, the record is no longer a suspect. Another crash counts against this record only.
//
// suspect_window.go explains how a new leader learns which records were in flight.

// Mode says how a fetch treats suspects. The numbers are part of the protocol.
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

// ModeTag is a tagged field of ShareFetch that holds one byte: the Mode of this fetch and of the session's later ones.
const ModeTag = 10_050

// SuspectTag is a tagged field of a ShareFetch response's acquired records. It holds the byte 1 if they are suspects.
const SuspectTag = 10_051

// ReasonCrashed is the LetterReason of a suspect that has used up its deliveries.
const ReasonCrashed = "the receiver ended or lost its lock while the message ran alone"

// modeSkips reports whether a fetch leaves a free entry to others because of its mode.
func (f *Fetch) modeSkips(e *entry) bool {
	if e.suspect {
		return f.Mode == SkipSuspects
	}
	return f.Mode == Alone
}

// Retire stops handing out records, because the broker is stopping or no longer leads. No record has caused that, so
// the locked ones are saved again without the blame for a crash. Retire returns the number of that change, or 0.
func (p *Partition) Retire() (change int64) {
	p.window.retired, change = true, p.CloseWindow()
	for i := range p.entries {
		if e := &p.entries[i]; e.phase == locked && e.mode != Plain {
			p.alsoToSave, change = append(p.alsoToSave, e.offset), p.ForceChange()
		}
	}
	return change
}

// stateIfInterrupted returns the delivery count that a locked entry would have, and whether it would be a suspect, if
// its delivery ended now without an acknowledgement.
func (p *Partition) stateIfInterrupted(e *entry) (count int16, suspect bool) {
	blamed := e.mode.isolates() && !p.window.retired
	count = min(e.deliveries, countMax-1) + 1
	switch {
	case !e.mode.isolates() || (e.mode == Alone && blamed):
	case p.settings.DurableLocks: // it counts, but a record is not given up for what may be another's crash
		count = max(e.deliveries, min(count, p.settings.DeliveriesMax-1))
	default:
		count = e.deliveries
	}
	return count, e.suspect || blamed
}

// endWithoutVerdict ends a delivery whose receiver has vanished, or whose lock has run out.
func (p *Partition) endWithoutVerdict(e *entry) {
	p.stats.noteFailure(e.offset, "the receiver ended or lost its lock")
	e.deliveries, e.suspect = p.stateIfInterrupted(e)
	p.lockCount--
	p.setFate(e, Open, 0)
}

// OldestJob returns the age of the oldest lock, or false if there is none. It leaves out Relaying members, whose peers
// may hold a message for as long as they like.
func (p *Partition) OldestJob(now int64) (age int64, found bool) {
	for i := range p.entries {
		if e := &p.entries[i]; e.phase == locked && e.mode != Relaying {
			age = max(age, now-e.since)
			found = true
		}
	}
	return age, found
}
