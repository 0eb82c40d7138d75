package txnlog

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server that started on another server's directory would vote with promises that it never made. So the data
// directory, and the log's directory if there is one, name their server in the file myid. The epochs file repeats the
// id.

// checkOwner refuses the directories of another server, and writes myid into new directories.
func (s *Store) checkOwner() error {
	if err := s.checkDataDirOwner(); err != nil {
		return err
	}
	if !s.hasLogDir() {
		return nil
	}
	if err := vfs.MakeDir(s.cfg.FS, s.cfg.LogDir); err != nil {
		return err
	}
	err := s.checkID(s.cfg.LogDir)
	if errors.Is(err, fs.ErrNotExist) {
		return s.writeMyID(s.cfg.LogDir)
	}
	return err
}

// checkDataDirOwner is checkOwner for Config.Dir. If the epochs file names this server, a wrong or missing myid is only
// damage, which Rewrite repairs later.
func (s *Store) checkDataDirOwner() error {
	err := s.checkID(s.cfg.Dir)
	if err == nil {
		return nil
	}
	_, fromFileSystem := errors.AsType[*fs.PathError](err)
	switch {
	case fromFileSystem && !IsDamage(err): // such as a missing permission
		return err
	case s.epochsOwner() == s.cfg.ID:
		s.damageAtOpen = append(s.damageAtOpen, &Damage{Path: s.path(myidFile), Err: err})
		return nil
	case errors.Is(err, fs.ErrNotExist):
		return s.claimDataDir()
	}
	return err
}

// claimDataDir writes a missing myid, if the directory is new or under repair.
func (s *Store) claimDataDir() error {
	bases, err := s.listZxids(basePrefix) // a file base.<zxid> marks where a log begins
	repairing, rerr := Repairing(s.cfg.FS, s.cfg.Dir)
	if err := errors.Join(err, rerr); err != nil {
		return err
	}
	hasHistory := len(bases) > 0
	if hasHistory && !repairing {
		return damagef(s.path(myidFile), "the file is missing, so it is not known which server this data belongs to")
	}
	return s.writeMyID(s.cfg.Dir)
}

// checkID returns an error unless the myid file in dir names this server. The error wraps fs.ErrNotExist if the file is
// missing.
func (s *Store) checkID(dir string) error {
	path := filepath.Join(dir, myidFile)
	switch id, ok, err := s.readMyID(path); {
	case err != nil:
		return err
	case !ok:
		return fmt.Errorf("%s: %w", path, fs.ErrNotExist)
	case id != int64(s.cfg.ID):
		return fmt.Errorf("%s: directory belongs to server %d, not %d", path, id, s.cfg.ID)
	}
	return nil
}

// epochsOwner returns the server id in the epochs file, or 0 if the file has none or is unreadable.
func (s *Store) epochsOwner() zab.ServerID {
	e, _ := readEpochs(s.cfg.FS, s.path(epochsFile)) // e is zero after an error
	return e.server
}

func (s *Store) writeMyID(dir string) error {
	return vfs.WriteFile(s.cfg.FS, filepath.Join(dir, myidFile), fmt.Appendf(nil, "%d\n", s.cfg.ID))
}

// readMyID reads the server id in a myid file. ok is false if the file is missing.
func (s *Store) readMyID(path string) (n int64, ok bool, err error) {
	data, err := readSmall(s.cfg.FS, path, smallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	n, err = strconv.ParseInt(strings.TrimSpace(string(data)), 10, 64)
	if err != nil || n < 1 {
		return 0, false, damagef(path, "not a number of a server: %q", data)
	}
	return n, true, nil
}
