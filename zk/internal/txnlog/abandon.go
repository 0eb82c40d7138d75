package txnlog

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A server with damaged files may have forgotten what it acknowledged, so it must not vote until it has a verified copy
// of the history (R19). Marker files make the repair survive a crash at any step:
//  1. Abandon creates damaged-<stamp>, and renames the server's files to aside-<stamp>.*.
//  2. It creates repairing-<stamp> and removes the first marker.
//  3. The server starts empty and without a vote, and copies the history from a leader.
//  4. SetEpochs reads the copy back, records that the server may vote (the voter mark), and removes the second marker.

// A stamp is a time in stampLayout. It names one set of damaged files.
const (
	damagedPrefix   = "damaged-"   // + stamp: marker, the files are being set aside
	repairingPrefix = "repairing-" // + stamp: marker, they are set aside and the new copy is not verified yet
	salvagedFile    = "salvaged"   // marker: Salvage has written the history
	asidePrefix     = "aside-"     // + stamp + "." + the file's former name

	asideSetsMax = 3 // how many sets of damaged files pruneDamaged keeps
)

// listStamps returns the stamps that follow one of the prefixes in the names of the server's files, oldest first.
func (s *Store) listStamps(prefixes ...string) (stamps []string, err error) {
	for _, dir := range s.dirs() {
		names, err := s.cfg.FS.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, name := range names {
			for _, prefix := range prefixes {
				if stamp := stampOf(name, prefix); stamp != "" {
					stamps = append(stamps, stamp)
				}
			}
		}
	}
	slices.Sort(stamps)
	return slices.Compact(stamps), nil
}

// newStamp returns a stamp that is later than all in use, even if the clock has gone back.
func (s *Store) newStamp(now time.Time) (string, error) {
	used, err := s.listStamps(asidePrefix, damagedPrefix, repairingPrefix)
	stamp := now.UTC().Format(stampLayout)
	if n := len(used); n > 0 && used[n-1] >= stamp {
		last, _ := time.Parse(stampLayout, used[n-1]) // listStamps has parsed it
		stamp = last.Add(time.Second).Format(stampLayout)
	}
	return stamp, err
}

func asidePath(path, stamp string) string {
	return filepath.Join(filepath.Dir(path), asidePrefix+stamp+"."+filepath.Base(path))
}

