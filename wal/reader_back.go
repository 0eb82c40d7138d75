package wal

import (
	"errors"
	"io"
	"io/fs"
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Records can only be parsed forward. To go backward, a Reader finds the start of an earlier record, usually in the
// segment's index, and reads the block from there to its position. It then returns the block's records in reverse.
//
// The log's mutex is released during I/O. If the log has changed meanwhile, as by a truncation, the Reader checks its
// position and tries again.

// backBytes is the approximate size of a block.
const backBytes = 64 << 10

// backBlock is a run of records that was read to be returned backward.
type backBlock struct {
	seg    *segment // nil: none
	start  int64    // where in the file buf begins
	buf    []byte
	bounds []int64 // where the records begin, and, last, where they end
}

// Prev returns the record before the position and moves there, so that Next
// returns the same record again. A Reader made for the greatest uint64, or for
// Log.Next, begins at the end. Prev returns io.EOF before the first record. Other
// errors, and the lifetime of the payload, are as with Next.
func (r *Reader) Prev() (Record, error) {
	for {
		// The position may be unset, outdated, or at the start of a segment.
		if r.seg == nil || r.logChanged() || r.fileOffset() <= segHeaderBytes {
			if err := r.positionBack(); err != nil {
				return Record{}, err
			}
		}
		rec, ok, err := r.parseBack()
		if err != nil || ok {
			return rec, err
		}
	}
}

// positionBack ensures that a record precedes the position. At the start of a segment it moves to the end of the
// previous one.
func (r *Reader) positionBack() error {
	l := r.l
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		if err := r.attachLocked(r.seekBackLocked); err != nil { // seeks only if the reader has no valid segment
			return err
		}
		if r.fileOffset() > segHeaderBytes {
			return nil
		}
		i := slices.Index(l.segs, r.seg)
		if i <= 0 {
			return io.EOF
		}
		r.moveTo(l.segs[i-1], l.segs[i-1].end)
	}
}

// seekBackLocked positions the reader after the last record whose key is below r.fromKey. It returns io.EOF if there is
// no such record.
func (r *Reader) seekBackLocked() error {
	l := r.l
	for {
		if len(l.segs) == 0 || r.fromKey <= l.segs[0].firstKey {
			return io.EOF
		}
		s := l.segs[l.segmentForLocked(r.fromKey-1)]
		if r.fromKey > s.lastKey {
			r.moveTo(s, s.end)
			return nil
		}
		gen := l.generation.Load()
		p, err := l.locateLocked(s, r.fromKey)
		switch {
		case l.closed:
			return ErrClosed
		case l.generation.Load() != gen: // the log changed while locateLocked was reading
			continue
		case err != nil:
			return err
		}
		r.moveTo(s, p.off)
		return nil
	}
}

// parseBack returns the record before the position. It returns false if the log
// changed under it.
func (r *Reader) parseBack() (Record, bool, error) {
	at := r.fileOffset()
	if r.back == nil {
		r.back = &backBlock{}
	}
	b := r.back
	i, ok := b.recordEndingAt(r.seg, at)
	if !ok {
		if ok, err := r.loadBack(at); !ok {
			return Record{}, false, err
		}
		i = len(b.bounds) - 2 // the block's last record
	}

	off := b.bounds[i]
	rec := b.buf[off-b.start : b.bounds[i+1]-b.start]
	h, ok := parseRecordHeader(rec, r.seg.crcSeed, off)
	body := rec[recHeaderBytes:]
	if !ok || !h.payloadOK(body, r.seg.crcSeed, off) {
		b.seg = nil
		return Record{}, false, r.corruptUnlessChanged(off, badPayload)
	}
	// Move to the start of the record, and empty the buffer that Next reads from.
	r.bufOffset = off
	r.bufPos = 0
	r.bufEnd = 0
	r.fromKey = h.key
	return Record{Key: h.key, Payload: body[:h.len:h.len]}, true, nil
}

// recordEndingAt returns the index of the block's record that ends at a file offset.
func (b *backBlock) recordEndingAt(s *segment, at int64) (int, bool) {
	if b.seg != s {
		return 0, false
	}
	i, ok := slices.BinarySearch(b.bounds, at)
	return i - 1, ok && i > 0
}

