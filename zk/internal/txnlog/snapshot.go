package txnlog

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file writes, reads and purges snapshot files. Before the log drops its entries up to a zxid, writeBaseMarker
// records that recovery needs a snapshot at that zxid or later. Store.mu.valid has the checksums of the snapshots that
// were written or read since Open, so that Scrub can notice later damage.

func (s *Store) snapshotPath(z zab.Zxid) string { return s.zxidPath(snapshotPrefix, z) }

func (s *Store) zxidPath(prefix string, z zab.Zxid) string {
	return s.path(fmt.Sprintf("%s%016x", prefix, uint64(z)))
}

// listZxids lists the zxids in the names of the server's files that begin with prefix, oldest first.
func (s *Store) listZxids(prefix string) ([]zab.Zxid, error) {
	names, err := s.cfg.FS.ReadDir(s.cfg.Dir)
	if err != nil {
		return nil, err
	}
	var zs []zab.Zxid
	for _, n := range names {
		if z, ok := zxidOf(n, prefix); ok {
			zs = append(zs, z)
		}
	}
	slices.Sort(zs)
	return zs, nil
}

// SaveSnapshot writes the snapshot at z, durably, with what write produces.
func (s *Store) SaveSnapshot(z zab.Zxid, write func(io.Writer) error) error {
	sum := crc32.NewIEEE()
	if err := s.writeFile(s.snapshotPath(z), func(w io.Writer) error { return write(io.MultiWriter(w, sum)) }); err != nil {
		return err
	}
	s.noteValid(z, sum.Sum32())
	return nil
}

// readSnapshot passes a snapshot file to into, and returns the checksum of what was read. An error from into becomes a
// *Damage, unless the file system is the cause or the format is a newer one.
func readSnapshot(fsys vfs.FS, path string, z zab.Zxid, into func(z zab.Zxid, r io.Reader) error) (uint32, error) {
	f, err := fsys.OpenFile(path, readOnly, 0)
	if err != nil {
		return 0, err
	}
	checksum, err := readChecksummed(f, z, into)
	err = cmp.Or(err, f.Close())
	if err == nil {
		return checksum, nil
	}

	err = fmt.Errorf("%s: %w", path, err)
	if _, ofDisk := errors.AsType[*fs.PathError](err); ofDisk || errors.Is(err, errors.ErrUnsupported) {
		return 0, classify(path, err) // of these, only a bad checksum or an unreadable sector is damage
	}
	return 0, &Damage{Path: path, Err: err}
}

func readChecksummed(f vfs.File, z zab.Zxid, into func(z zab.Zxid, r io.Reader) error) (uint32, error) {
	size, err := f.Size()
	if err != nil {
		return 0, err
	}
	sum := crc32.NewIEEE()
	err = into(z, bufio.NewReaderSize(io.TeeReader(io.NewSectionReader(f, 0, size), sum), 256<<10))
	return sum.Sum32(), err
}

func (s *Store) readSnapshot(z zab.Zxid, into func(z zab.Zxid, r io.Reader) error) (sum uint32, err error) {
	return readSnapshot(s.cfg.FS, s.snapshotPath(z), z, into)
}

// progressWriter calls progress before each write.
type progressWriter struct {
	io.Writer
	progress func()
}

func (w progressWriter) Write(p []byte) (int, error) {
	w.progress()
	return w.Writer.Write(p)
}

// InstallSnapshot removes the entries above truncate, saves the snapshot at z that the leader sent, and empties the
// log, which then continues after z.
func (s *Store) InstallSnapshot(truncate, z zab.Zxid, write func(io.Writer) error) error {
	if err := s.Truncate(truncate); err != nil {
		return err
	}
	if err := s.SaveSnapshot(z, func(w io.Writer) error { return write(progressWriter{w, s.progress}) }); err != nil {
		return err
	}
	if err := s.writeBaseMarker(z); err != nil {
		return err
	}
	return s.resetLog(z)
}

// Purge keeps the newest keep readable snapshots and the log after the oldest of them, and removes older files. keep is
// at least one. Unreadable snapshots do not count, and with too few readable ones nothing is removed.
func (s *Store) Purge(keep int) error {
	zs, err := s.listZxids(snapshotPrefix)
	if err != nil || len(zs) <= keep {
		return err
	}

	oldest := len(zs) // the index of the oldest snapshot that stays
	for readable := 0; readable < keep && oldest > 0; {
		oldest--
		if s.valid(zs[oldest]) {
			readable++
		}
	}
	if oldest == 0 {
		return nil // all are needed, or too few are readable
	}

	if err := s.writeBaseMarker(zs[oldest]); err != nil {
		return err
	}
	for _, z := range zs[:oldest] {
		if err := s.removeSnapshot(z); err != nil {
			return err
		}
	}
	return s.log().TruncateBefore(uint64(zs[oldest]) + 1)
}

// valid reports whether a snapshot is readable. It remembers a successful read, and does not repeat it.
func (s *Store) valid(z zab.Zxid) bool {
	if _, known := s.snapshotChecksum(z); known || s.cfg.Check == nil {
		return true
	}
	sum, err := s.readSnapshot(z, s.cfg.Check)
	if err != nil {
		s.cfg.Logger.Error("snapshot unreadable", "zxid", z, "err", err)
		return false
	}
	s.noteValid(z, sum)
	return true
}

// newestSnapshot returns the zxid of the newest snapshot that was read or written since Open, 0 if there is none.
func (s *Store) newestSnapshot() (newest zab.Zxid) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for z := range s.mu.valid {
		newest = max(newest, z)
	}
	return newest
}

func (s *Store) validSnapshots() []zab.Zxid {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.mu.valid))
}

func (s *Store) snapshotChecksum(z zab.Zxid) (sum uint32, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum, known = s.mu.valid[z]
	return sum, known
}

func (s *Store) noteValid(z zab.Zxid, sum uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.valid == nil {
		s.mu.valid = make(map[zab.Zxid]uint32)
	}
	s.mu.valid[z] = sum
}

func (s *Store) forgetSnapshot(z zab.Zxid) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.valid, z)
	delete(s.mu.scrubbed, z)
}

func (s *Store) removeSnapshot(z zab.Zxid) error {
	s.forgetSnapshot(z) // first, or Scrub would report the file as missing
	return s.remove(s.snapshotPath(z))
}
