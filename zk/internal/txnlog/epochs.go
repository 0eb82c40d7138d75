package txnlog

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The epochs file holds a server's promises to leaders: the last epoch that it has accepted, and the epoch of the last
// leader that synchronized it. It also holds the voter mark, which says that the server has forgotten nothing and may
// vote. The file is replaced atomically, so these values always belong together.
//
// A server is under repair from when it sets its damaged files aside until it has copied a leader's history.

// The epochs file has three parts, each added by a release. A release ignores the parts that it does not know.
const (
	epochsFormat   = "accepted=%d\ncurrent=%d\nvoter=%t\n"
	startFormat    = "start=%d\n"            // the last zxid when the current epoch began
	checksumFormat = "server=%d\ncrc=%08x\n" // the checksum is of the first two parts and the id
)

// epochsText is the content of the epochs file.
type epochsText struct {
	zab.Epochs
	epochStart zab.Zxid
	server     zab.ServerID // 0 if an older release wrote the file
}

// forms returns the file's text as the releases write it: with one part, with two, and with all three.
func (e epochsText) forms() (epochsOnly, withStart, withChecksum string) {
	epochsOnly = fmt.Sprintf(epochsFormat, e.Accepted, e.Current, e.VoterMark)
	withStart = epochsOnly + fmt.Sprintf(startFormat, int64(e.epochStart))
	checksum := crc32.ChecksumIEEE(fmt.Append(nil, withStart, e.server))
	return epochsOnly, withStart, withStart + fmt.Sprintf(checksumFormat, e.server, checksum)
}

// encode returns the file as this release writes it.
func (e epochsText) encode() []byte {
	_, _, withChecksum := e.forms()
	return []byte(withChecksum)
}

// readEpochs reads a file in the format of the epochs file. The error wraps fs.ErrNotExist if there is none.
func readEpochs(fsys vfs.FS, path string) (e epochsText, err error) {
	data, err := readSmall(fsys, path, smallFileMax)
	if err != nil {
		return e, err
	}
	text := string(data)
	// Sscanf fails on older files, which end early. So the values are validated by formatting them again.
	_, _ = fmt.Sscanf(text, epochsFormat+startFormat+checksumFormat, &e.Accepted, &e.Current, &e.VoterMark, &e.epochStart, &e.server, new(uint32))
	epochsOnly, withStart, withChecksum := e.forms()
	if text != epochsOnly && text != withStart && !strings.HasPrefix(text, withChecksum) {
		return epochsText{}, damagef(path, "not an epochs file: %q", data)
	}
	return e, nil
}

// recoverEpochs reads the epochs file, which may be missing, and the marker files that decide whether the server votes.
func (s *Store) recoverEpochs() (rec zab.Recovered, err error) {
	e, err := readEpochs(s.cfg.FS, s.path(epochsFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return rec, err
	}
	s.epochs = e.Epochs
	s.epochStart = e.epochStart
	s.hasEpochs.Store(err == nil)
	rec = zab.Recovered{AcceptedEpoch: e.Accepted, CurrentEpoch: e.Current, HasVoterMark: e.VoterMark, EpochStart: e.epochStart}
	if s.repairing, err = Repairing(s.cfg.FS, s.cfg.Dir); err != nil {
		return rec, err
	}
	rec.Repairing = s.repairing && !e.VoterMark // with the voter mark, only the repair's cleanup is left
	rec.Bootstrap, err = HasBootstrapMark(s.cfg.FS, s.cfg.Dir)
	return rec, err
}

// SetEpochs replaces the epochs file. With a new current epoch it also records the last zxid, so that a later start can
// detect a log that has lost entries up to there. Writing the voter mark removes the bootstrap mark, the file that lets
// an empty server of a new ensemble vote. A server under repair gets the voter mark only after its new copy has been
// read back, which ends the repair.
func (s *Store) SetEpochs(e zab.Epochs) error {
	if err := s.reopenIfFailed(); err != nil {
		return err
	}
	start := s.epochStart
	if e.Current != s.epochs.Current {
		start = s.lastZxid()
	}
	if s.repairing && e.VoterMark {
		if err := s.verifyHistory(); err != nil {
			return err
		}
	}
	if err := s.writeEpochs(e, start); err != nil || !e.VoterMark {
		return err
	}
	if s.repairing {
		if err := s.finishRepair(); err != nil {
			return err
		}
	}
	return s.remove(s.path(initializeFile)) // the bootstrap mark
}

func (s *Store) writeEpochs(e zab.Epochs, start zab.Zxid) error {
	err := vfs.WriteFile(s.cfg.FS, s.path(epochsFile), epochsText{e, start, s.cfg.ID}.encode())
	if errors.Is(err, fs.ErrNotExist) {
		return damagef(s.cfg.Dir, "the directory is missing")
	}
	if err != nil {
		return err
	}
	s.epochs = e
	s.epochStart = start
	s.hasEpochs.Store(true)
	return nil
}

// lastZxid returns the zxid at which the history ends.
func (s *Store) lastZxid() zab.Zxid {
	z := s.newestSnapshot()
	if s.log() != nil {
		if key, ok := s.log().Last(); ok {
			z = max(z, zab.Zxid(key))
		}
	}
	return z
}

// Clear removes the whole history and sets the epochs, which may be lower than before. If a crash interrupts it, Open
// finishes it. Neither SaveSnapshot nor Purge may run concurrently with it.
func (s *Store) Clear(e zab.Epochs) error {
	if err := vfs.WriteFile(s.cfg.FS, s.path(clearFile), epochsText{e, 0, s.cfg.ID}.encode()); err != nil {
		return err
	}
	return s.finishClear()
}

// finishClear does the work of Clear if clearFile is there. The log is open.
func (s *Store) finishClear() error {
	e, err := readEpochs(s.cfg.FS, s.path(clearFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	if err := s.resetLog(0); err != nil {
		return err
	}
	for _, prefix := range []string{snapshotPrefix, basePrefix} {
		zs, err := s.listZxids(prefix)
		if err != nil {
			return err
		}
		for _, z := range zs {
			s.forgetSnapshot(z)
			if err := s.remove(s.zxidPath(prefix, z)); err != nil {
				return err
			}
		}
	}

	// A base marker is a file that names the zxid of the oldest snapshot that recovery can start from.
	if err := s.writeBaseMarker(0); err != nil {
		return err
	}
	if err := s.writeEpochs(e.Epochs, 0); err != nil {
		return err
	}
	return vfs.Remove(s.cfg.FS, s.path(clearFile))
}
