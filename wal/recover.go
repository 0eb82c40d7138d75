package wal

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Recovery must tell a torn tail, which it may drop, from corruption of synced records, which it must report. The
// manifest says how far the log was durable, and so does each record's synced mark: the file offset that had been
// synced when the record was written.
//  1. Open checks each segment's header and size against the manifest.
//  2. Unless the log was closed cleanly, it scans the last segment from the manifest's end to the first invalid record.
//  3. It searches the rest of the file for valid headers. If one has a mark beyond that record, the log is corrupt.

// recoverTail finds where the records of the last segment end. It scans from the offset up to which the manifest
// declares the segment durable.
func (l *Log) recoverTail(s *segment, f vfs.File, progress Progress) error {
	// The last process may have died, or failed to sync, with bytes in the
	// system's cache that the disk does not have: make them durable, and read
	// what the disk has.
	var dropCacheErr error // why the cache is still there
	if !l.readOnly {
		if err := f.Sync(); err != nil {
			return err
		}
		if s.fileSize > s.end { // else all that the file holds was durable
			dropCacheErr = dropCache(f)
		}
	}

	size, err := f.Size()
	if err != nil {
		return err
	}
	if size < s.end {
		return &CorruptError{File: s.file.name, Offset: size, Reason: fmt.Sprintf("segment ends here, but its records up to %d were durable", s.end)}
	}

	buf := scanBufs.Get().(*[]byte)
	defer scanBufs.Put(buf)
	w := fileWindow{f: f, end: size, buf: *buf}
	t := tailScanner{validEnd: s.end, lastKey: s.lastKey, seed: s.crcSeed, index: s.index}
	t.onProgress = l.tailProgress(progress, size-s.end)
	if err := t.scan(&w); err != nil {
		return err
	}

	// The remaining bytes may be torn, never written, or left from before the file was recycled.
	highestMark, tornEnd, err := t.searchHeaders(&w)
	if err != nil {
		return err
	}
	if highestMark > t.validEnd {
		return &CorruptError{
			File: s.file.name, Offset: t.validEnd,
			Reason: fmt.Sprintf("no valid record here, but a later one says that all up to %d was durable", highestMark),
		}
	}

	if t.validEnd > s.end {
		if dropCacheErr != nil {
			l.warnOnce("wal: records were recovered through the system's cache, which could not be dropped; if a sync of them failed before, the disk may lack them",
				"file", s.file.name, "err", dropCacheErr)
		}
		s.lastAppend = max(s.lastAppend, l.now())
	}
	s.lastKey = t.lastKey
	s.end = t.validEnd
	s.syncedEnd = t.validEnd
	s.fileSize = size
	s.index = t.index
	l.needsCleanClose = true
	if tornEnd > t.validEnd {
		// Overwriting the tear could make the old records after it valid again, so the segment is sealed.
		s.sealed = true
		l.manifestDirty = true
		l.stats.TornBytes = tornEnd - t.validEnd
		l.log.Info("wal: truncated a torn tail, after the last record that was known to be synced", "file", s.file.name, "offset", t.validEnd, "bytes", l.stats.TornBytes)
	}
	return nil
}

// dropCache makes later reads come from the disk. After an error they may still come from the page cache.
func dropCache(f vfs.File) error {
	d, ok := f.(vfs.CacheDropper)
	if !ok {
		return errors.ErrUnsupported
	}
	return d.DropCache()
}

// forgetFailedWrites prepares a file whose sync may have failed (R35.5). Its cached pages show bytes that the disk
// lacks, and ext4 may accept new writes to those pages, sync them, and later read zeros there. Only clean pages can be
// dropped, hence the sync. That sync may report the old failure, so only the caller's own, later sync counts.
func forgetFailedWrites(f vfs.File) {
	_ = f.Sync()
	_ = dropCache(f)
}

// progressBytes is how much Open reads between two calls of Config.Progress.
const progressBytes = 64 << 20

// tailProgress returns a function that counts the bytes read from the tail, and reports progress.
func (l *Log) tailProgress(done Progress, total int64) func(n int64) {
	if l.progress == nil || total == 0 {
		return func(int64) {}
	}
	done.Segments-- // the caller has counted this segment already
	done.BytesTotal = total
	l.report(done)
	reported := int64(0)
	return func(n int64) {
		done.Bytes += n
		if done.Bytes-reported >= progressBytes {
			reported = done.Bytes
			l.report(done)
		}
	}
}

// tailScanner scans the records at the end of a segment, whose extent is unknown.
type tailScanner struct {
	validEnd   int64  // where the valid records found so far end
	lastKey    uint64 // key of the last of those records
	seed       uint32 // of the segment's checksums
	index      sparseIndex
	onProgress func(n int64) // is told of bytes as they are passed
}

// scan goes on from validEnd as long as there are valid records.
func (t *tailScanner) scan(w *fileWindow) error {
	t.index.resumeAt(t.validEnd)
	for t.validEnd+recHeaderBytes <= w.end {
		b, err := w.bytesAt(t.validEnd, recHeaderBytes)
		if err != nil {
			return err
		}
		h, ok := parseRecordHeader(b, t.seed, t.validEnd)
		inOrder := h.key > t.lastKey && h.key <= KeyMax && h.syncedMark <= t.validEnd
		if !ok || !inOrder || t.validEnd+h.size() > w.end {
			return nil
		}
		sum, err := w.checksum(initialCRC(t.seed, t.validEnd), t.validEnd+recHeaderBytes, t.validEnd+h.size())
		if err != nil {
			return err
		}
		if sum != h.payloadCRC {
			return nil
		}
		if t.validEnd-t.index.lastOff() >= indexStride {
			t.index.entries = append(t.index.entries, indexEntry{h.key, t.validEnd})
		}
		t.validEnd += h.size()
		t.onProgress(h.size())
		t.lastKey = h.key
		t.index.indexedEnd = t.validEnd
	}
	return nil
}

// searchHeaders looks for valid record headers at every aligned offset from t.validEnd on. It returns their highest
// synced mark, and the end of the last such record, or t.validEnd if there is none. It ignores payloads, because a
// header's mark is true even if its payload is torn.
func (t *tailScanner) searchHeaders(w *fileWindow) (mark, end int64, err error) {
	mark, end = 0, t.validEnd
	off := t.validEnd
	for off+recHeaderBytes <= w.end {
		n := int(min(w.end-off, scanBufBytes))
		b, err := w.bytesAt(off, n)
		if err != nil {
			return 0, 0, err
		}
		i := 0
		for ; i+recHeaderBytes <= len(b); i += recAlign {
			if binary.LittleEndian.Uint64(b[i:]) == 0 { // a shortcut for unwritten space: no header begins with eight zeros
				continue
			}
			if h, ok := parseRecordHeader(b[i:], t.seed, off+int64(i)); ok {
				mark = max(mark, h.syncedMark)
				end = max(end, min(off+int64(i)+h.size(), w.end))
			}
		}
		off += int64(i)
		t.onProgress(int64(i))
	}
	return mark, end, nil
}
