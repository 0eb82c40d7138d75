package txnlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A running server rarely reads its files, so damage could stay hidden until a restart, when the intact copy in memory
// is gone. The Store finds and repairs damage while that copy exists:
//  1. Scrub reads every file from the disk.
//  2. PrepareRewrite saves a new snapshot and reads it back, if the log or a snapshot is damaged.
//  3. Rewrite moves the damaged files aside and writes replacements from memory.

// uncachedFS reads from the disk and not from the page cache, where the system allows it. It calls pace before each
// read. pace may wait to limit the rate, or return an error to end the reading.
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
	uncached := uncachedFS{s.cfg.FS, pace}
	checks := []func() error{
		func() error { return s.scrubEpochs(uncached) },
		func() error { _, _, err := Voters(uncached, s.cfg.Dir); return err },
		func() error { return s.scrubLog(uncached) },
	}
	for _, dir := range s.dirs() {
		checks = append(checks, func() error { return s.scrubID(dir) })
	}
	snapshots, _ := s.listZxids(snapshotPrefix) // if listing fails, the snapshots known since Open are still checked
	snapshots = append(snapshots, s.validSnapshots()...)
	slices.Sort(snapshots)
	for _, z := range slices.Compact(snapshots) {
		checks = append(checks, func() error { return s.scrubSnapshot(uncached, z) })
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

// place returns where the damage is, as exactly as that is known.
func (d *Damage) place() string {
	if c, ok := errors.AsType[*wal.CorruptError](d); ok {
		return fmt.Sprint(c.File, "@", c.Offset)
	}
	return d.Path
}

func (s *Store) scrubID(dir string) error {
	path := filepath.Join(dir, myidFile)
	id, ok, err := s.readMyID(path)
	if err != nil {
		return err
	}
	if !ok || id != int64(s.cfg.ID) {
		return damagef(path, "missing, or names another server than %d", s.cfg.ID)
	}
	return nil
}

func (s *Store) scrubEpochs(uncached vfs.FS) error {
	written := s.hasEpochs.Load()
	_, err := readEpochs(uncached, s.path(epochsFile))
	if written && errors.Is(err, fs.ErrNotExist) {
		return damagef(s.path(epochsFile), "the file is missing")
	}
	return err
}

// scrubSnapshot compares a snapshot's checksum with the one from its first read or write since Open. If there is none
// yet, it decodes the tree instead, and keeps the checksum for the next time.
func (s *Store) scrubSnapshot(uncached vfs.FS, z zab.Zxid) error {
	path := s.snapshotPath(z)
	want, known := s.expectedChecksum(z)
	consume := func(_ zab.Zxid, r io.Reader) error { _, err := io.Copy(io.Discard, r); return err }
	if !known && s.cfg.Check != nil {
		consume = s.cfg.Check
	}

	sum, err := readSnapshot(uncached, path, z, consume)
	_, mustExist := s.snapshotChecksum(z) // Purge forgets a snapshot before it removes the file
	switch {
	case mustExist && errors.Is(err, fs.ErrNotExist):
		return damagef(path, "the file is missing")
	case err != nil:
		return err
	case !known:
		s.noteScrubbed(z, sum)
	case sum != want:
		return damagef(path, "checksum %08x, and %08x was written", sum, want)
	}
	return nil
}

// expectedChecksum returns the checksum of a snapshot that the Store has written or read, or else that a scrub has.
func (s *Store) expectedChecksum(z zab.Zxid) (sum uint32, known bool) {
	if sum, known = s.snapshotChecksum(z); known {
		return sum, true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	sum, known = s.mu.scrubbed[z]
	return sum, known
}

// noteScrubbed keeps a checksum apart from those of the snapshots that must exist: Purge may have removed this file.
func (s *Store) noteScrubbed(z zab.Zxid, sum uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.scrubbed == nil {
		s.mu.scrubbed = make(map[zab.Zxid]uint32)
	}
	s.mu.scrubbed[z] = sum
}

// scrubLog reads the log as the next start would: through its manifest, and not through open files.
func (s *Store) scrubLog(uncached vfs.FS) (err error) {
	dir := s.logPath()
	synced, _ := s.log().Synced()
	if _, err := uncached.ReadDir(dir); errors.Is(err, fs.ErrNotExist) {
		return damagef(dir, "the log is missing")
	}
	log, err := wal.Open(dir, wal.Config{FS: uncached, NoLock: true, ReadOnly: true})
	if err != nil {
		return classify(dir, err)
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	if last, _ := log.Last(); last < synced {
		return damagef(dir, "the log ends at %v, and was durable up to %v", zab.Zxid(last), zab.Zxid(synced))
	}
	r := log.NewReader(0)
	defer r.Close()
	for {
		_, err := r.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return classify(dir, err)
		}
	}
}

// verifyHistory reads back the newest snapshot and the log. Nothing else may change the log meanwhile.
func (s *Store) verifyHistory() error {
	uncached := uncachedFS{s.cfg.FS, func(int) error { s.progress(); return nil }}
	if z := s.newestSnapshot(); z != 0 {
		if err := s.scrubSnapshot(uncached, z); err != nil {
			return err
		}
	}
	return s.scrubLog(uncached)
}

// DamageAtOpen returns the damage that Open found but could work around. Pass it to Rewrite.
func (s *Store) DamageAtOpen() []*Damage { return s.damageAtOpen }
