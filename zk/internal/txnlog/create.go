package txnlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server with an empty directory does not vote, because it may have lost its disk. Create and Seed prepare a new
// directory whose server may vote from its first start.

// Create prepares dir for the first start of a new ensemble by writing the bootstrap mark. It does nothing unless
// bootstrap is set and dir is Fresh. The directory itself becomes durable with Open.
func Create(fsys vfs.FS, dir string, bootstrap bool) error {
	fresh, err := Fresh(fsys, dir)
	if err != nil || !fresh || !bootstrap {
		return err
	}
	if err := fsys.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return writeMarker(fsys, filepath.Join(dir, initializeFile))
}

// HasBootstrapMark reports whether dir has the bootstrap mark, which lets a server of a new ensemble vote although it
// is Fresh.
func HasBootstrapMark(fsys vfs.FS, dir string) (bool, error) {
	names, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return slices.Contains(names, initializeFile), err
}

// Fresh reports whether dir holds no state. A bootstrap mark is no state, nor is one that a crash has left unfinished.
func Fresh(fsys vfs.FS, dir string) (bool, error) {
	names, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	// The lock and the file that reserves disk space are no state either.
	for _, n := range litter.Without(names) {
		if n != lockFile && strings.TrimSuffix(n, tempSuffix) != initializeFile && n != reserve.FileName {
			return false, err
		}
	}
	return true, err
}

// Seed initializes the empty directory cfg.Dir with the snapshot at z that write produces. The server will vote, so the
// snapshot must hold the complete history. If Seed is interrupted, the server does not vote. The first
// leader chooses an epoch above both z and accepted.
func Seed(cfg Config, z zab.Zxid, accepted uint32, write func(io.Writer) error) (err error) {
	s, err := lockStore(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()

	if err := s.checkEmpty(); err != nil {
		return err
	}
	if err := s.writeMyID(cfg.Dir); err != nil {
		return err
	}
	if err := s.SaveSnapshot(z, write); err != nil {
		return err
	}
	if err := s.SetVoters(nil); err != nil { // no server has acknowledged anything, so empty ones may adopt the history
		return err
	}
	// Recovery takes a log that begins with epoch 1, counter 1 for a complete history, which needs no snapshot.
	// Recording at least epoch 1 here makes the first leader choose a later one.
	epoch := max(z.Epoch(), 1)
	return s.SetEpochs(zab.Epochs{Accepted: max(epoch, accepted), Current: epoch, VoterMark: true})
}

// checkEmpty returns an error if the directory holds any state, or if there is an old log, whose entries would be
// replayed on top of the seed.
func (s *Store) checkEmpty() error {
	fresh, err := Fresh(s.cfg.FS, s.cfg.Dir)
	if err != nil {
		return err
	}
	if !fresh {
		return fmt.Errorf("%s: directory is not empty", s.cfg.Dir)
	}

	names, err := s.cfg.FS.ReadDir(s.logPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if len(litter.Without(names)) > 0 {
		return fmt.Errorf("%s: there is a log", s.logPath())
	}
	return nil
}