// moveAside renames a file or the log's directory, if it exists. That needs no free space.
func (s *Store) moveAside(path, stamp string) error {
	names, err := s.cfg.FS.ReadDir(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !slices.Contains(names, filepath.Base(path)) {
		return nil
	}

	aside := asidePath(path, stamp)
	for slices.Contains(names, filepath.Base(aside)) { // a crash has left both names, and a rename would do nothing
		aside += "+"
	}
	if err := s.cfg.FS.Rename(path, aside); err != nil {
		return err
	}
	return vfs.SyncDir(s.cfg.FS, filepath.Dir(path))
}

// Abandon sets aside the whole history of a server that does not run, and marks the directory as under repair. The next
// Open finds an empty history with zab.Recovered.Repairing, until SetEpochs has verified a new one. If a crash
// interrupts Abandon, Open finishes it.
func Abandon(cfg Config, now time.Time) (err error) {
	s, err := lockStore(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	for _, dir := range s.dirs() {
		err := s.checkID(dir)
		if err == nil || IsDamage(err) || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		// The files of another server must stay. A wrong myid is mere damage if the epochs file names this server.
		ownByEpochs := dir == cfg.Dir && s.epochsOwner() == cfg.ID
		if !ownByEpochs {
			return err
		}
	}
	return s.abandon(now)
}

// checkLogUnused returns an error if a running server has the log open. Two servers may be configured with one LogDir.
func (s *Store) checkLogUnused() error {
	if s.cfg.LogDir == "" {
		return nil
	}
	lock, err := vfs.LockShared(s.cfg.FS, filepath.Join(s.logPath(), logLockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return lock.Close()
}

// abandon is Abandon for a locked store. It first finishes an earlier call that a crash has interrupted.
func (s *Store) abandon(now time.Time) error {
	if err := s.checkLogUnused(); err != nil {
		return err
	}
	if err := s.finishAbandon(); err != nil {
		return err
	}
	stamp, err := s.newStamp(now)
	if err != nil {
		return err
	}
	if err := vfs.WriteFile(s.cfg.FS, s.path(damagedPrefix+stamp), nil); err != nil {
		return err
	}
	return s.finishAbandon()
}

// finishAbandon moves the files aside if Abandon's marker exists. The epochs move before the history, so that an older
// release, which ignores the markers, does not vote either.
func (s *Store) finishAbandon() error {
	begun, err := s.listStamps(damagedPrefix)
	if err != nil || len(begun) == 0 {
		return err
	}

	names, err := s.cfg.FS.ReadDir(s.cfg.Dir)
	if err != nil {
		return err
	}
	paths := []string{s.path(initializeFile), s.path(epochsFile), s.path(clearFile), s.path(votersFile), s.path(salvagedFile)}
	for _, name := range names {
		if isSnapshotOrBase(name) {
			paths = append(paths, s.path(name))
		}
	}
	paths = append(paths, s.logPath(), s.logPath()+newLogSuffix)

	for _, dir := range s.dirs() {
		if s.checkID(dir) != nil { // an intact myid stays
			paths = append(paths, filepath.Join(dir, myidFile))
		}
	}
	stamp := begun[0]
	for _, path := range paths {
		if err := s.moveAside(path, stamp); err != nil {
			return err
		}
	}

	// Not a rename of the old marker: a crash in a rename may lose both names.
	if err := vfs.WriteFile(s.cfg.FS, s.path(repairingPrefix+stamp), nil); err != nil {
		return err
	}
	return vfs.Remove(s.cfg.FS, s.path(damagedPrefix+stamp))
}

// Repairing reports whether the server of the directory dir is under repair.
func Repairing(fsys vfs.FS, dir string) (bool, error) {
	markers, err := (&Store{cfg: Config{FS: fsys, Dir: dir}}).listStamps(damagedPrefix, repairingPrefix)
	return len(markers) > 0, err
}

// Salvaged reports whether the server is under repair, and holds what Salvage has kept.
func (s *Store) Salvaged() bool {
	_, err := fileSize(s.cfg.FS, s.path(salvagedFile))
	return s.repairing && err == nil
}

// finishRepair removes the repair's marker files. The epochs file must already have the voter mark.
func (s *Store) finishRepair() error {
	stamps, err := s.listStamps(repairingPrefix)
	for _, stamp := range stamps {
		err = errors.Join(err, s.remove(s.path(repairingPrefix+stamp)))
	}
	if err := errors.Join(err, s.remove(s.path(salvagedFile))); err != nil {
		return err
	}
	s.repairing = false
	return nil
}

// pruneDamaged removes all but the newest sets of damaged files. No age deletes a set, which may be the last copy of
// acknowledged entries (R38). During a repair it keeps the set with which the repair began, and all older ones. Newer
// sets are only copies that have failed.
func (s *Store) pruneDamaged() error {
	stamps, err := s.listStamps(asidePrefix)
	markers, merr := s.listStamps(damagedPrefix, repairingPrefix)
	if err = errors.Join(err, merr); err != nil {
		return err
	}
	for i, stamp := range stamps {
		recent := len(stamps)-i <= asideSetsMax
		neededByRepair := len(markers) > 0 && stamp <= markers[0]
		if recent || neededByRepair {
			continue
		}
		for _, dir := range s.dirs() {
			names, derr := s.cfg.FS.ReadDir(dir)
			err = errors.Join(err, derr)
			for _, name := range names {
				if stampOf(name, asidePrefix) == stamp {
					err = errors.Join(err, s.removeAll(filepath.Join(dir, name)))
				}
			}
		}
	}
	return err
}
