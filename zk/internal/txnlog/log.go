package txnlog

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// After a failed sync, the kernel may have dropped the written pages, and a second sync would report success without
// them. So the Store never syncs the same data twice. It records the failure (changeLog). The next write first opens
// the log again, checks that the durable entries are still there, and cuts off the rest (reopenIfFailed).

// newLogSuffix ends the name of a complete log that is to replace a damaged one, see Rewrite.
const newLogSuffix = ".new"

// failure describes a log that must be reopened after a failed write. The reopened log must not end before mustReach.
// Entries above truncateAfter may never have reached the disk, and are truncated.
type failure struct{ mustReach, truncateAfter uint64 }

// log returns the log, which may be a closed one after a failure. It is nil before the first one is open.
func (s *Store) log() *wal.Log { return s.opened.Load() }

// openLog opens the log. It does not create a new log in place of a lost one, because the server would then vote
// although it has forgotten what it acknowledged (R3).
func (s *Store) openLog() error {
	bases, err := s.listZxids(basePrefix)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := s.adoptNewLog(); err != nil { // finishes an interrupted replacement of a damaged log
		return err
	}

	dir := s.logPath()
	hadLog := len(bases) > 0 || s.log() != nil // a base marker is written only once there is a log
	if _, err := s.cfg.FS.ReadDir(dir); hadLog && errors.Is(err, fs.ErrNotExist) {
		return s.missingLog()
	}
	if err := s.cfg.FS.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := vfs.SyncDir(s.cfg.FS, filepath.Dir(dir)); err != nil { // Open has synced the directories above
		return err
	}

	// A separate LogDir needs its own lock, because two servers on one host may be configured with the same one.
	cfg := wal.Config{FS: s.cfg.FS, SegmentBytes: s.cfg.SegmentBytes, NoLock: s.cfg.LogDir == "", ParentDurable: true, DirDurable: true}
	if s.logFailure == nil { // a reopened log stays silent, or each retry would log the same failure
		cfg.Logger = s.cfg.Logger
	}
	log, err := wal.Open(dir, cfg)
	if err != nil {
		return classify(dir, err)
	}
	s.opened.Store(log)
	return nil
}

// missingLog returns the error for a log that is not where it should be. A LogDir that was added, changed, dropped or
// not mounted does not count as damage. That mistake may affect all servers at once, and then none could repair
// another.
func (s *Store) missingLog() error {
	dir := s.logPath()
	defaultPath := s.path(logDir) // where the log is without a LogDir
	_, err := s.cfg.FS.ReadDir(defaultPath)
	isLogDirItself := defaultPath == filepath.Clean(s.cfg.LogDir)
	if leftBehind := err == nil && !isLogDirItself; leftBehind {
		return fmt.Errorf("%s: the log is missing, and there is one in %s: move it, or start without a directory for the log", dir, defaultPath)
	}
	_, err = fileSize(s.cfg.FS, s.path(elsewhereFile))
	hadLogDir := !errors.Is(err, fs.ErrNotExist)
	if s.hasLogDir() || hadLogDir {
		return fmt.Errorf("%s: the log is missing: name and mount the directory that has it (dataLogDir). If it is lost, move %s away, "+
			"and the server copies the znodes from the others; for a standalone server run vivarium repair", dir, s.cfg.Dir)
	}
	return damagef(dir, "the log is missing")
}

// noteLogDir records whether the log has a directory of its own, for missingLog.
func (s *Store) noteLogDir() error {
	path := s.path(elsewhereFile)
	switch _, err := fileSize(s.cfg.FS, path); {
	case s.hasLogDir() && errors.Is(err, fs.ErrNotExist):
		return vfs.WriteFile(s.cfg.FS, path, nil)
	case !s.hasLogDir() && err == nil:
		return vfs.Remove(s.cfg.FS, path)
	}
	return nil
}

// changeLog applies f to the log; f must preserve the entries up to keep. If an earlier change has failed, changeLog
// first reopens the log and truncates what that change may have appended. So a failed sync is never repeated: the
// caller's next attempt writes the entries again, from memory.
func (s *Store) changeLog(keep zab.Zxid, f func(*wal.Log) error) error {
	if err := s.reopenIfFailed(); err != nil {
		return err
	}
	log := s.log()
	last, _ := log.Last()
	err := f(log)
	if err == nil {
		return nil
	}
	// A log that has only run out of resources, such as space, stays usable unless it reports ErrPoisoned.
	if errors.Is(err, wal.ErrPoisoned) || !vfs.Exhausted(err) {
		s.logFailure = &failure{mustReach: min(last, uint64(keep)), truncateAfter: last}
	}
	return classify(s.logPath(), err)
}

// reopenIfFailed replaces a log that has failed.
func (s *Store) reopenIfFailed() error {
	if s.logFailure == nil {
		return nil
	}
	_ = s.log().Close() // the failure has been reported already
	if err := s.openLog(); err != nil {
		return err
	}
	last, _ := s.log().Last()
	if last < s.logFailure.mustReach {
		return damagef(s.logPath(), "the log ends at %v, and was durable up to %v", zab.Zxid(last), zab.Zxid(s.logFailure.mustReach))
	}
	if last > s.logFailure.truncateAfter {
		if err := s.log().TruncateAfter(s.logFailure.truncateAfter); err != nil {
			return classify(s.logPath(), err)
		}
	}
	s.logFailure = nil
	return nil
}

// zxidMax is above every zxid.
const zxidMax = zab.Zxid(1<<63 - 1)

// Append makes entries durable. It does not retain them.
func (s *Store) Append(entries []zab.Entry) error {
	return s.changeLog(zxidMax, func(log *wal.Log) error { return s.appendTo(log, entries) })
}

func (s *Store) appendTo(log *wal.Log, entries []zab.Entry) error {
	s.recs = s.recs[:0]
	for _, e := range entries {
		s.recs = append(s.recs, wal.Record{Key: uint64(e.Zxid), Payload: e.Data})
	}
	err := log.Append(s.recs...)
	clear(s.recs)
	if vfs.Exhausted(err) {
		log.RemoveSpare() // frees the space of an old segment that was kept for reuse
	}
	if err != nil {
		return err
	}
	return log.Sync()
}

// Truncate removes the entries above z (TRUNC).
func (s *Store) Truncate(z zab.Zxid) error {
	// epochStart is the stored zxid at which the log ended when the current epoch began. Lower it first, or the next
	// start would mistake the shorter log for a loss of entries.
	if z < s.epochStart {
		if err := s.writeEpochs(s.epochs, z); err != nil {
			return err
		}
	}
	return s.changeLog(z, func(log *wal.Log) error { return log.TruncateAfter(uint64(z)) })
}

// resetLog empties the log. The next entry must be above z.
func (s *Store) resetLog(z zab.Zxid) error {
	return s.changeLog(0, func(log *wal.Log) error { return log.Reset(uint64(z) + 1) })
}
