package txnlog

import (
	"errors"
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

// A running server replaces damaged files from its memory, and keeps its vote. So a crash must never leave less history
// (log and snapshots) than there was.
//  1. If the history is damaged, PrepareRewrite saves and verifies a new snapshot.
//  2. Rewrite replaces the damaged small files, such as those with the server's id and its epochs.
//  3. If the log is damaged, Rewrite builds a new one beside it, and commits that by one rename (replaceLog).
//
// The damaged files are kept: moveAside gives each a name with a stamp, which is derived from the time.

// Memory is the state of a running server from which Rewrite rebuilds the log.
type Memory struct {
	Applied zab.Zxid    // the zxid of the snapshot that PrepareRewrite has saved
	Entries []zab.Entry // the durable entries after Applied
}

// isHistory reports whether the damage is to the log or to a snapshot.
func (d *Damage) isHistory() bool {
	name := filepath.Base(d.Path)
	return name == logDir || strings.HasPrefix(name, snapshotPrefix)
}

// PrepareRewrite is the slow part of a rewrite, whose duration grows with the tree. If the history is damaged, it saves
// the snapshot at z and reads it back, after which nothing older is needed. It may run concurrently with the Store's
// other methods, as SaveSnapshot may.
func (s *Store) PrepareRewrite(found []*Damage, z zab.Zxid, snapshot func(io.Writer) error, now time.Time) error {
	for _, dir := range s.dirs() {
		if err := vfs.MakeDir(s.cfg.FS, dir); err != nil {
			return err
		}
	}

	// The new snapshot must not overwrite a damaged file of the same name.
	if fresh := s.snapshotPath(z); slices.ContainsFunc(found, func(d *Damage) bool { return d.Path == fresh }) {
		stamp, err := s.newStamp(now)
		if err != nil {
			return err
		}
		if err := s.moveAside(fresh, stamp); err != nil {
			return err
		}
	}
	if z == 0 || !slices.ContainsFunc(found, (*Damage).isHistory) { // at zxid 0, nothing has been applied
		return nil
	}
	if err := s.SaveSnapshot(z, snapshot); err != nil {
		return err
	}
	// Verify what the disk holds and not the cache, at full speed.
	unpaced := func(int) error { return nil }
	return s.scrubSnapshot(uncachedFS{s.cfg.FS, unpaced}, z)
}

// Rewrite sets damaged files aside, and writes new ones from memory. A crash leaves the directory no worse than it was.
// Call PrepareRewrite before it and SetVoters after it. Neither SaveSnapshot nor Purge may run concurrently with it.
func (s *Store) Rewrite(found []*Damage, m Memory, now time.Time) error {
	stamp, err := s.newStamp(now)
	if err != nil {
		return err
	}

	var history []string
	for _, d := range found {
		if d.isHistory() {
			history = append(history, d.Path)
			continue
		}
		if err := s.rewriteSmallFile(d.Path, stamp); err != nil {
			return err
		}
	}

	if len(history) == 0 {
		return nil
	}
	return s.rewriteHistory(history, m, stamp)
}

// rewriteSmallFile sets a damaged file aside, and writes it again if the Store knows its content.
func (s *Store) rewriteSmallFile(path, stamp string) error {
	if err := s.moveAside(path, stamp); err != nil {
		return err
	}
	switch filepath.Base(path) {
	case myidFile:
		return s.writeMyID(filepath.Dir(path))
	case epochsFile:
		return s.writeEpochs(s.epochs, s.epochStart)
	}
	return nil // the caller of Rewrite writes the voters
}

// rewriteHistory sets aside the damaged paths, which the new snapshot has made unnecessary.
func (s *Store) rewriteHistory(paths []string, m Memory, stamp string) error {
	fresh := s.snapshotPath(m.Applied)
	for _, path := range paths {
		var err error
		if path == s.logPath() {
			err = s.replaceLog(m)
		} else if path != fresh { // PrepareRewrite has replaced a damaged file of that name
			err = s.moveAside(path, stamp)
		}
		if err != nil {
			return err
		}
	}
	for _, z := range s.validSnapshots() {
		if z != m.Applied && slices.Contains(paths, s.snapshotPath(z)) {
			s.forgetSnapshot(z)
		}
	}
	return nil
}

// replaceLog builds a log of the entries above the snapshot. The rename to newLogSuffix is the commit point: from then
// on openLog puts it in the old one's place.
func (s *Store) replaceLog(m Memory) error {
	building := s.logPath() + tempSuffix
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
	// The new log lacks the entries up to Applied. The marker tells recovery not to begin from an older snapshot.
	if err := s.writeBaseMarker(m.Applied); err != nil {
		return err
	}

	// Marking the log as failed makes the store open it again, and check that the new log has all entries.
	s.logFailure = &failure{truncateAfter: uint64(zxidMax)} // truncates nothing
	if n := len(m.Entries); n > 0 {
		s.logFailure.mustReach = uint64(m.Entries[n-1].Zxid)
	}
	if err := s.cfg.FS.Rename(building, s.logPath()+newLogSuffix); err != nil {
		return err
	}
	return s.reopenIfFailed()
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
	if err != nil {
		return err
	}
	if err := vfs.SyncDir(s.cfg.FS, filepath.Dir(dir)); err != nil {
		return err
	}
	if err := s.moveAside(dir, stamp); err != nil {
		return err
	}
	return s.cfg.FS.Rename(dir+newLogSuffix, dir) // openLog syncs the directory
}
