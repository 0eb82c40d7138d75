package replicastate

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A write of the ISR may take effect although its response is lost, and even after a later read. Invariant: every
// broker of a proposed ISR counts for the high watermark until that write can no longer take effect (R10).
//
//  1. propose hands the shell a write that is conditional on the state's version.
//  2. After a refusal or a lost response, the shell syncs with ZooKeeper, and reads the state.
//  3. A newer version settles all earlier writes. If the version is unchanged and an outcome is unknown, the replica
//     writes the state as it is, which raises the version.

// isrWrite tracks the replica's writes at the current version of the partition's state.
type isrWrite struct {
	last     uint64 // id of the newest write
	inFlight bool
	fresh    bool       // write has not been handed out yet
	write    StateWrite // while inFlight
	// proposed is every broker in an ISR written at the present version whose write may take effect. It counts for the
	// high watermark until a newer version is seen.
	proposed []int32
	// unknown says that some write at the current version may still take effect.
	unknown  bool
	refused  bool // the last write was refused, and the read that follows is not done yet
	wantRead bool
	reading  bool
}

// settle forgets the writes at an older version: none can take effect any more.
func (w *isrWrite) settle() {
	w.inFlight, w.fresh, w.unknown, w.refused = false, false, false, false
	w.proposed = w.proposed[:0]
}

// idle reports whether a change of the ISR may be proposed, because no write or read is outstanding.
func (w *isrWrite) idle() bool {
	writing := w.inFlight || w.unknown || w.refused
	return !writing && !w.wantRead && !w.reading
}

// propose makes s the state to write at the present version.
func (r *Replica) propose(s zklayout.PartitionState, reason Reason, joins ...Join) {
	w := &r.isr
	w.last++
	w.inFlight, w.fresh = true, true
	w.write = StateWrite{ID: w.last, State: s, Version: r.version, Joins: joins, Reason: reason}
	for _, b := range s.ISR {
		if !slices.Contains(w.proposed, b) {
			w.proposed = append(w.proposed, b)
		}
	}
}

// shrink proposes an ISR without the members that have been behind for too long, lack committed records, or are
// sick.
func (r *Replica) shrink() {
	if !r.isr.idle() || r.handsOver() {
		return
	}

	var out []int32
	lagTicks := r.lagTicks()
	for i := range r.members {
		m := &r.members[i]
		lags, lost := m.end < r.end && r.now-m.caughtUp > lagTicks, m.end >= 0 && m.end < r.hw
		unfit := lags || lost || r.Excludes(m.broker)
		if unfit && slices.Contains(r.state.ISR, m.broker) {
			out = append(out, m.broker)
		}
	}
	if out == nil {
		return
	}

	s := r.state.Clone()
	s.ISR = slices.DeleteFunc(s.ISR, func(b int32) bool { return slices.Contains(out, b) })
	s.Untrusted = slices.DeleteFunc(s.Untrusted, func(b int32) bool { return slices.Contains(out, b) })
	r.propose(s, Shrink)
}

// expand proposes an ISR with m, if m has reached both the high watermark and the start of this leader's epoch (K5).
func (r *Replica) expand(m *member) {
	candidate := m.incarnation >= 0 && !slices.Contains(r.state.ISR, m.broker)
	if !r.isr.idle() || !candidate || r.Excludes(m.broker) {
		return
	}
	if m.refusedIncarnation == m.incarnation && r.now-m.refusedAt < r.cfg.LagTicks { // ZooKeeper may only have been busy, so it is tried again later
		return
	}
	if slices.Contains(r.state.Damaged, m.broker) { // its fetch may describe the log that it has quarantined since
		return
	}
	if m.end < max(r.hw, r.role.EpochStart) {
		return
	}

	s := r.state.Clone()
	s.ISR = append(s.ISR, m.broker)
	s.Overruled = slices.DeleteFunc(s.Overruled, func(b int32) bool { return b == m.broker || r.unassigned(b) })
	s.LogStart = 0
	r.propose(s, Expand, Join{m.broker, m.incarnation})
}

// leaveISR takes a replica whose log has failed or lost records out of the ISR. The last member stays, since nobody
// could take over.
func (r *Replica) leaveISR() {
	if r.version < 0 || len(r.state.ISR) < 2 || !r.isr.idle() {
		return
	}
	if s, changed := Leave(r.state, r.cfg.Broker); changed {
		r.propose(s, Resign)
	}
}

// WriteDone reports the outcome of Ready.Write.
func (r *Replica) WriteDone(id uint64, outcome zklayout.Outcome) {
	w := &r.isr
	if !w.inFlight || w.write.ID != id {
		return
	}
	switch outcome {
	case zklayout.Committed:
		r.SetState(w.write.State, w.write.Version+1) // settles it, now or at the end of a change of the log
	case zklayout.Refused:
		w.inFlight, w.fresh, w.refused, w.wantRead = false, false, true, true
	default:
		w.inFlight, w.fresh, w.unknown, w.wantRead = false, false, true, true
	}
}

// ReadDone ends a Ready.Read. If ok, the shell has called SetState or StateGone before. Otherwise the replica asks for
// another read, so the shell should pause before it reports a failure.
func (r *Replica) ReadDone(ok bool) {
	w := &r.isr
	w.reading = false
	if !ok {
		w.wantRead = true
		return
	}
	if r.nextVersion > r.version || (!w.refused && !w.unknown) {
		r.resume()
		return
	}

	// The state still has the version on which the write was conditional.
	if w.refused {
		w.refused = false
		for _, j := range w.write.Joins {
			if m := r.member(j.Broker); m != nil {
				m.refusedIncarnation, m.refusedAt = j.Incarnation, r.now
			}
		}
		if !w.unknown {
			w.proposed = w.proposed[:0]
		}
	}
	if w.unknown {
		r.propose(r.state.Clone(), Settle)
		return
	}
	r.resume()
}

// resume continues the work that the outstanding write or read has held up.
func (r *Replica) resume() {
	switch r.role.Kind {
	case Leader:
		r.advance()
	case Failed:
		r.leaveISR()
	default:
		r.reviewTrust()
	}
}

// reread asks for the state znode to be read again: a peer knows another leader epoch than this replica (R8).
func (r *Replica) reread() { r.isr.wantRead = true }
