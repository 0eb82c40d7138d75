package txnlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A running server rarely reads its files, so damage could stay hidden until a restart, when the intact copy in memory
// is gone. This file finds and repairs damage while that copy exists:
//  1. Scrub reads every file from the disk.
//  2. PrepareMend saves a new snapshot and reads it back, if the log or a snapshot is damaged.
//  3. Mend moves the damaged files aside and writes replacements from memory.

// uncachedFS reads from the disk and not from the page cache, where the system allows it. It calls pace before each
// read.
type uncachedFS struct {
	vfs.FS
	pace func(bytes int) error
}

func (c uncachedFS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := c.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	if d, ok := f.(vfs.CacheDropper); ok {
		_ = d.DropCache() // on failure the scrub reads cached pages, which is the best it can do
	}
	return uncachedFile{f, c.pace}, nil
}

type uncachedFile struct {
	vfs.File
	pace func(bytes int) error
}

func (c uncachedFile) ReadAt(p []byte, off int64) (int, error) {
	if err := c.pace(len(p)); err != nil {
		return 0, &fs.PathError{Op: "pace", Err: err}
	}
	return c.File.ReadAt(p, off)
}

// Scrub reads all files of a running server, and returns the damage that it finds. It calls pace before each read, and
// skips what it cannot read for other reasons, such as an error of pace. It may run concurrently with all other
// methods. A file that is changing may look damaged, so damage counts only if a second read finds it at the same place.
func (s *Store) Scrub(pace func(bytes int) error) (found []*Damage) {
	cold := uncachedFS{s.cfg.FS, pace}
	checks := []func() error{
		func() error { return s.scrubEpochs(cold) },
		func() error { _, _, err := Voters(cold, s.cfg.Dir); return err },
		func() error { return s.scrubLog(cold) },
	}
	for _, dir := range s.dirs() {
		checks = append(checks, func() error { return s.scrubID(dir) })
	}
	zs, _ := s.named(snapshotPrefix) // if listing fails, the snapshots known since Open are still checked
	zs = append(zs, s.validSnapshots()...)
	slices.Sort(zs)
	for _, z := range slices.Compact(zs) {
		checks = append(checks, func() error { return s.scrubSnapshot(cold, z) })
	}
	for _, check := range checks {
		if first, ok := errors.AsType[*Damage](check()); ok {
			if again, ok := errors.AsType[*Damage](check()); ok && first.place() == again.place() {
				found = append(found, again)
			}
		}
	}
	return found
}

func (d *Damage) place() string {
	if c, ok := errors.AsType[*wal.CorruptError](d); ok {
		return fmt.Sprint(c.File, "@", c.Offset)
	}
	return d.Path
}

func (s *Store) scrubID(dir string) error {
	path := filepath.Join(dir, myidFile)
	id, ok, err := s.readNumber(path)
	if err == nil && (!ok || id != int64(s.cfg.ID)) {
		return damagef(path, "missing, or names another server than %d", s.cfg.ID)
	}
	return err
}

func (s *Store) scrubEpochs(cold vfs.FS) error {
	written := s.hasEpochs.Load()
	_, err := readEpochs(cold, s.path(epochsFile))
	if written && errors.Is(err, fs.ErrNotExist) {
		return damagef(s.path(epochsFile), "the file is missing")
	}
	return err
}

// scrubSnapshot compares a snapshot's checksum with the one from its first read or write since Open. Only a first read
// decodes the tree. It does not add the snapshot to mu.valid, since Purge may have removed the file meanwhile.
func (s *Store) scrubSnapshot(cold vfs.FS, z zab.Zxid) error {
	path, into := s.snapshotPath(z), s.cfg.Check
	want, known := s.checksum(z)
	if !known {
		s.mu.Lock()
		want, known = s.mu.scrubbed[z]
		s.mu.Unlock()
	}
	if known || into == nil {
		into = func(_ zab.Zxid, r io.Reader) error { _, err := io.Copy(io.Discard, r); return err }
	}

	sum, err := readSnapshot(cold, path, z, into)
	switch _, still := s.checksum(z); {
	case still && errors.Is(err, fs.ErrNotExist):
		return damagef(path, "the file is missing")
	case err == nil && known && sum != want:
		return damagef(path, "checksum %08x, and %08x was written", sum, want)
	case err == nil && !known:
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.mu.scrubbed == nil {
			s.mu.scrubbed = make(map[zab.Zxid]uint32)
		}
		s.mu.scrubbed[z] = sum
	}
	return err
}

