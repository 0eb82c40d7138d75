package partition

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A log moves to another directory while appends, truncation, retention and compaction go on. Invariant: the bytes of a
// segment with a given id never change, so the list of segments always tells what the copy lacks.
//
//  1. Move copies the segments in passes, until little is left.
//  2. finishMove takes the locks, closes the log, and copies the rest and the small files.
//  3. It opens the copy, and switches to it if the Mover commits.

const (
	// movePiece is how much is copied at a time.
	movePiece = 256 << 10
	// Appends wait while the last movePiece is copied, or up to moveRestMax if the copy no longer gains on them.
	moveRestMax = 32 << 20
)

// ErrInDoubt is what a Mover's Commit wraps if it does not know which directory the next start will use. The partition
// then fails, so that both copies stay equal.
var ErrInDoubt = errors.New("partition: the move may have taken effect")

// Mover is the caller's part in a Move. An error ends the move.
type Mover interface {
	// Copied is called after each piece, with the size of the copy and an estimate of its end offset. It may block.
	Copied(piece int, size, end int64) error
	// Commit makes the copy, which is complete and durable, the one that a start will use. Appends and reads wait
	// meanwhile.
	Commit() error
}

// Move copies the partition to the empty directory that to names with Dir, FS, Pack and Flusher, and continues there.
// The partition stays in use. The caller removes the directory that is left over: the old one, or after an error the
// new one. Only one Move may run at a time.
func (p *Partition) Move(to Config, mover Mover) error {
	if p.LEO() == p.LogStart() {
		p.Warm(0) // creates the files, which an empty log may not have yet
	}
	if err := p.store.usable(); err != nil {
		return err
	}
	l, err := p.store.wal()
	if err != nil {
		return err
	}
	if err := vfs.MakeDir(to.FS, filepath.Join(to.Dir, logDir)); err != nil {
		return err
	}

	m := &move{
		from: &p.store.dir, usable: p.store.usable, log: l, to: to, mover: mover,
		copies: map[string]wal.SegmentInfo{}, buf: make([]byte, movePiece),
	}
	for leftBefore := int64(math.MaxInt64); ; {
		if err := m.copySegments(); err != nil {
			return err
		}

		p.store.compactMu.lock() // a compaction between this measurement and the last pass could replace every segment
		left := m.bytesLeft()
		gaining := left < leftBefore
		if left <= movePiece || (!gaining && left <= moveRestMax) {
			defer p.store.compactMu.unlock()
			return p.finishMove(m)
		}
		p.store.compactMu.unlock()
		leftBefore = left
	}
}

// move is the copy of a log's files in another directory.
type move struct {
	from   *directory
	usable func() error // its error ends the move
	log    *wal.Log
	to     Config
	mover  Mover
	copies map[string]wal.SegmentInfo // by file; Bytes is how much is copied and synced
	size   int64
	final  bool // this is the last pass, for which appends wait
	buf    []byte
}

// copied returns how much of a segment the copy has.
func (m *move) copied(s wal.SegmentInfo) int64 {
	if c := m.copies[s.File]; c.ID == s.ID {
		return min(c.Bytes, s.Bytes)
	}
	return 0
}

func (m *move) bytesLeft() (bytes int64) {
	for _, s := range m.log.Segments() {
		bytes += s.Bytes - m.copied(s)
	}
	return bytes
}

// copySegments brings the copy to where the log is now.
func (m *move) copySegments() error {
	segments := m.log.Segments()
	live := map[string]bool{}
	m.size = 0
	for _, s := range segments {
		live[s.File] = true
		m.size += m.copied(s)
	}

	for name := range m.copies {
		if !live[name] {
			if err := removeFile(m.to.FS, filepath.Join(m.to.Dir, logDir, name)); err != nil {
				return err
			}
			delete(m.copies, name)
		}
	}

	for _, s := range segments {
		if c := m.copies[s.File]; c.ID == s.ID && c.Bytes == s.Bytes {
			continue
		}
		if err := m.copySegment(s); err != nil {
			stillWhole := func(current wal.SegmentInfo) bool { return current.ID == s.ID && current.Bytes >= s.Bytes }
			if slices.ContainsFunc(m.log.Segments(), stillWhole) {
				return err
			}
			s.Bytes = 0 // it was freed or cut meanwhile
		}
		m.copies[s.File] = s
	}
	return nil
}

