package partition

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file finds damage in a partition's files (Scrub), and remembers it across restarts (DamagedFile). It mends only
// the small files beside the log. Package repair replaces a damaged log with a copy from another broker.

// DamagedFile exists in a partition's directory while the partition is known to be damaged. It holds the cause as text.
const DamagedFile = "damaged"

// lostTailText is in the DamagedFile of a log that may be intact, but shorter than it was. Open refuses such a log,
// because new records would take the offsets of acknowledged ones.
const lostTailText = "the last records could not be restored from the redo log"

// RecordLostTail records durably that the log of the partition in dir may have lost records that were synced.
func RecordLostTail(fsys vfs.FS, dir string) error {
	return vfs.WriteFile(fsys, filepath.Join(dir, DamagedFile), []byte(lostTailText))
}

// checkLostTail returns ErrCorrupt after RecordLostTail.
func checkLostTail(fsys vfs.FS, dir string) error {
	text, err := vfs.ReadFile(fsys, filepath.Join(dir, DamagedFile), smallFileMax)
	switch {
	case string(text) == lostTailText:
		return fmt.Errorf("%w: %s", ErrCorrupt, lostTailText)
	case errors.Is(err, fs.ErrNotExist), IsDamage(err): // Integrity.Damage reports the latter
		return nil
	}
	return err
}

// IsDamage reports whether an error says that stored bytes are wrong or cannot be read back. Trying again does not
// help; another copy may.
func IsDamage(err error) bool { return errors.Is(err, ErrCorrupt) || packfs.IsDamage(err) }

// Create makes an empty partition in a directory of its own. A small partition may otherwise be "packed" into a
// journal that it shares with others (package packfs). The new directory overrides what the journal holds of it.
func Create(cfg Config) error {
	if err := vfs.MakeDir(cfg.FS, cfg.Dir); err != nil {
		return err
	}
	m := meta{topicID: cfg.TopicID}
	return vfs.WriteFile(cfg.FS, filepath.Join(cfg.Dir, metaFile), m.encode())
}

// Integrity looks for damage in the files of an open partition, and keeps its DamagedFile.
type Integrity struct {
	store       *logStore
	live        *liveState
	checkpoints *Checkpointer
	ages        *ageStore

	damageMu ioMutex // for the DamagedFile; no other ioMutex is taken while it is held
}

// Damage returns the cause in the DamagedFile, or nil if there is no such file. err says that the file could not be
// read.
func (ig *Integrity) Damage() (cause, err error) {
	var text []byte
	err = ig.withDamageFile(func(fsys vfs.FS, name string) (err error) {
		text, err = vfs.ReadFile(fsys, name, smallFileMax)
		return err
	})
	switch {
	case string(text) == salvagedText: // a repair has kept the intact batches, and the log lacks the others
		return ErrSalvaged, nil
	case err == nil, IsDamage(err): // the file counts even if it is damaged itself
		return fmt.Errorf("%w, as was found earlier: %q", ErrCorrupt, text), nil
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	}
	return nil, err
}

// RecordDamage records durably that the partition's files are damaged. It may be called from Config.OnError.
func (ig *Integrity) RecordDamage(cause error) error {
	return ig.withDamageFile(func(fsys vfs.FS, name string) error {
		if err := vfs.MakeDir(fsys, filepath.Dir(name)); err != nil {
			return err
		}
		if errors.Is(checkLostTail(fsys, filepath.Dir(name)), ErrCorrupt) { // that record must stay
			return nil
		}
		text := cause.Error()
		return vfs.WriteFile(fsys, name, []byte(text[:min(len(text), smallFileMax)]))
	})
}

// ClearDamage removes the DamagedFile.
func (ig *Integrity) ClearDamage() error { return ig.withDamageFile(removeFile) }

// withDamageFile calls fn with the path of the DamagedFile, unless the partition is closed.
func (ig *Integrity) withDamageFile(fn func(fsys vfs.FS, name string) error) error {
	ig.damageMu.lock()
	defer ig.damageMu.unlock()
	fsys, name := ig.store.locate(DamagedFile)
	if ig.store.isClosed() {
		return ErrClosed
	}
	return fn(fsys, name)
}

