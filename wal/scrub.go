package wal

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/vivarium-go/vivarium/internal/base/sendfile"
	"github.com/vivarium-go/vivarium/internal/base/uncached"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Scrub verifies a part of an open log against its checksums: about bytesMax bytes of records, starting at the key
// from, and the header of their segment. It returns the key at which to continue, and how many bytes it has verified.
// The log stays in use meanwhile. Scrub reopens each file, and on Linux reads past the page cache, so it finds damage
// that readers do not see yet.
//
// Scrub returns ErrCorrupt for damage. When no record is left, it returns io.EOF, after it has checked the manifest. It
// rewrites a damaged manifest, since the open log knows its content.
func (l *Log) Scrub(from uint64, bytesMax int) (next uint64, verified int64, err error) {
	r := l.NewReader(from)
	defer r.Close()
	switch err := r.advanceToRecord(); {
	case err == io.EOF:
		return from, 0, cmp.Or(l.repairManifest(), io.EOF)
	case errors.Is(err, ErrGone): // truncated during the search
		return from, 0, nil
	case err != nil:
		return from, 0, err
	}

	last, end, err := r.scrub(int64(max(bytesMax, 1)))
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed:
		return from, 0, ErrClosed
	case err == nil:
		return last + 1, end - r.bufOffset, nil // bufOffset is where in the file the scrub began
	case r.logChanged(): // no proof of damage: the file may have been cut or reused meanwhile
		return from, 0, nil
	}
	return from, 0, err
}

// uncachedFile is a file whose reads go past the page cache.
type uncachedFile struct {
	vfs.File
	direct io.ReaderAt
}

func (f uncachedFile) ReadAt(p []byte, off int64) (int, error) { return f.direct.ReadAt(p, off) }

// scrub verifies records from the reader's position on, within its segment. It returns the key of the last one, and
// where that ends.
func (r *Reader) scrub(bytesMax int64) (last uint64, end int64, err error) {
	s := r.seg
	f, err := r.l.fs.OpenFile(s.file.name, os.O_RDONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, 0, s.corruptAt(0, "segment is missing")
	}
	if err != nil {
		return 0, 0, err
	}
	defer f.Close()

	buf := scanBufs.Get().(*[]byte)
	defer scanBufs.Put(buf)
	w := fileWindow{f: f, end: segHeaderBytes, buf: *buf}
	if file := sendfile.Of(f); file != nil { // nil unless f is a file of the operating system
		w.f = uncachedFile{f, uncached.Reader(file)}
	}

	if err := verifySegmentHeader(&w, s); err != nil {
		return 0, 0, err
	}

	w.end = r.visibleEnd
	end = r.bufOffset
	for end < min(r.visibleEnd, r.bufOffset+bytesMax) {
		h, err := verifyRecord(&w, s, end)
		if err != nil {
			return 0, 0, err
		}
		last = h.key
		end += h.size()
	}
	return last, end, nil
}

// verifySegmentHeader checks that a file begins with an intact header of s.
func verifySegmentHeader(w *fileWindow, s *segment) error {
	b, err := w.bytesAt(0, segHeaderBytes)
	if err != nil {
		return corruptIfShort(err, s, 0)
	}
	h, err := parseSegHeader(b)
	switch {
	case err != nil:
		return s.corruptAt(0, err.Error())
	case h.id != s.id:
		return s.corruptAt(0, "the file is another segment")
	}
	return nil
}

// verifyRecord checks both checksums of the record at off, and returns its header.
func verifyRecord(w *fileWindow, s *segment, off int64) (recHeader, error) {
	b, err := w.bytesAt(off, recHeaderBytes)
	if err != nil {
		return recHeader{}, corruptIfShort(err, s, off)
	}
	h, ok := parseRecordHeader(b, s.crcSeed, off)
	switch {
	case !ok:
		return h, s.corruptAt(off, badHeader)
	case off+h.size() > w.end:
		return h, s.corruptAt(off, beyondEnd)
	}

	payload, err := w.bytesAt(off+recHeaderBytes, padded(h.len))
	if err != nil {
		return h, corruptIfShort(err, s, off)
	}
	if !h.payloadOK(payload, s.crcSeed, off) {
		return h, s.corruptAt(off, badPayload)
	}
	return h, nil
}

// repairManifest writes the manifest anew if it is damaged or missing.
func (l *Log) repairManifest() error {
	l.mu.Lock()
	written := l.hasManifest
	l.mu.Unlock()
	if !written {
		return nil
	}

	_, damage := readManifest(l.fs, l.dir)
	if !errors.Is(damage, ErrCorrupt) && !errors.Is(damage, fs.ErrNotExist) {
		return damage
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waitWhileExclusiveLocked()
	if err := l.usableLocked(); err != nil {
		return err
	}
	l.log.Warn("wal: rewriting a damaged manifest", "err", damage)
	return l.flushManifestLocked()
}
