package share

import (
	"slices"
	"sort"
)

// A suspect is a record that may have been in flight when its receiver or its leader ended without warning, and so may
// be what ended the process. That delivery does not count. The record then goes only to a receiver that runs nothing
// else, after its count was saved, so a second crash counts against it alone.
//
// The next leader has to learn what was in flight, although a fetch writes nothing. So every change, which verdicts
// cause anyway, marks the records that are locked, and names a window: how many more the leader may hand out before it
// has saved another change. Only a delivery beyond the window waits for a change.

// Mode says how a fetch treats suspects. The numbers are part of the protocol.
type Mode uint8

const (
	// Plain is a member that knows no suspects. As in Kafka, it gets them like any record, and a delivery that ends
	// with its connection counts.
	Plain Mode = iota
	// Careful stops at a suspect and reports it.
	Careful
	// Beside skips suspects.
	Beside
	// Alone takes one suspect, and nothing else.
	Alone
	// Relaying is Plain, but the member is told which records are suspects. So that it misses none, any change of
	// leader makes suspects of those that it holds.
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

// windowMax bounds State.Window.
const windowMax = 4096

// exposure is what a Partition knows about the records that a crash would make suspects.
type exposure struct {
	// The store has one of these two: the last change that was saved, and the last that was sent.
	saved, sent promise
	window      int64 // of the next change, unless demand raises it
	demand      int64 // the window that the deliveries since the last change have needed
	taken       int64 // counts the entries that have stopped being free or waiting
	below       int64 // the records from Partition.next to this offset are suspects
	retired     bool
}

// promise is the State.Next and State.Window of a change, and exposure.taken at its time.
type promise struct{ next, window, taken int64 }

// passes reports whether a fetch leaves a free entry to others because of its mode.
func (f *Fetch) passes(e *entry) bool {
	if e.suspect {
		return f.Mode == Beside
	}
	return f.Mode == Alone
}

// Recover makes suspects of the records that the last leader may have handed out within its window. s is the state of
// NewPartition, and the records from the offset end on were appended after that leader's time.
func (p *Partition) Recover(s State, end int64) {
	if s.Window == 0 {
		return
	}
	p.exposure.below, p.wanted = max(p.exposure.below, min(s.Next+s.Window, end)), true
	// A leader hands out the lowest free offset first. So it cannot have reached an entry if at least s.Window lower
	// entries were due no later than that entry.
	var dues []int64 // the earliest due times of the lower entries, ascending
	for i := range p.entries {
		e := &p.entries[i]
		ahead := sort.Search(len(dues), func(i int) bool { return dues[i] > e.due })
		undeliverable := e.phase != free && e.phase != starved
		if e.suspect || int64(ahead) >= s.Window || undeliverable {
			continue
		}
		e.suspect, p.held = true, append(p.held, e.offset)
		if e.phase == free {
			dues = slices.Insert(dues, ahead, e.due)
			dues = dues[:min(int64(len(dues)), s.Window)]
		}
	}
}

// expose prepares for a crash during the delivery that is about to begin. left is the number of lower entries that the
// fetch has left free. It returns the change that has to be saved before the member gets the record, or 0.
func (p *Partition) expose(f *Fetch, e *entry, left int) (change int64) {
	if f.Mode == Plain || p.set.DurableLocks {
		return 0
	}
	if e.offset < p.sentNext {
		p.held = append(p.held, e.offset)
	}
	if f.Mode == Alone {
		return p.Confirm()
	}

	x := &p.exposure
	x.demand = max(x.demand, int64(min(f.taken+f.Records, p.set.LocksMax)))
	for _, m := range [...]promise{x.saved, x.sent} {
		need, lower := e.offset-m.next+1, 0
		if e.offset < m.next {
			need, lower = x.taken-m.taken+1, left
			if p.sent > p.saved {
				need += int64(len(p.flying)) // they may be free in the store already
			}
		}
		x.demand = max(x.demand, need)
		if need+int64(lower) > m.window {
			change = p.Confirm()
		}
	}
	return change
}

// promise returns the window for a change that is being sent. It follows a growing demand at once, and a falling one
// slowly, so that few deliveries wait for a change.
func (x *exposure) promise(next int64) int64 {
	if demand := min(x.demand, windowMax); demand > 0 {
		x.window = min(max(demand+demand/4+1, x.window-(x.window+31)/32), windowMax)
	}
	x.sent, x.demand = promise{next, x.window, x.taken}, 0
	return x.window
}

// CloseWindow closes the window when a receiver has left, so that the next leader suspects only what is locked. It
// returns the change that saves this, or 0.
func (p *Partition) CloseWindow() (change int64) {
	x := &p.exposure
	x.window, x.demand = 0, 0
	if x.saved.window+x.sent.window == 0 {
		return 0
	}
	return p.Confirm()
}

// Retire ends deliveries because the broker stops or no longer leads. The records in flight are not to blame for that.
// It returns the change that saves this, or 0.
func (p *Partition) Retire() (change int64) {
	p.exposure.retired, change = true, p.CloseWindow()
	for i := range p.entries {
		if e := &p.entries[i]; e.phase == locked && e.mode != Plain {
			p.held, change = append(p.held, e.offset), p.Confirm()
		}
	}
	return change
}

// ifCutShort returns a locked entry's count, and whether it is a suspect, if its delivery ends without a verdict.
func (p *Partition) ifCutShort(e *entry) (count int16, suspect bool) {
	blamed := e.mode.isolates() && !p.exposure.retired
	count = min(e.count, countMax-1) + 1
	switch {
	case !e.mode.isolates() || (e.mode == Alone && blamed):
	case p.set.DurableLocks: // it counts, but a record is not given up for what may be another's crash
		count = max(e.count, min(count, p.set.DeliveriesMax-1))
	default:
		count = e.count
	}
	return count, e.suspect || blamed
}

// cutShort ends a delivery whose receiver has vanished, or whose lock has run out.
func (p *Partition) cutShort(e *entry) {
	p.outcomes.noteFailure(e.offset, "the receiver ended or lost its lock")
	e.count, e.suspect = p.ifCutShort(e)
	p.locks--
	p.decide(e, Open, 0)
}
