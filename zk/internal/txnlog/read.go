package txnlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Read restores the same snapshot as Open, and passes the later entries to apply, in order. It writes nothing, so the
// directory may be a copy or read-only, but its server must be stopped. An entry's data is valid until apply returns. A
// cfg.ID of 0 accepts any server's directory.
func Read(cfg Config, apply func(e zab.Entry) error) (rec zab.Recovered, err error) {
	s := &Store{cfg: cfg}
	if _, err := cfg.FS.ReadDir(cfg.Dir); err != nil {
		return rec, err
	}
	if err := s.lockShared(); err != nil {
		return rec, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()

	id, ok, err := s.readMyID(s.path(myidFile))
	if err != nil {
		return rec, err
	}
	if ok && cfg.ID != 0 && id != int64(cfg.ID) {
		return rec, fmt.Errorf("%s: directory belongs to server %d, not %d", s.path(myidFile), id, cfg.ID)
	}
	if rec, err = s.recoverEpochs(); err != nil {
		return rec, err
	}

	// A base marker is an empty file that says that the log must exist, and hold all entries after a zxid.
	bases, err := s.listZxids(basePrefix)
	if err != nil {
		return rec, err
	}
	if err := s.openLogToRead(len(bases) > 0); err != nil {
		return rec, err
	}

	if rec.Snapshot, err = s.restoreNewestSnapshot(bases); err != nil {
		return rec, err
	}
	for r, err := range s.log().All(uint64(rec.Snapshot) + 1) {
		if err != nil {
			return rec, err
		}
		if err := apply(zab.Entry{Zxid: zab.Zxid(r.Key), Data: r.Payload}); err != nil {
			return rec, err
		}
	}
	return rec, nil
}

// lockShared fails if a server runs in the directory, and otherwise keeps servers out until Close.
func (s *Store) lockShared() error {
	lock, err := vfs.LockShared(s.cfg.FS, s.path(lockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a copied directory may lack the lock file
	}
	if err != nil {
		return err
	}
	s.lock = lock
	return nil
}

// openLogToRead is openLog for Read. A directory that was made by Seed, and in which no server ran yet, has no log.
func (s *Store) openLogToRead(mustExist bool) (err error) {
	dir := s.logPath()
	var log *wal.Log
	_, err = s.cfg.FS.ReadDir(dir)
	switch {
	case !errors.Is(err, fs.ErrNotExist):
		log, err = wal.Open(dir, wal.Config{FS: s.cfg.FS, Logger: s.cfg.Logger, NoLock: s.cfg.LogDir == "", ReadOnly: true})
	case mustExist:
		err = damagef(dir, "the log is missing")
	default: // an empty log in memory stands in
		log, err = wal.Open(logDir, wal.Config{FS: vfs.NewMem()})
	}
	s.opened.Store(log)
	return err
}

// Check reads a stopped server's files, the snapshots with cfg.Check, and calls checked for each file and for the log.
// If all are intact, it checks that together they are a history without a gap. It changes nothing, and ignores cfg.ID
// and cfg.Restore.
func Check(cfg Config, checked func(path, summary string, err error)) {
	s := &Store{cfg: cfg}
	intact := true
	report := func(path, summary string, err error) {
		intact = intact && err == nil
		checked(path, summary, err)
	}

	if err := s.lockShared(); err != nil {
		report(cfg.Dir, "", fmt.Errorf("the server must not run: %w", err))
		return
	}
	defer s.Close()

	id, _, err := s.readMyID(s.path(myidFile))
	report(s.path(myidFile), "", err)
	_, err = s.recoverEpochs()
	report(s.path(epochsFile), "", err)
	// A directory under repair is incomplete, unless it holds what Salvage has kept of the damaged files.
	if s.repairing && !s.Salvaged() {
		report(cfg.Dir, "", damagef(cfg.Dir, "the server has set damaged files aside, and has no verified copy yet"))
	}
	_, _, err = Voters(cfg.FS, cfg.Dir)
	report(s.path(votersFile), "", err)

	snapshots, err := s.listZxids(snapshotPrefix)
	if err != nil {
		report(cfg.Dir, "", err)
	}
	for _, z := range snapshots {
		_, err := s.readSnapshot(z, cfg.Check)
		report(s.snapshotPath(z), fmt.Sprintf("%s: a snapshot\n", s.snapshotPath(z)), err)
	}

	dir := s.logPath()
	if log, err := wal.Check(cfg.FS, dir); err == nil {
		report(dir, log.String(), log.Err())
	} else if !errors.Is(err, fs.ErrNotExist) { // Read, below, decides whether a log must exist
		report(dir, "", err)
	}

	if !intact {
		return
	}
	cfg.ID = zab.ServerID(id)
	cfg.Restore = func(zab.Zxid, io.Reader) error { return nil }
	if _, err := Read(cfg, func(zab.Entry) error { return nil }); err != nil {
		report(dir, "", err)
	}
}
