package sharepartition

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A group's saved state includes the handler's last error for each unfinished record. An error may quote the record's
// payload, so it must leave the disk some time after the record is finished.
//
// Compaction alone does not see to that. The Store writes a state under several keys of a compacted topic, its slots: a
// snapshot in slot 0, and each later change in the next slot. For example:
//
//	slot 0  snapshot
//	slot 1  record 7 has failed with "bad card number 1234"
//	slot 2  record 7 is finished
//
// The current state has no error, but compaction keeps slot 1 until that is written again, which a quiet queue may
// never do. So the Store counts the errors in each slot. If the slots have more than the current state, the surplus is
// outdated. The Store's periodic sweep asks erasureDue, and calls eraseErrors to overwrite those slots.
//
// An erasure writes a snapshot. Its cost is the state's number of runs, which are ranges of records in the same state.

// runsPerErasedError bounds the cost of an erasure before ErrorErasureLag has passed: its snapshot has at most so
// many runs for each outdated error.
const runsPerErasedError = 16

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
	inSlots := int64(0)
	for _, n := range k.errorsInSlot {
		inSlots += n
	}
	outdated := inSlots - state.ErrorCount()
	cheap := outdated*runsPerErasedError >= int64(len(state.Runs))
	return outdated > 0 && (cheap || now >= k.eraseErrorsAt)
}

// eraseErrors writes an empty change to each slot that has errors. It cannot write tombstones, because one would delete
// the whole state. The same batch ends with a new snapshot, which makes up for the overwritten changes.
func (s *Store) eraseErrors(now int64, group string, part share.Part, stored *storedState) {
	// If the state's last write is dated in the future, the clock was set back, and the saved waits must allow for
	// that. This write replaces that date, so check first.
	stored.noteClockSetBack(s.Date(now))
	snapshot := stored.valueOf(stored.state.current())
	empty := snapshot
	empty.State.Runs = nil
	erased := stored.errorsInSlot
	var records []fsm.Record
	for _, slot := range slices.Sorted(maps.Keys(erased)) {
		if slot != snapshotSlot {
			records = append(records, fsm.Record{Key: share.EncodeRecordKey(group, part, slot), Value: share.EncodeRecordValue(&empty)})
		}
	}
	records = append(records, fsm.Record{Key: share.EncodeRecordKey(group, part, snapshotSlot), Value: share.EncodeRecordValue(&snapshot)})

	stored.errorsInSlot = nil
	stored.noteRecord(snapshotSlot, &snapshot.State)
	stored.doubtSnapshot()
	stored.eraseErrorsAt = now + share.ErrorErasureLag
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
