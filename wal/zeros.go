package wal

import (
	"github.com/vivarium-go/vivarium/internal/base/invariant"
	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Overwriting a file is cheaper than extending it, so appends write zeros ahead of their records. There are two
// strategies, of which planZerosLocked chooses at most one for each append:
//
//   - preallocate makes small, frequent syncs cheaper. It extends the file after the records, by a step that doubles,
//     so that most syncs need not store a new file size.
//   - zeroAhead makes writes cheaper in a log that is seldom or never synced. Before a write past the end of the file,
//     it extends the file to the next multiple of a step. The kernel caches that one large write contiguously, and
//     writes into the range cost half as much as many small writes that each extend the file.
//
// In a writer, bufOff is the file offset up to which records are written, and pos is the end of those that are still
// buffered.

// Constants of preallocate.
const (
	preallocMin       = 64 << 10  // a segment's first step, unless Roll has lowered it
	preallocPage      = 4 << 10   // the least to which Roll lowers the first step
	preallocAppendMax = 256 << 10 // the sync of a larger append would gain nothing
	// preallocDefault is the largest step, unless Config.PreallocateBytes is set. It is small because the next sync
	// waits for the zeros, and the replicas of a log all reach a step at the same record (R32).
	preallocDefault = 256 << 10
	// The disk writes each preallocated byte twice: as a zero, then as a record. That costs more than it saves while
	// syncs carry more than bulkSyncBytes, averaged over about syncsAveraged syncs.
	bulkSyncBytes = 96 << 10
	syncsAveraged = 8
)

// Constants of zeroAhead. Larger steps would make small writes cost more.
const (
	aheadFromOffset = 64 << 10 // no zeros before this file offset
	aheadStep       = 64 << 10
	aheadStepLong   = 256 << 10
	longWriteBytes  = 32 << 10 // writes of this length or more take the long step
)

var zeros [aheadStepLong]byte

// zeroPlan says which zeros accompany an append. With the zero value there are none.
type zeroPlan struct {
	preallocate bool
	aheadLimit  int64 // file offset up to which zeroAhead may write
}

// planZerosLocked chooses the strategy for an append of so many records, with payloadBytes in all.
func (l *Log) planZerosLocked(payloadBytes, records int) zeroPlan {
	if l.preallocStepMax <= 0 {
		return zeroPlan{}
	}
	switch {
	case !l.everAskedToSync: // no syncs: zeroAhead
		if shortRecords := payloadBytes/aheadStepLong < records; shortRecords { // below aheadStepLong on average
			return zeroPlan{aheadLimit: l.segmentBytes}
		}
	case l.averageSyncBytes <= bulkSyncBytes: // small syncs: preallocate
		// The next step is about as long as the segment so far. A larger append would use it up at once.
		payloadMax := min(max(l.writer.pos, preallocMin/2), preallocAppendMax)
		return zeroPlan{preallocate: int64(payloadBytes) <= payloadMax}
	case payloadBytes < longWriteBytes: // large syncs of small appends: zeroAhead
		return zeroPlan{aheadLimit: l.segmentBytes}
	}
	return zeroPlan{}
}

// preallocate writes zeros after the records if they have reached the end of the file.
func (l *Log) preallocate(w *writer) error {
	s := w.seg
	if w.pos < s.fileSize || w.pos >= l.segmentBytes || s.zerosGivenUp {
		return nil
	}
	invariant.Check(s.fileSize == w.pos, "wal: records end at %d, zeros would begin at %d", w.pos, s.fileSize)
	step := min(max(w.pos, l.preallocStepMin), l.preallocStepMax)
	end := min(w.pos+step, l.segmentBytes)
	if r, ok := w.f.(vfs.Reserver); ok {
		_ = r.Reserve(end - s.fileSize) // the writes below report a full disk
	}
	return w.fillZeros(end, aheadStep) // here aheadStep is only the size of each write
}

// zeroAhead extends the file with zeros before a write of n bytes, where that pays.
func (w *writer) zeroAhead(n int) error {
	end := w.bufOff + int64(n)
	pays := end > w.seg.fileSize && end < w.zeros.aheadLimit && w.bufOff >= aheadFromOffset
	if !pays || w.seg.zerosGivenUp {
		return nil
	}
	step := int64(aheadStep)
	if n >= longWriteBytes {
		step = aheadStepLong
	}
	return w.fillZeros(min((end+step-1)/step*step, w.zeros.aheadLimit), step)
}

// fillZeros fills the file from its current end up to end, in writes that end at multiples of step.
func (w *writer) fillZeros(end, step int64) error {
	s := w.seg
	for s.fileSize < end {
		n := min(end-s.fileSize, step-s.fileSize%step)
		if _, err := w.f.WriteAt(zeros[:n], s.fileSize); err != nil {
			return w.giveUpZeros(err)
		}
		s.fileSize += n
	}
	return nil
}

// giveUpZeros releases the preallocated zeros, which are only an optimization, when there is no space for more. The
// records may still fit.
func (w *writer) giveUpZeros(cause error) error {
	if !vfs.Exhausted(cause) && !syserr.TooLarge.Has(cause) {
		return cause
	}
	w.zerosErr = cause
	w.seg.zerosGivenUp = true
	if err := w.f.Truncate(w.bufOff); err != nil {
		return nil // the zeros only waste space
	}
	w.seg.fileSize = w.bufOff
	return nil
}
