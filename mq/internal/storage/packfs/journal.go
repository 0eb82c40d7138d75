package packfs

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/wal"
)

// A directory is "packed" while its files exist only in memory and in the journal. Each of its changes is a record of
// the journal, which would grow for ever. Invariant: the journal has each packed directory's newest snapshot, and all
// its changes since.
//
//  1. append writes a change before the change is applied in memory.
//  2. When the journal is twice as large as the directories, trim appends a snapshot of each.
//  3. trim syncs the snapshots, and then deletes the segments before them.
//
// When a directory is unpacked into real files, forget appends a "drop" record, which says that it has left.

// recordBytes is about what package wal adds to a record.
const recordBytes = 28

// ioMutex is a lock that may be held across I/O, even under testing/synctest.
type ioMutex chan struct{}

func (m ioMutex) lock()   { m <- struct{}{} }
func (m ioMutex) unlock() { <-m }

// journal appends records and syncs them. A record's key is its number, from 1.
type journal struct {
	log                atomic.Pointer[wal.Log] // nil while it cannot be read
	lastKey, syncedKey atomic.Uint64
	size               atomic.Int64

	ioMu ioMutex
	buf  []byte
	// pendingDrops are the unpacked directories whose drop records are not written yet. Those records must precede any
	// other, which might create one of the directories anew.
	pendingDrops []string
}

// append returns the key of a new record. The record outlives the process, as a write to a file does.
func (j *journal) append(dir string, changes ...change) (uint64, error) {
	j.ioMu.lock()
	defer j.ioMu.unlock()
	if err := j.writeDrops(); err != nil {
		return 0, err
	}
	err := j.write(dir, changes...)
	return j.lastKey.Load(), err
}

// write appends one record. The caller holds ioMu.
func (j *journal) write(dir string, changes ...change) error {
	j.buf = appendRecord(j.buf[:0], dir, changes...)
	if err := j.log.Load().Append(wal.Record{Key: j.lastKey.Load() + 1, Payload: j.buf}); err != nil {
		return err
	}
	j.lastKey.Add(1)
	j.size.Add(int64(recordBytes + len(j.buf)))
	if !j.log.Load().Kept() { // the record has begun a segment that the next process would not find yet
		return j.log.Load().Sync()
	}
	return nil
}

func (j *journal) writeDrops() error {
	for ; len(j.pendingDrops) > 0; j.pendingDrops = j.pendingDrops[1:] {
		if err := j.write(j.pendingDrops[0], change{kind: dropDir}); err != nil {
			return err
		}
	}
	return nil
}

// forget drops an unpacked directory, now or before the next record.
func (j *journal) forget(dir string) {
	j.ioMu.lock()
	defer j.ioMu.unlock()
	j.pendingDrops = append(j.pendingDrops, dir)
	_ = j.writeDrops() // the next append tries again, and reports a failure
}

// flush writes the pending drops, and syncs the journal.
func (j *journal) flush() error {
	j.ioMu.lock()
	err := j.writeDrops()
	j.ioMu.unlock()
	return cmp.Or(err, j.sync(j.lastKey.Load()))
}

// sync makes the records up to a key durable.
func (j *journal) sync(key uint64) error {
	if key <= j.syncedKey.Load() {
		return nil
	}
	last := j.lastKey.Load()
	if err := j.log.Load().Sync(); err != nil {
		return err
	}
	raise(&j.syncedKey, last)
	return nil
}

// raise sets v to a value, unless v is higher already.
func raise(v *atomic.Uint64, to uint64) {
	for old := v.Load(); old < to && !v.CompareAndSwap(old, to); old = v.Load() {
	}
}

// trim keeps the journal's size in proportion to its directories. The caller holds no ioMu. On a full disk it frees as
// many segments as it can, by rewriting the oldest directories first, and tries again a segment later.
func (f *FS) trim() {
	j := &f.journal
	limit := max(2*(f.bytes.Load()+f.cfg.SegmentBytes), f.retryTrimAtBytes.Load()) // f.bytes is the size of all packed directories
	if j.size.Load() < limit {
		return
	}
	if underWay := f.rewriting.Swap(true); underWay {
		return
	}
	defer f.rewriting.Store(false)
	unpaced := func(int) error { return nil }
	_ = f.rewrite(j.lastKey.Load()+1, unpaced) // the next record reports a lasting failure
}

// rewrite appends every directory anew, and deletes the segments below the key keepFrom. If a directory cannot be
// appended, the segments that it and the later ones need stay. The caller has set rewriting. pace is called with the
// size of each directory, and may delay or end the work.
func (f *FS) rewrite(keepFrom uint64, pace func(bytes int) error) error {
	j := &f.journal
	f.mu.Lock()
	dirs := slices.SortedFunc(maps.Values(f.mu.dirs), func(a, b *Dir) int { return cmp.Compare(a.snapshotKey, b.snapshotKey) })
	f.mu.Unlock()

	skipped, appendErr := appendSnapshots(dirs, pace)
	retryAtBytes := int64(0) // a complete rewrite does not delay the next trim
	for _, d := range skipped {
		if d.lockIfPacked() {
			keepFrom = min(keepFrom, d.snapshotKey)
			retryAtBytes = j.size.Load() + f.cfg.SegmentBytes
			d.ioMu.unlock()
		}
	}

	deleteErr := j.deleteBefore(keepFrom)
	j.size.Store(j.log.Load().Size())
	f.retryTrimAtBytes.Store(retryAtBytes)
	return cmp.Or(appendErr, deleteErr)
}

// appendSnapshots appends a snapshot of each directory that is still packed. At the first error it returns the
// directories that have no new snapshot.
func appendSnapshots(dirs []*Dir, pace func(bytes int) error) (skipped []*Dir, _ error) {
	for i, d := range dirs {
		if d.lockIfPacked() {
			err := d.appendSnapshot()
			d.ioMu.unlock()
			if err != nil {
				return dirs[i:], err
			}
		}
		if err := pace(int(d.bytes.Load())); err != nil {
			return dirs[i+1:], err
		}
	}
	return nil, nil
}

// deleteBefore syncs the journal, and then deletes the segments below a key.
func (j *journal) deleteBefore(key uint64) error {
	log := j.log.Load()
	if err := log.Sync(); err != nil {
		return err
	}
	return log.TruncateBefore(key)
}
