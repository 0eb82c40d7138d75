package wal

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sort"
	"sync"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file finds the record with a given key within one segment file. The search starts at the nearest entry of the
// sparse index, bisects the file where the index has a gap, and then reads record headers one by one.

// searchResult is the result of a search in a segment.
type searchResult struct {
	off     int64  // the first record with a key not below the wanted one, or end
	prevKey uint64 // the key of the record before it
	hasPrev bool
}

var errShort = errors.New("file ends within its records")

// scanBufs holds buffers of scanBufBytes for searches and recovery.
var scanBufs = sync.Pool{New: func() any {
	b := make([]byte, scanBufBytes)
	return &b
}}

const scanBufBytes = 64 << 10

// fileWindow reads a file at rising offsets through a buffer.
type fileWindow struct {
	f   vfs.File
	end int64 // file offset beyond which nothing is read
	buf []byte
	off int64 // file offset of buf
	n   int   // valid bytes in buf
}

// bytesAt returns n bytes at off, which must lie below end; valid until the next call.
func (w *fileWindow) bytesAt(off int64, n int) ([]byte, error) {
	if off >= w.off && off+int64(n) <= w.off+int64(w.n) {
		return w.buf[off-w.off:][:n], nil
	}
	if n > len(w.buf) {
		w.buf = make([]byte, n)
	}

	want := int(min(int64(len(w.buf)), w.end-off))
	w.off = off
	w.n = 0
	if want < n {
		return nil, errShort
	}
	got, err := w.f.ReadAt(w.buf[:want], off)
	if got >= n {
		w.n = got
		return w.buf[:n], nil
	}

	if err == io.EOF {
		err = errShort
	}
	return nil, err
}

// checksum updates sum with the bytes from off to end. It uses what the buffer has of them, and does not enlarge it.
func (w *fileWindow) checksum(sum uint32, off, end int64) (uint32, error) {
	for off < end {
		n := w.off + int64(w.n) - off // the bytes from off on that the buffer has
		if n <= 0 {
			n = int64(len(w.buf))
		}
		b, err := w.bytesAt(off, int(min(n, end-off, int64(len(w.buf)))))
		if err != nil {
			return 0, err
		}
		sum = crc32.Update(sum, castagnoli, b)
		off += int64(len(b))
	}
	return sum, nil
}

// search finds the first record with a key of at least key in a segment whose records end at end, starting from its
// index. It reads headers only, and few of them however long the segment is: where the index has a gap, it bisects the
// gap.
func search(f vfs.File, s *segment, x sparseIndex, end int64, key uint64) (p searchResult, err error) {
	lo := indexEntry{s.firstKey, segHeaderBytes}
	hi := end
	i := sort.Search(len(x.entries), func(i int) bool { return x.entries[i].key >= key })
	if i > 0 {
		lo = x.entries[i-1]
	}
	if i < len(x.entries) {
		hi = min(hi, x.entries[i].off)
	}

	buf := scanBufs.Get().(*[]byte)
	defer scanBufs.Put(buf)
	w := fileWindow{f: f, end: end, buf: *buf}
	// Where the index has no gap, only a long record can make the range wide, and bisecting would not help.
	if indexHasGap := lo.off < x.denseStart || hi > x.indexedEnd; indexHasGap {
		if lo, err = w.bisect(s.crcSeed, lo, hi, key); err != nil {
			return p, corruptIfShort(err, s, lo.off)
		}
	}

	for off := lo.off; off < end; {
		b, err := w.bytesAt(off, recHeaderBytes)
		if err != nil {
			return p, corruptIfShort(err, s, off)
		}
		h, ok := parseRecordHeader(b, s.crcSeed, off)
		if !ok {
			return p, s.corruptAt(off, badHeader)
		}
		if off == lo.off && h.key != lo.key {
			return p, &CorruptError{File: s.file.name, Offset: off, Reason: fmt.Sprintf("the record here has key %d, not %d", h.key, lo.key)}
		}
		if h.key >= key {
			p.off = off
			return p, nil
		}
		p.prevKey = h.key
		p.hasPrev = true
		off += h.size()
	}
	p.off = end
	return p, nil
}

// bisect bisects the range between lo and hi, and returns a record below key that is close to it, or lo if it finds
// none. lo's key must be below key, and records at or after hi must not be. The result only shortens the linear scan
// that follows, so it need not be the closest record.
func (w *fileWindow) bisect(seed uint32, lo indexEntry, hi int64, key uint64) (indexEntry, error) {
	for hi-lo.off > 2*indexStride { // indexStride is the usual distance between index entries
		mid := (lo.off + (hi-lo.off)/2) &^ (recAlign - 1)
		e, ok, err := w.findRecord(seed, mid, hi)
		if err != nil {
			return lo, err
		}
		if ok && lo.key < e.key && e.key < key {
			lo = e
		} else {
			hi = mid
		}
	}
	return lo, nil
}

// findRecord finds the first record that begins between from and to. A header's checksum covers its offset and segment.
// As a further guard against mistaking payload bytes for a record, the following header must be valid too.
func (w *fileWindow) findRecord(seed uint32, from, to int64) (e indexEntry, ok bool, err error) {
	for off := from; off+recHeaderBytes <= to; {
		b, err := w.bytesAt(off, int(min(to-off, scanBufBytes)))
		if err != nil {
			return e, false, err
		}
		h, n, found := findHeader(b, seed, off)
		off += int64(n)
		if !found {
			continue
		}
		if ok, err := w.isRecord(seed, off+h.size()); ok || err != nil {
			return indexEntry{h.key, off}, ok, err
		}
		off += recAlign
	}
	return e, false, nil
}

// findHeader returns the first valid header in b, which was read at off, and its index in b. If there is none, the
// index is where the search should resume.
func findHeader(b []byte, seed uint32, off int64) (h recHeader, i int, found bool) {
	for ; i+recHeaderBytes <= len(b); i += recAlign {
		if h, ok := parseRecordHeader(b[i:], seed, off+int64(i)); ok {
			return h, i, true
		}
	}
	return recHeader{}, i, false
}

// isRecord reports whether a record begins at off, or the segment ends there.
func (w *fileWindow) isRecord(seed uint32, off int64) (bool, error) {
	if off+recHeaderBytes > w.end {
		return off == w.end, nil
	}
	b, err := w.bytesAt(off, recHeaderBytes)
	if err != nil {
		return false, err
	}
	_, ok := parseRecordHeader(b, seed, off)
	return ok, nil
}

func corruptIfShort(err error, s *segment, off int64) error {
	if err == errShort {
		return s.corruptAt(off, err.Error())
	}
	return err
}
