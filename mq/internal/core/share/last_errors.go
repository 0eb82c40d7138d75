package share

import (
	"maps"
	"slices"
	"strings"
	"unique"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The last error of each unfinished record is saved with its verdict. An encoded State has each text once, and shortens
// them all if they are too many.
//
// An error may quote its record, so it must not outlast the record for ever. But compaction keeps the last value of
// each slot, which a quiet queue may never write again. So the Store overwrites the slots that have outdated errors.

const (
	// lastErrorBytesMax bounds the error that is kept for each unfinished record, without its ellipsis.
	lastErrorBytesMax = 256
	// errorTableBytesMax bounds the texts of an encoded State.
	errorTableBytesMax = 1 << 20
	// ErrorErasureLag is how long outdated errors stay in their slots at most, and then how long they wait for
	// compaction, in milliseconds.
	ErrorErasureLag = 24 * 60 * 60 * 1000
	// runsPerErasedError is how many runs the Store writes again for each outdated error without waiting that long.
	runsPerErasedError = 16

	ellipsis = "…"
)

func (o *deliveryStats) setLastError(offset int64, text string) {
	if o.lastErrors == nil {
		o.lastErrors = map[int64]unique.Handle[string]{}
	}
	if len(text) > lastErrorBytesMax {
		text = strings.TrimSuffix(strings.ToValidUTF8(text[:lastErrorBytesMax], ""), ellipsis) + ellipsis
	}
	o.lastErrors[offset] = unique.Make(text)
}

func (o *deliveryStats) lastError(offset int64) string {
	if text, ok := o.lastErrors[offset]; ok {
		return text.Value()
	}
	return ""
}

// inheritLastError restores an entry's saved error, which also serves a dead letter that is not written yet.
func (p *Partition) inheritLastError(e *entry, text string) {
	if text == "" {
		return
	}
	p.stats.setLastError(e.offset, text)
	if e.fate > Done {
		p.reasons[e.offset] = text
	}
}

// shortened keeps about n bytes of an error: its start, which says what has failed, and its end, which says why.
func shortened(text string, n int) string {
	if len(text) <= n+len(ellipsis) {
		return text
	}
	return strings.ToValidUTF8(text[:n/2]+ellipsis+text[len(text)-n/2:], "")
}

// errorTable has the different errors of some runs, shortened to one length.
type errorTable struct {
	length  int
	texts   []string
	numbers map[string]int64 // positions in texts, counted from 1
}

// newErrorTable returns the table with the longest texts that fit. At the length 0 it leaves out those that do not.
func newErrorTable(runs []Run) errorTable {
	for length := lastErrorBytesMax; ; length /= 2 {
		t := errorTable{length: length}
		if t.fill(runs) || length == 0 {
			return t
		}
	}
}

// fill adds the errors of the runs, and reports whether all fit.
func (t *errorTable) fill(runs []Run) bool {
	size := 0
	for i := range runs {
		text := shortened(runs[i].LastError, t.length)
		if text == "" || t.numbers[text] != 0 {
			continue
		}
		size += len(text)
		if size > errorTableBytesMax {
			return false
		}

		if t.numbers == nil {
			t.numbers = map[string]int64{}
		}
		t.texts = append(t.texts, text)
		t.numbers[text] = int64(len(t.texts))
	}
	return true
}

func appendErrors(b []byte, runs []Run) []byte {
	t := newErrorTable(runs)
	b = appendNumbers(b, int64(len(t.texts)))
	for _, text := range t.texts {
		b = appendText(b, text)
	}
	return appendColumn(b, runs, func(r *Run) int64 { return t.numbers[shortened(r.LastError, t.length)] })
}

// lastErrors reads what appendErrors has written.
func (r *reader) lastErrors(runs []Run) {
	var texts []string
	for range r.optional(int64(len(runs))) {
		texts = append(texts, r.text(int64(lastErrorBytesMax+len(ellipsis))))
	}
	r.column(runs, int64(len(texts)), func(run *Run, number int64) { run.LastError = texts[number-1] })
}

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
	snapshot := recordValue{stored.leaderEpoch, stored.owner, stored.changeNumber, *stored.state.current()}
	empty := snapshot
	empty.state.Runs = nil
	erased := stored.errorsInSlot
	var records []fsm.Record
	for _, slot := range slices.Sorted(maps.Keys(erased)) {
		if slot > 0 {
			records = append(records, fsm.Record{Key: encodeKey(group, part, slot), Value: encodeValue(&empty)})
		}
	}
	records = append(records, fsm.Record{Key: encodeKey(group, part, 0), Value: encodeValue(&snapshot)})

	stored.errorsInSlot = nil
	stored.noteRecord(0, &snapshot.state)
	stored.slot = slotsMax // this write may fail, so no change may build on it
	stored.eraseErrorsAt = now + ErrorErasureLag
	s.Send(&fsm.PendingWrite{Deadline: now + responseWaitMax, Then: func(_ int64, code kerr.Code) {
		if code == kerr.None {
			return
		}
		stored.eraseErrorsAt = 0
		for slot, n := range erased {
			stored.noteErrors(slot, n+stored.errorsInSlot[slot])
		}
	}}, records...)
}