// loadBack reads a block of the records that end at a file offset. It returns false without an error if the log
// changed.
func (r *Reader) loadBack(at int64) (bool, error) {
	l := r.l
	s := r.seg
	b := r.back
	l.mu.Lock()
	l.loadIndexLocked(s)
	if l.closed || r.logChanged() {
		l.mu.Unlock()
		return false, nil
	}
	x := s.index
	s.activeReads++ // keeps the file from being reused for another segment
	l.mu.Unlock()

	b.seg = nil
	err := b.read(&l.flusher.files, s, &x, at)

	l.mu.Lock()
	s.activeReads--
	changed := l.closed || r.logChanged()
	l.mu.Unlock()
	switch {
	case changed:
		return false, nil
	case errors.Is(err, fs.ErrNotExist):
		return false, r.corruptUnlessChanged(at, "segment is missing")
	case err == io.EOF || err == errShort:
		return false, r.corruptUnlessChanged(at, errShort.Error())
	case err != nil:
		return false, err
	}
	damagedAt, ok := b.split(s.crcSeed)
	if !ok {
		l.mu.Lock()
		indexDiscarded := l.discardLoadedIndexLocked(s)
		l.mu.Unlock()
		if indexDiscarded {
			return false, nil // a wrong index may have misplaced the block, so Prev tries again
		}
		return false, r.corruptUnlessChanged(damagedAt, badHeader)
	}
	b.seg = s
	return true, nil
}

// read fills b.buf with a block of the records that end at a file offset.
func (b *backBlock) read(files *fileCache, s *segment, x *sparseIndex, at int64) error {
	f, err := files.pin(&s.file, openExisting)
	if err != nil {
		return err
	}
	defer files.unpin(&s.file)
	b.start, err = findBlockStart(f, s, x, at)
	if err != nil {
		return err
	}
	b.buf = slices.Grow(b.buf[:0], int(at-b.start))[:at-b.start]
	_, err = f.ReadAt(b.buf, b.start)
	return err
}

// indexedBlockStart returns the offset of the earliest indexed record within backBytes before at or, failing that, of
// the nearest one before at. The segment's first record counts as indexed.
func (x *sparseIndex) indexedBlockStart(at int64) int64 {
	i := sort.Search(len(x.entries), func(i int) bool { return x.entries[i].off >= at }) - 1
	for i > 0 && at-x.entries[i].off < backBytes && at-x.entries[i-1].off <= backBytes {
		i--
	}
	if i < 0 || (i == 0 && at <= backBytes) {
		return segHeaderBytes
	}
	return x.entries[i].off
}

// findBlockStart returns where to begin reading the records that end at a file offset. If the nearest index entry is
// far away, it searches the file for a nearer record.
func findBlockStart(f vfs.File, s *segment, x *sparseIndex, at int64) (int64, error) {
	start := x.indexedBlockStart(at)
	if at-start <= 2*backBytes {
		return start, nil
	}
	buf := scanBufs.Get().(*[]byte)
	defer scanBufs.Put(buf)
	w := fileWindow{f: f, end: at, buf: *buf}
	b, err := w.bytesAt(start, recHeaderBytes)
	if err != nil {
		return 0, err
	}

	if h, ok := parseRecordHeader(b, s.crcSeed, start); ok && start+h.size() == at {
		return start, nil // one long record
	}
	for n := int64(backBytes); n < at-start; n *= 2 {
		if e, ok, err := w.findRecord(s.crcSeed, at-n, at); ok || err != nil {
			return e.off, err
		}
	}
	return start, nil
}

// split finds the bounds of the records that fill buf. If some bytes are not a record, it reports where they are.
func (b *backBlock) split(seed uint32) (int64, bool) {
	b.bounds = b.bounds[:0]
	off, end := b.start, b.start+int64(len(b.buf))
	for off < end {
		if end-off < recHeaderBytes {
			return off, false
		}
		h, ok := parseRecordHeader(b.buf[off-b.start:], seed, off)
		if !ok || off+h.size() > end {
			return off, false
		}
		b.bounds = append(b.bounds, off)
		off += h.size()
	}
	b.bounds = append(b.bounds, end)
	return end, len(b.bounds) > 1
}