// SealDamage lets a damaged log go on: new batches get a new segment, and a start after a kill need not read the old
// ones.
func (ig *Integrity) SealDamage() error {
	if err := ig.store.markDirty(); err != nil {
		return err
	}
	l, err := ig.store.wal()
	if err != nil {
		return err
	}
	if err := l.Roll(); err != nil {
		return err
	}
	ig.checkpoints.recoveryBytes.Add(1) // AdvanceRecoveryPoint does nothing while this count is 0
	return ig.checkpoints.AdvanceRecoveryPoint()
}

// Scrub verifies about bytesMax of the log's files, from the batch at or after an offset on. It returns the offset at
// which to go on and how many bytes it has read. At the log's end it returns io.EOF, after it has checked the small
// files: those that are damaged it writes anew from memory. IsDamage tells damage from other errors.
func (ig *Integrity) Scrub(from int64, bytesMax int) (next, read int64, err error) {
	if err := ig.store.usable(); err != nil {
		return from, 0, err
	}
	l, err := ig.store.wal()
	if err != nil {
		return from, 0, err
	}

	key, read, err := l.Scrub(uint64(from), bytesMax)
	switch {
	case errors.Is(err, io.EOF):
		if failed := ig.rewriteDamagedFiles(); failed != nil {
			err = failed
		}
	case err != nil && ig.store.interrupted(err): // the log was truncated or moved meanwhile, which is no damage
		err = nil
	}
	return int64(key), read, err
}

// HasFiles reports whether the partition has a directory, and packed whether that is in a journal.
func (ig *Integrity) HasFiles() (has, packed bool) {
	ig.store.changeMu.lock()
	defer ig.store.changeMu.unlock()
	return ig.store.dirExists, ig.store.cfg.Pack.Find(ig.store.cfg.Dir) != nil
}

// rewriteDamagedFiles replaces the damaged files beside the log.
func (ig *Integrity) rewriteDamagedFiles() error {
	ig.store.upkeepMu.lock()
	defer ig.store.upkeepMu.unlock()
	if has, _ := ig.HasFiles(); !has || ig.store.usable() != nil {
		return ig.store.usable() // nil if the partition merely has no files
	}

	for _, f := range ig.sideFiles() {
		if err := ig.rewriteIfDamaged(f); err != nil {
			return err
		}
	}
	return nil
}

// sideFile is a small file beside the log, which the partition can restore from memory or do without.
type sideFile struct {
	name     string
	required bool // its absence is damage too
	decode   func([]byte) error
	mend     func() error // is called with upkeepMu and changeMu
}

func (ig *Integrity) sideFiles() []sideFile {
	store, live := ig.store, ig.live
	return []sideFile{
		{name: metaFile, required: true, decode: errorOf(decodeMeta), mend: func() error {
			return store.writeMeta(store.meta)
		}},
		{name: oldStateFile, decode: errorOf(decodeState), mend: func() error {
			return removeFile(store.cfg.FS, store.dir.path(oldStateFile))
		}},
		{name: stateFile, decode: errorOf(decodeState), mend: func() error {
			ig.checkpoints.files.newestEnd = noCheckpoint // the damaged file must not replace the older checkpoint
			return ig.checkpoints.files.write(live.state.encode(), live.state.end)
		}},
		{name: agesFile, decode: errorOf(decodeAges), mend: ig.ages.rewrite},
		{name: inheritedFile, decode: errorOf(decodeInherited), mend: func() error {
			return store.dir.saveInherited(live.state.producersBelow(live.logStart.Load()))
		}},
	}
}

func (ig *Integrity) rewriteIfDamaged(f sideFile) error {
	path := ig.store.dir.path(f.name)
	err := checkFile(ig.store.cfg.FS, path, f.decode)
	missing := errors.Is(err, fs.ErrNotExist)
	if missing && !f.required {
		return nil
	}
	if !missing && !IsDamage(err) {
		return err
	}

	ig.store.cfg.Logger.Warn("a damaged file of a partition is rewritten", "file", path, "err", err)
	ig.store.changeMu.lock()
	defer ig.store.changeMu.unlock()
	return f.mend()
}