// scrubLog reads the log as the next start would: through its manifest, and not through open files.
func (s *Store) scrubLog(cold vfs.FS) (err error) {
	dir := s.logPath()
	synced, _ := s.log().Synced()
	if _, err := cold.ReadDir(dir); errors.Is(err, fs.ErrNotExist) {
		return damagef(dir, "the log is missing")
	}
	log, err := wal.Open(dir, wal.Config{FS: cold, NoLock: true, ReadOnly: true})
	if err != nil {
		return classify(dir, err)
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	if last, _ := log.Last(); last < synced {
		return damagef(dir, "the log ends at %v, and was durable up to %v", zab.Zxid(last), zab.Zxid(synced))
	}
	first, _ := log.First()
	for _, err := range log.All(first) {
		if err != nil {
			return classify(dir, err)
		}
	}
	return nil
}

// verify reads back the newest snapshot and the log. Nothing else may change the log meanwhile.
func (s *Store) verify() error {
	cold := uncachedFS{s.cfg.FS, func(int) error { s.progress(); return nil }}
	if z := s.newestSnapshot(); z != 0 {
		if err := s.scrubSnapshot(cold, z); err != nil {
			return err
		}
	}
	return s.scrubLog(cold)
}

// Found returns the damage that Open found but could work around. Pass it to Mend.
func (s *Store) Found() []*Damage { return s.found }

// Memory is the state of a running server from which Mend rebuilds the log.
type Memory struct {
	Applied zab.Zxid    // of the snapshot that PrepareMend has saved
	Entries []zab.Entry // the durable ones above Applied
}

// isHistory reports whether the damage is to the log or to a snapshot.
func (d *Damage) isHistory() bool {
	name := filepath.Base(d.Path)
	return name == logDir || strings.HasPrefix(name, snapshotPrefix)
}

// PrepareMend is the slow part of a mend, whose duration grows with the tree. If the history is damaged, it saves the
// snapshot at z and reads it back, after which nothing older is needed. It may run concurrently with the Store's other
// methods, as SaveSnapshot may.
func (s *Store) PrepareMend(found []*Damage, z zab.Zxid, snapshot func(io.Writer) error, now time.Time) error {
	for _, dir := range s.dirs() {
		if err := vfs.MakeDir(s.cfg.FS, dir); err != nil {
			return err
		}
	}
	if fresh := s.snapshotPath(z); slices.ContainsFunc(found, func(d *Damage) bool { return d.Path == fresh }) {
		stamp, err := s.newStamp(now)
		if err == nil {
			err = s.moveAside(fresh, stamp)
		}
		if err != nil {
			return err
		}
	}
	if z == 0 || !slices.ContainsFunc(found, (*Damage).isHistory) {
		return nil
	}
	if err := s.SaveSnapshot(z, snapshot); err != nil {
		return err
	}
	return s.scrubSnapshot(uncachedFS{s.cfg.FS, func(int) error { return nil }}, z)
}

// Mend sets damaged files aside, and writes new ones from memory. A crash leaves the directory no worse than it was.
// Call PrepareMend before it and SetVoters after it. Neither SaveSnapshot nor Purge may run concurrently with it.
func (s *Store) Mend(found []*Damage, m Memory, now time.Time) error {
	stamp, err := s.newStamp(now)
	if err != nil {
		return err
	}

	var history []string
	for _, d := range found {
		name := filepath.Base(d.Path)
		if d.isHistory() {
			history = append(history, d.Path)
			continue
		}
		if err = s.moveAside(d.Path, stamp); err == nil && name == myidFile {
			err = s.writeMyID(filepath.Dir(d.Path))
		} else if err == nil && name == epochsFile {
			err = s.writeEpochs(s.epochs, s.epochStart)
		}
		if err != nil {
			return err
		}
	}

	if len(history) == 0 {
		return nil
	}
	return s.mendHistory(history, m, stamp)
}

// mendHistory sets aside the damaged paths, which the new snapshot has made unnecessary.
func (s *Store) mendHistory(paths []string, m Memory, stamp string) error {
	fresh := s.snapshotPath(m.Applied)
	for _, path := range paths {
		var err error
		if path == s.logPath() {
			err = s.replaceLog(m)
		} else if path != fresh {
			err = s.moveAside(path, stamp)
		}
		if err != nil {
			return err
		}
	}
	for _, z := range s.validSnapshots() {
		if z != m.Applied && slices.Contains(paths, s.snapshotPath(z)) {
			s.forget(z)
		}
	}
	return nil
}

// replaceLog builds a log of the entries above the snapshot. The rename to newLogSuffix is the commit point: from then
// on openLog puts it in the old one's place.
func (s *Store) replaceLog(m Memory) error {
	building := s.logPath() + temporary
	if err := s.removeAll(building); err != nil {
		return err
	}
	log, err := wal.Open(building, wal.Config{FS: s.cfg.FS, Logger: s.cfg.Logger})
	if err != nil {
		return err
	}
	if err := errors.Join(s.appendTo(log, m.Entries), log.Close()); err != nil {
		return err
	}
	if err := s.rebase(m.Applied); err != nil {
		return err
	}
	s.failed = &failure{ceiling: uint64(zxidMax)}
	if n := len(m.Entries); n > 0 {
		s.failed.floor = uint64(m.Entries[n-1].Zxid)
	}
	if err := s.cfg.FS.Rename(building, s.logPath()+newLogSuffix); err != nil {
		return err
	}
	return s.reopen()
}

// adoptNewLog finishes replaceLog, if that has reached its commit point. The old log is not open.
func (s *Store) adoptNewLog() error {
	dir := s.logPath()
	if _, err := s.cfg.FS.ReadDir(dir + newLogSuffix); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err // keep the old log, since it is unknown whether a new one exists
	}
	stamp, err := s.newStamp(time.Now())
	if err == nil {
		err = vfs.SyncDir(s.cfg.FS, filepath.Dir(dir))
	}
	if err == nil {
		err = s.moveAside(dir, stamp)
	}
	if err == nil {
		err = s.cfg.FS.Rename(dir+newLogSuffix, dir)
	}
	return err // openLog syncs the directory
}