func (m *move) copySegment(s wal.SegmentInfo) (err error) {
	src, err := m.from.cfg.FS.OpenFile(filepath.Join(m.from.path(logDir), s.File), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := m.to.FS.OpenFile(filepath.Join(m.to.Dir, logDir, s.File), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()

	from := m.copied(s)
	if err := dst.Truncate(from); err != nil {
		return err
	}
	if from == s.Bytes {
		return dst.Sync()
	}

	out := writeback.NewWriter(dst)
	for at := from; at < s.Bytes; {
		piece := m.buf[:min(movePiece, s.Bytes-at)]
		if _, err := io.ReadFull(io.NewSectionReader(src, at, movePiece), piece); err != nil {
			return err
		}
		if _, err := out.WriteAt(piece, at); err != nil {
			return err
		}
		at += int64(len(piece))
		m.size += int64(len(piece))
		if at == s.Bytes {
			if err := out.Sync(); err != nil {
				return err
			}
		}
		if err := m.reportProgress(s, at, len(piece)); err != nil {
			return err
		}
	}
	return nil
}

// reportProgress tells the Mover that a segment is copied up to the position at. The Mover may block, so it is not
// called in the last pass.
func (m *move) reportProgress(s wal.SegmentInfo, at int64, pieceBytes int) error {
	if m.final {
		return nil
	}
	end := int64(s.First) + int64(float64(s.Last-s.First)*float64(at)/float64(s.Bytes))
	return errors.Join(m.mover.Copied(pieceBytes, m.size, end), m.usable())
}

// copyOthers copies the small files of a directory. Index files are left behind: they are caches, and as many as the
// segments.
func (m *move) copyOthers(dir string) error {
	names, err := m.from.cfg.FS.ReadDir(m.from.path(dir))
	neverWritten := dir == logDir && len(m.copies) == 0 && errors.Is(err, fs.ErrNotExist) // a log has no directory before its first record
	if err != nil && !neverWritten {
		return err
	}
	for _, name := range names {
		if !isOwnFile(name) || slices.Contains([]string{".seg", ".idx", ".tmp"}, filepath.Ext(name)) {
			continue
		}
		data, err := vfs.ReadFile(m.from.cfg.FS, filepath.Join(m.from.path(dir), name), stateFileMax)
		if err != nil {
			return err
		}
		if err := vfs.WriteFile(m.to.FS, filepath.Join(m.to.Dir, dir, name), data); err != nil {
			return err
		}
	}
	return nil
}

// finishMove closes the log, copies the rest, and opens the copy. The caller holds compactMu.
func (p *Partition) finishMove(m *move) error {
	_ = m.log.Sync() // so that Close, which reports a failure too, has little to do
	// Exclude checkpoints and truncation, appends, and any attempt to open the log again.
	for _, lock := range []*ioMutex{&p.store.upkeepMu, &p.store.changeMu, &p.store.openMu} {
		lock.lock()
		defer lock.unlock()
	}
	if err := p.store.usable(); err != nil {
		return err
	}
	if !p.store.dirExists {
		return errors.New("partition: its directory cannot be created")
	}

	p.live.mu.Lock()
	p.live.generation++ // as after a truncation, work that began on the old files is outdated
	p.live.mu.Unlock()
	closeCursors(p.cursors.invalidate())
	if err := m.log.Close(); err != nil {
		return p.store.fail(err)
	}

	l, err := m.commit(p.store.openLog)
	p.store.log.Store(l) // nil after an error, so that the next use opens the old log again
	if errors.Is(err, ErrInDoubt) {
		return errors.Join(err, p.store.fail(err))
	}
	if err != nil {
		return err
	}

	p.store.relocate(&m.to)
	_ = l.SetSegmentBytes(p.store.segmentBytes(p.store.settings.Load())) // Configure may have found the closed log
	return nil
}

// commit makes the last pass, opens the copy, and asks the Mover to commit.
func (m *move) commit(open func(*Config) (*wal.Log, error)) (*wal.Log, error) {
	m.final = true
	if err := errors.Join(m.copySegments(), m.copyOthers(logDir), m.copyOthers("")); err != nil {
		return nil, err
	}
	l, err := open(&m.to)
	if err != nil {
		return nil, err
	}
	if err := m.mover.Commit(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}
