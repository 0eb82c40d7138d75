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

// Scrub verifies a piece of an open log against its checksums: about bytesMax of the records from the key from on, and
// the header of their segment. It returns the key at which to go on, and how many bytes it has verified. The log stays
// in use meanwhile. Scrub opens each file anew, and on Linux reads past the page cache, so it finds damage that readers
// do not see yet.
//
// Damage is an ErrCorrupt. With no record left Scrub returns io.EOF, after it has checked the manifest. It rewrites a
// damaged manifest, since the open log knows its content.
func (l *Log) Scrub(from uint64, bytesMax int) (next uint64, verified int64, err error) {
	r := l.NewReader(from)
	defer r.Close()
	if err := r.advanceToRecord(); err == io.EOF {
		return from, 0, cmp.Or(l.repairManifest(), io.EOF)
	} else if errors.Is(err, ErrGone) { // truncated during the search
		return from, 0, nil
	} else if err != nil {
		return from, 0, err
	}

	last, end, err := r.scrub(int64(max(bytesMax, 1)))
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed:
		return from, 0, ErrClosed
	case err == nil:
		return last + 1, end - r.bufOffset, nil
	case r.generation != l.generation.Load(): // the file may have been cut or reused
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
	corrupt := func(off int64, reason string) error {
		return &CorruptError{File: s.file.name, Offset: off, Reason: reason}
	}

	f, err := r.l.fs.OpenFile(s.file.name, os.O_RDONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, 0, corrupt(0, "segment is missing")
	} else if err != nil {
		return 0, 0, err
	}
	defer f.Close()

	buf := scanBufs.Get().(*[]byte)
	defer scanBufs.Put(buf)
	w := fileWindow{f: f, end: segHeaderBytes, buf: *buf}
	if file := sendfile.Of(f); file != nil {
		w.f = uncachedFile{f, uncached.Reader(file)}
	}

	reason, err := segmentHeaderFault(&w, s)
	if reason == "" && err == nil {
		w.end, end = r.visibleEnd, r.bufOffset
	}
	for reason == "" && err == nil && end < min(r.visibleEnd, r.bufOffset+bytesMax) {
		var h recHeader
		if h, reason, err = verifyRecord(&w, s.crcSeed, end); reason == "" && err == nil {
			last, end = h.key, end+h.size()
		}
	}

	if errors.Is(err, errShort) {
		reason = err.Error()
	}
	if reason != "" {
		err = corrupt(end, reason)
	}
	return last, end, err
}

// segmentHeaderFault says what is wrong with the header of a segment's file.
func segmentHeaderFault(w *fileWindow, s *segment) (reason string, err error) {
	b, err := w.bytesAt(0, segHeaderBytes)
	if err != nil {
		return "", err
	}
	h, err := parseSegHeader(b)
	switch {
	case err != nil:
		return err.Error(), nil
	case h.id != s.id:
		return "the file is another segment", nil
	}
	return "", nil
}

// verifyRecord verifies the record at off; reason says what is wrong with it.
func verifyRecord(w *fileWindow, seed uint32, off int64) (h recHeader, reason string, err error) {
	b, err := w.bytesAt(off, recHeaderBytes)
	if err != nil {
		return h, "", err
	}
	h, ok := parseRecordHeader(b, seed, off)
	switch {
	case !ok:
		return h, badHeader, nil
	case off+h.size() > w.end:
		return h, beyondEnd, nil
	}

	if b, err = w.bytesAt(off+recHeaderBytes, int(h.size())-recHeaderBytes); err == nil && !h.payloadOK(b, seed, off) {
		reason = badPayload
	}
	return h, reason, err
}

// repairManifest writes the manifest anew if it is damaged or missing.
func (l *Log) repairManifest() error {
	l.mu.Lock()
	written := l.hasManifest
	l.mu.Unlock()
	if !written {
		return nil
	}

	_, damage := l.readManifest()
	if !errors.Is(damage, ErrCorrupt) && !errors.Is(damage, fs.ErrNotExist) {
		return damage
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.exclusive && !l.closed {
		l.writeCond.Wait()
	}

	if err := l.usableLocked(); err != nil {
		return cmp.Or(err, damage)
	}
	l.log.Warn("wal: writing a damaged manifest anew", "err", damage)
	l.manifestDirty = true
	l.changeCount++
	return l.waitDurableLocked(l.changeCount)
}
