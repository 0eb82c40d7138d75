package wal

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Loss is a region of a log in which [Salvage] found no intact record. It lies between the records that were reported
// before and after it. Its slices are valid until the callback returns.
type Loss struct {
	// First is the smallest key that a record in the region may have had. Last is the greatest key that a record there
	// is known to have had, or First if none is known.
	First, Last uint64
	// Payload is not nil if the region is one record with an intact header, whose key is First. It holds the damaged
	// bytes as they are now.
	Payload []byte
	// Likely is Payload with one byte changed so that the checksum matches, if there is such a byte. The result is
	// almost always what was appended, but that cannot be proved: use it to tell what was lost, not as data.
	Likely []byte
}

// Salvaged is the outcome of [Salvage].
type Salvaged struct {
	// Next is above every key that the log is known to have had.
	Next uint64
	// Findings lists the damage. Unlike Check, Salvage grades a single wrong byte in the unsynced tail as Corrupt.
	Findings []Finding
	// Guessed says that the manifest is lost, and that the segments were chosen by their headers. Records that had been
	// truncated or replaced may be back, and segments missing at either end went unnoticed.
	Guessed bool
}

// Salvage reads a log however damaged it is, and writes nothing. It calls whole for every record whose checksums are
// right, in key order. It calls lost, which may be nil, for every damaged region that may have held records. It
// continues past damage, unreadable sectors and a torn tail. One wrong byte in the manifest or in a record's header is
// corrected. A payload is valid until the callback returns, and a callback's error ends the call.
//
// A record's checksums cover its position and its segment's random id, so no part of a payload is mistaken for a
// record. The errors are those of [Check]. A nil fsys means vfs.OS.
func Salvage(fsys vfs.FS, dir string, whole func(Record) error, lost func(Loss) error) (Salvaged, error) {
	result, err := runSalvage(fsys, dir, whole, lost)
	if err != nil {
		return Salvaged{}, escape.PathIn(fmt.Errorf("wal: salvage %s: %w", dir, err), dir)
	}
	return result, nil
}

func runSalvage(fsys vfs.FS, dir string, whole func(Record) error, lost func(Loss) error) (Salvaged, error) {
	s, err := openSalvage(fsys, dir, vfs.LockShared)
	if err != nil {
		return Salvaged{}, err
	}
	defer s.close()
	s.onRecord = whole
	s.onLoss = lost
	for i := range s.segments {
		if err := s.scan(&s.segments[i]); err != nil {
			return Salvaged{}, err
		}
	}
	return Salvaged{Next: max(s.manifestNextKey, s.minNextKey), Findings: s.report.Findings, Guessed: s.manifestGuessed}, nil
}

// salvage is one reading of a damaged log.
type salvage struct {
	fs              vfs.FS
	dir             string
	lock            io.Closer // nil if there is no lock file
	fileNames       []string
	segments        []salvageSegment
	manifestGuessed bool
	manifestNextKey uint64 // of the manifest
	truncatedBelow  uint64 // likewise
	minNextKey      uint64 // the least key that the next record may have
	report          Report
	buf             []byte
	onRecord        func(Record) error
	onLoss          func(Loss) error
}

// salvageSegment is a segment to read. If the manifest was guessed, lastKey is not known, and neither is end unless
// sealed is set.
type salvageSegment struct {
	manifestEntry
	gapBefore bool // a segment may be missing before this one: its header names a different predecessor
}

func openSalvage(fsys vfs.FS, dir string, lock func(vfs.FS, string) (io.Closer, error)) (_ *salvage, err error) {
	s := &salvage{fs: cmp.Or(fsys, vfs.OS), dir: dir, buf: make([]byte, scanBufBytes)}
	if s.fileNames, err = s.fs.ReadDir(dir); err != nil {
		return nil, err
	}
	s.fileNames = litter.Without(s.fileNames)
	if len(s.fileNames) > 0 && !slices.ContainsFunc(s.fileNames, isLogFile) {
		return nil, errNoLog
	}

	if slices.Contains(s.fileNames, lockName) {
		if s.lock, err = lock(s.fs, s.path(lockName)); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return nil, err
		}
	}
	if err := s.findSegments(); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *salvage) close() {
	if s.lock != nil {
		_ = s.lock.Close() // nothing depends on it
	}
}

func (s *salvage) path(name string) string { return filepath.Join(s.dir, name) }

// open opens a file for reading, and returns its size.
func (s *salvage) open(name string) (vfs.File, int64, error) {
	f, err := s.fs.OpenFile(s.path(name), os.O_RDONLY, 0)
	if err != nil {
		return nil, 0, err
	}
	size, err := f.Size()
	if err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	return badSectors{f}, size, nil
}

// readStart returns the first n bytes of a file, or all of a shorter one.
func (s *salvage) readStart(name string, n int64) ([]byte, error) {
	f, size, err := s.open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make([]byte, min(size, n))
	if got, err := f.ReadAt(b, 0); got < len(b) {
		return nil, err
	}
	return b, nil
}

// badSectors is a file whose unreadable pages read as zeros.
type badSectors struct{ vfs.File }

const pageBytes = 4096

func (f badSectors) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(p, off)
	if !syserr.IO.Has(err) {
		return n, err
	}
	for n < len(p) {
		at := off + int64(n)
		page := p[n:min(len(p), n+int(pageBytes-at%pageBytes))]
		if got, err := f.File.ReadAt(page, at); syserr.IO.Has(err) {
			clear(page)
		} else if got < len(page) {
			return n + got, err
		}
		n += len(page)
	}
	return n, nil
}
