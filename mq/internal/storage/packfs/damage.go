package packfs

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// An FS holds small ("packed") directories in memory, and appends their changes to one wal, the journal. This file
// recovers from the journal's three kinds of failure:
//
//   - Its files are damaged while it is open. Scrub finds that, and rewrites them from memory.
//   - It could not be read when it was opened, which FS.Err reports. Discard replaces it with an empty one.
//   - A write or a sync has failed. Revive reopens it.

// scrubPieceBytes is how much Scrub verifies between two calls of Budget.Pace.
const scrubPieceBytes = 256 << 10

// IsDamage reports whether an error says that a log or the journal is corrupt, or that the disk cannot read a file.
// A later release's format (errors.ErrUnsupported) is not damage.
func IsDamage(err error) bool {
	if failed, ok := errors.AsType[*JournalError](err); ok {
		return failed.damage
	}
	if errors.Is(err, errors.ErrUnsupported) {
		return false
	}
	op, ok := errors.AsType[*fs.PathError](err)
	unreadable := ok && op.Op == "read" && syserr.IO.Has(op.Err)
	return unreadable || errors.Is(err, wal.ErrCorrupt)
}

// JournalError says why the journal cannot be read. It does not wrap its cause: a missing file of the journal must not
// look like a directory that never existed.
type JournalError struct {
	text   string
	damage bool
}

func (e *JournalError) Error() string { return e.text }

// Scrub verifies the journal's files. If they are damaged, it writes the journal anew from memory, which holds every
// packed directory, and returns the damage that it has mended. f may be nil.
func (f *FS) Scrub(budget Budget) (mended, err error) {
	if f == nil || f.Err() != nil {
		return nil, nil
	}

	found := f.journal.verify(budget)
	if !IsDamage(found) {
		return nil, found
	}
	// Erase rewrites the whole journal, but only if hasDeadData is set. If this rewrite fails or another is under way,
	// the flag makes the next Erase do it.
	f.hasDeadData.Store(true)
	return found, f.Erase(budget)
}

// verify reads the journal's files piece by piece. Records that are appended meanwhile are left to the next call.
func (j *journal) verify(budget Budget) error {
	last := j.lastKey.Load()
	for key := uint64(0); ; {
		next, read, err := j.log.Load().Scrub(key, scrubPieceBytes)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := budget.Pace(int(read)); err != nil {
			return err
		}

		key = next
		if key > last {
			key = wal.KeyMax // skips to the end, where the wal checks its manifest
		}
	}
}

// Discard deletes a journal that cannot be read, and begins an empty one. The caller has made sure that every directory
// which it needs is on the disk.
func (f *FS) Discard() error {
	dir := f.path(JournalDir)
	names, err := f.disk.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, name := range names { // the manifest sorts last, so a crash leaves a journal that is damaged or empty
		if !sweep.LogFile(name) {
			continue
		}
		if err := vfs.Remove(f.disk, filepath.Join(dir, name)); err != nil {
			return err
		}
	}

	log, err := f.openJournal()
	if err != nil {
		return err
	}
	f.journal.log.Store(log)
	f.err.Store(nil)
	return nil
}

// Revive reopens a journal whose write or sync has failed. It appends a snapshot of every directory, since the failure
// may have lost records that memory still has. It does nothing to a journal that works. f may be nil.
func (f *FS) Revive() error {
	if f == nil || f.Err() != nil {
		return nil
	}
	if works := f.journal.log.Load().Sync() == nil; works {
		return nil
	}
	if underWay := f.rewriting.Swap(true); underWay {
		return errors.New("the journal is being rewritten")
	}
	defer f.rewriting.Store(false)

	f.mu.Lock()
	dirs := slices.Collect(maps.Values(f.mu.dirs))
	f.mu.Unlock()
	for _, d := range dirs { // this cannot deadlock, since all other callers lock one directory at a time
		d.ioMu.lock()
		defer d.ioMu.unlock()
	}

	j := &f.journal
	j.ioMu.lock()
	defer j.ioMu.unlock()
	_ = j.log.Load().Close() // it repeats the failure
	log, err := f.openJournal()
	if err != nil {
		return err
	}

	first := max(j.lastKey.Load()+1, log.Next())
	stillPacked := slices.DeleteFunc(dirs, func(d *Dir) bool { return d.leftJournal.Load() })
	last, err := f.snapshotAll(log, first, stillPacked)
	if err != nil {
		return errors.Join(err, log.Close())
	}

	j.log.Store(log) // only after the snapshots, or journal.sync would report the lost records as durable
	j.lastKey.Store(last)
	j.size.Store(log.Size())
	return nil
}

// snapshotAll durably replaces a log's content with snapshots of the directories, from a key on. It returns the last
// key. The caller holds every ioMu.
func (f *FS) snapshotAll(log *wal.Log, first uint64, dirs []*Dir) (last uint64, err error) {
	if err := log.Roll(); err != nil {
		return 0, err
	}
	// A record without effect begins the new segment, even if there is no directory.
	if err := log.Append(wal.Record{Key: first, Payload: appendRecord(nil, noDir, change{kind: dropDir})}); err != nil {
		return 0, err
	}

	last = first
	for _, d := range dirs {
		last++
		if err := log.Append(wal.Record{Key: last, Payload: appendRecord(nil, d.name, d.tree.snapshot()...)}); err != nil {
			return 0, err
		}
		f.mu.Lock()
		d.snapshotKey = first // the journal is kept from this key on, which is before d's snapshot
		f.mu.Unlock()
	}

	if err := log.Sync(); err != nil {
		return 0, err
	}
	return last, log.TruncateBefore(first)
}
