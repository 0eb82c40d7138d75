package share

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A saved state has the last error of each unfinished record. An error may quote its record, so it must not outlast the
// record for ever. But the Store writes each state under several keys, its slots: a snapshot in slot 0, and changes in
// the others. Compaction keeps the last value of each slot, which a quiet queue may never write again.
//
// So the Store counts the errors in each slot. If the slots have more errors than the current state, the surplus is
// outdated, and the Store overwrites those slots.
//
// A state consists of runs: ranges of records that have the same state. Their number measures the cost of a snapshot.

const (
	// ErrorErasureLag is how long outdated errors stay in their slots at most, and then how long they wait for
	// compaction, in milliseconds.
	ErrorErasureLag = 24 * 60 * 60 * 1000
	// runsPerErasedError bounds the cost of an erasure before ErrorErasureLag has passed: its snapshot has at most so
	// many runs for each outdated error.
	runsPerErasedError = 16
)

// errorCount returns the number of records that have an error.
func (s *State) errorCount() (n int64) {
	for i := range s.Runs {
		if r := &s.Runs[i]; r.LastError != "" {
			n += r.Last - r.First + 1
		}
	}
	return n
}

// noteErrors notes how many errors the last value of a slot has.
func (k *storedState) noteErrors(slot int, n int64) {
	if n == 0 {
		delete(k.errorsInSlot, slot)
		return
	}
	if k.errorsInSlot == nil {
		k.errorsInSlot = map[int]int64{}
	}
	k.errorsInSlot[slot] = n
}

// erasureDue reports whether the slots have outdated errors, and these are many enough or have waited long enough.
func (k *storedState) erasureDue(now int64) bool {
	if k.absent || len(k.errorsInSlot) == 0 {
		return false
	}
	state := k.state.current()
	outdated := -state.errorCount()
	for _, n := range k.errorsInSlot {
		outdated += n
	}
	cheap := outdated*runsPerErasedError >= int64(len(state.Runs))
	return outdated > 0 && (cheap || now >= k.eraseErrorsAt)
}

// eraseErrors overwrites the changes that have errors by empty ones, in one batch with a snapshot that follows them. A
// tombstone would delete the whole state.
func (s *Store) eraseErrors(now int64, group string, part Part, stored *storedState) {
	// The date of the last write is the only sign that the clock was set back, so use it before writing again.
	stored.noteClockSetBack(s.Date(now))
	snapshot := recordValue{stored.leaderEpoch, stored.owner, stored.changeNumber, *stored.state.current()}
	empty := snapshot
	empty.state.Runs = nil
	erased := stored.errorsInSlot
	var records []fsm.Record
	for _, slot := range slices.Sorted(maps.Keys(erased)) {
		if slot != snapshotSlot {
			records = append(records, fsm.Record{Key: encodeKey(group, part, slot), Value: encodeValue(&empty)})
		}
	}
	records = append(records, fsm.Record{Key: encodeKey(group, part, snapshotSlot), Value: encodeValue(&snapshot)})

	stored.errorsInSlot = nil
	stored.noteRecord(snapshotSlot, &snapshot.state)
	stored.slot = slotsMax // this write may fail, so the next save must be a snapshot too
	stored.eraseErrorsAt = now + ErrorErasureLag
	s.Send(&fsm.PendingWrite{Deadline: now + responseWaitMax, Then: func(_ int64, code kerr.Code) {
		if code == kerr.None {
			return
		}
		stored.eraseErrorsAt = 0 // the next sweep tries again
		for slot, n := range erased {
			stored.noteErrors(slot, n+stored.errorsInSlot[slot])
		}
	}}, records...)
}
