package txnlog

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The epochs file is epochsFormat, then startFormat. Older releases neither read nor write the second part.
const (
	epochsFormat = "accepted=%d\ncurrent=%d\nvoter=%t\n"
	startFormat  = "start=%d\n" // zab.Recovered.EpochStart
)

// readEpochs reads a file in the format of the epochs file. The error wraps fs.ErrNotExist if there is none.
func (s *Store) readEpochs(name string) (e zab.Epochs, start zab.Zxid, err error) {
	data, err := vfs.ReadFile(s.cfg.FS, s.path(name), smallFileMax)
	if err != nil {
		return e, 0, err
	}
	r := strings.NewReader(string(data))
	_, err = fmt.Fscanf(r, epochsFormat, &e.Accepted, &e.Current, &e.Voter)
	if err == nil && r.Len() > 0 {
		_, err = fmt.Fscanf(r, startFormat, &start)
	}
	if err != nil {
		return e, 0, fmt.Errorf("%s: not an epochs file: %q", s.path(name), data)
	}
	return e, start, nil
}

func (s *Store) recoverEpochs() (rec zab.Recovered, err error) {
	if s.epochs, s.epochStart, err = s.readEpochs(epochsFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return rec, err
	}
	rec = zab.Recovered{AcceptedEpoch: s.epochs.Accepted, CurrentEpoch: s.epochs.Current, HasEpochs: s.epochs.Voter, EpochStart: s.epochStart}
	_, err = vfs.ReadFile(s.cfg.FS, s.path(initializeFile), smallFileMax)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return rec, err
	}
	rec.Bootstrap = err == nil
	return rec, nil
}

// SetEpochs replaces the epochs file. With a new current epoch it notes where the history ends, so that a later start
// can tell if the log has lost a part of that. Once the file bears the voter mark, a bootstrap mark has done its work
// and goes.
func (s *Store) SetEpochs(e zab.Epochs) error {
	start := s.epochStart
	if e.Current != s.epochs.Current {
		start = s.last()
	}
	if err := s.writeEpochs(e, start); err != nil || !e.Voter {
		return err
	}
	return s.remove(s.path(initializeFile))
}

func (s *Store) writeEpochs(e zab.Epochs, start zab.Zxid) error {
	text := fmt.Appendf(nil, epochsFormat+startFormat, e.Accepted, e.Current, e.Voter, int64(start))
	err := vfs.WriteFile(s.cfg.FS, s.path(epochsFile), text)
	if err == nil {
		s.epochs, s.epochStart = e, start
	}
	return err
}

// last returns the zxid at which the history ends.
func (s *Store) last() zab.Zxid {
	z := s.newestSnapshot()
	if s.log != nil {
		if key, ok := s.log.Last(); ok {
			z = max(z, zab.Zxid(key))
		}
	}
	return z
}

// Clear removes the whole history and sets the epochs, which may be lower than before. If a crash interrupts it, Open
// finishes it. Neither SaveSnapshot nor Purge may run beside it.
func (s *Store) Clear(e zab.Epochs) error {
	if err := vfs.WriteFile(s.cfg.FS, s.path(clearFile), fmt.Appendf(nil, epochsFormat, e.Accepted, e.Current, e.Voter)); err != nil {
		return err
	}
	return s.finishClear()
}

// finishClear does the work of Clear if clearFile is there. The log is open.
func (s *Store) finishClear() error {
	e, _, err := s.readEpochs(clearFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := s.log.Reset(1); err != nil {
		return err
	}
	for _, prefix := range []string{snapshotPrefix, basePrefix} {
		zs, err := s.named(prefix)
		if err != nil {
			return err
		}
		for _, z := range zs {
			if err := s.remove(s.zxidPath(prefix, z)); err != nil {
				return err
			}
			s.noteValid(z, false)
		}
	}
	if err := s.rebase(0); err != nil {
		return err
	}
	if err := s.writeEpochs(e, 0); err != nil {
		return err
	}
	return vfs.Remove(s.cfg.FS, s.path(clearFile))
}
