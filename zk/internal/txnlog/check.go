package txnlog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Check reads a stopped server's files, the snapshots with cfg.Check, and calls checked for each file and for the log.
// If all are whole, it checks that together they are a history without a hole. It changes nothing, and ignores cfg.ID
// and cfg.Restore.
func Check(cfg Config, checked func(path, summary string, err error)) {
	s, whole := &Store{cfg: cfg}, true
	report := func(path, summary string, err error) {
		whole = whole && err == nil
		checked(path, summary, err)
	}
	if lock, err := vfs.LockShared(cfg.FS, s.path(lockFile)); err == nil {
		defer lock.Close()
	} else if !errors.Is(err, fs.ErrNotExist) { // a copy need not have it
		report(cfg.Dir, "", fmt.Errorf("the server must not run: %w", err))
		return
	}
	id, _, err := s.readNumber(s.path(myidFile))
	report(s.path(myidFile), "", err)
	_, err = s.recoverEpochs()
	report(s.path(epochsFile), "", err)
	_, _, err = Voters(cfg.FS, cfg.Dir)
	report(s.path(votersFile), "", err)
	snapshots, err := s.named(snapshotPrefix)
	if err != nil {
		report(cfg.Dir, "", err)
	}
	for _, z := range snapshots {
		report(s.snapshotPath(z), fmt.Sprintf("%s: a snapshot\n", s.snapshotPath(z)), s.read(z, cfg.Check))
	}
	dir := filepath.Join(cmp.Or(cfg.LogDir, cfg.Dir), logDir)
	if log, err := wal.Check(cfg.FS, dir); err == nil {
		report(dir, log.String(), log.Err())
	} else if !errors.Is(err, fs.ErrNotExist) { // Read knows whether there has to be one
		report(dir, "", err)
	}
	if !whole {
		return
	}
	cfg.ID, cfg.Restore = zab.ServerID(id), func(zab.Zxid, io.Reader) error { return nil }
	if _, err := Read(cfg, func(zab.Entry) error { return nil }); err != nil {
		report(dir, "", err)
	}
}
