package wal

import (
	"fmt"
	"os"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// To roll is to begin a new segment. The append whose record does not belong in the active segment does that, and the
// new segment passes through three states:
//
//  1. Private. roll has opened its file, and only the append's writer knows the segment. If the append fails, the
//     segment is discarded. One long append may roll several times.
//  2. Visible. The append has succeeded, and publishRollsLocked has added the segment to Log.segs for readers. The
//     segment before it is now sealed: it takes no more records.
//  3. Durable. A flush has synced the segment and listed it in the manifest. Recovery ignores unlisted segments.
//
// The exported Roll only seals the active segment, which makes the next append roll.

// mustRoll reports whether a record of size bytes must begin a new segment. An empty segment takes even a record above
// segmentBytes. A clock that has gone back begins a segment, so that times never fall within one.
func (l *Log) mustRoll(w *writer, size int64) bool {
	end := w.pos + size
	if w.seg == nil || end > segmentEndMax {
		return true
	}
	hasRecords := w.pos > segHeaderBytes
	return hasRecords && (end > l.segmentBytes || w.clockWentBack)
}

// roll moves the writer to a new, private segment. The caller has set l.writing, and does not hold l.mu.
func (l *Log) roll(w *writer, firstKey uint64) error {
	if err := w.writeBuffer(); err != nil {
		return err
	}
	if w.f != nil {
		// Release the old file first: opening the new one may have to wait for some file to be closed.
		w.seg.file.endWrite()
		w.f = nil
	}

	l.mu.Lock()
	header := l.nextHeaderLocked(w, firstKey)
	file := l.claimFileLocked()
	dirDurable := l.dirDurable
	l.mu.Unlock()

	if !dirDurable {
		if err := l.fs.MkdirAll(l.dir, 0o700); err != nil { // durable with the first manifest
			return err
		}
	}
	s := l.newSegment(file.num, header.id, firstKey)
	f, err := l.openClaimedFile(s, file)
	if err != nil {
		return err
	}
	w.leaveSegment()
	w.enterSegment(s, f, header)

	if file.recycled { // the file still holds its former segment's records, which Purge must know about
		if s.fileSize, err = f.Size(); err != nil {
			return err
		}
		s.staleBytes = staleBytes{end: s.fileSize, since: file.spareSince}
	}
	l.noteRoll(file)
	return nil
}

// nextHeaderLocked returns the header for the writer's next segment.
func (l *Log) nextHeaderLocked(w *writer, firstKey uint64) segHeader {
	header := segHeader{id: l.newID(), firstKey: firstKey}
	if w.seg != nil {
		header.prevID = w.seg.id
		header.prevEnd = w.pos
	} else if len(l.segs) > 0 { // the last segment was sealed before this append
		last := l.segs[len(l.segs)-1]
		header.prevID = last.id
		header.prevEnd = last.end
	}
	if l.hasManifest {
		header.flags |= segAfterManifest
	}
	return header
}

// claimedFile is the file that a new segment will use.
type claimedFile struct {
	num        uint32
	recycled   bool  // the file exists; otherwise it has to be created
	spareSince int64 // when a recycled file's former segment was dropped, as Log.spareSince
}

// claimFileLocked chooses the file for a new segment. It prefers the spare file, which the log has kept from a dropped
// segment because overwriting a file is cheaper than growing a new one.
func (l *Log) claimFileLocked() claimedFile {
	if l.spareFile == 0 {
		l.lastFileNum++
		return claimedFile{num: l.lastFileNum}
	}
	file := claimedFile{num: l.spareFile, recycled: true, spareSince: l.spareSince}
	l.spareFile = 0
	return file
}

// openClaimedFile opens or creates a new segment's file for writing.
func (l *Log) openClaimedFile(s *segment, file claimedFile) (vfs.File, error) {
	if !file.recycled {
		return l.flusher.files.beginWrite(&s.file, os.O_CREATE|os.O_EXCL)
	}
	flag := openExisting
	if foundByOpen := file.spareSince == 0; foundByOpen {
		flag = os.O_TRUNC // the file may be unlisted because its sync has failed; see forgetFailedWrites
	}
	f, err := l.flusher.files.beginWrite(&s.file, flag)
	if err != nil {
		// The log no longer tracks the file as its spare, so Purge would never erase the old records in it.
		l.removeFile(segName(file.num))
		return nil, err
	}
	return f, nil
}

// leaveSegment records what the append has written to its current segment, if it has one.
func (w *writer) leaveSegment() {
	if w.seg == nil {
		return
	}
	if len(w.newSegments) == 0 {
		// Readers see this segment, so its fields must not change before the whole append has succeeded.
		w.activeWrite = w.currentWrite()
		w.indexEntries = nil
		return
	}

	// The segment is private, and needs no lock.
	w.seg.end = w.pos
	w.seg.lastKey = w.lastKey
	w.seg.lastAppend = w.now
	w.seg.index.add(w.indexEntries, w.pos)
	w.indexEntries = w.indexEntries[:0]
}

// enterSegment points the writer at the start of a new segment, and buffers the segment's header.
func (w *writer) enterSegment(s *segment, f vfs.File, header segHeader) {
	s.firstAppend = w.now
	s.index.indexedEnd = segHeaderBytes
	w.newSegments = append(w.newSegments, s)

	w.seg = s
	w.f = f
	w.buf = header.append(w.buf)
	w.bufOff = 0
	w.pos = segHeaderBytes
	w.syncedMark = 0
	w.lastIndexedOff = 0
}

// noteRoll counts a roll. If the file is new, it also makes the log sync the directory before the next manifest.
func (l *Log) noteRoll(file claimedFile) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stats.Rolls++
	if file.recycled {
		l.stats.Recycled++
	} else {
		l.unsyncedNames = true
	}
}

// publishRollsLocked makes the records and new segments of an append visible. It requests a flush even if nobody
// syncs, because a killed process would lose the segments that the manifest does not list.
func (l *Log) publishRollsLocked(w *writer) {
	w.leaveSegment()
	if w.activeWrite.seg != nil {
		w.activeWrite.publish(w.now)
	}
	for _, s := range w.newSegments {
		if n := len(l.segs); n > 0 {
			l.segs[n-1].sealed = true
		}
		l.segs = append(l.segs, s)
	}
	l.manifestDirty = true
	l.backgroundFlushDue = true
	l.lastRollChange = l.changeCount + 1 // publishLocked is about to count this append
}

// Roll syncs the log and seals the active segment, so that retention or compaction can process it. The next record
// begins a new segment. Without an active segment Roll does nothing.
func (l *Log) Roll() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.enterExclusiveLocked(); err != nil {
		return err
	}
	defer l.leaveExclusiveLocked()
	if err := l.usableLocked(); err != nil {
		return err
	}

	s := l.activeLocked()
	if s == nil {
		return nil
	}
	if err := l.flushExclusiveLocked(); err != nil {
		return err
	}

	s.sealed = true // the next manifest records this
	// Files are preallocated with zeros, in steps. The next segment will probably be as short as this one, so its first
	// step need be no larger.
	l.preallocStepMin = min(max(s.end, preallocPage), preallocMin)
	if s.fileSize != s.end {
		l.trimFileLocked(s)
	}
	return nil
}

// SetSegmentBytes changes Config.SegmentBytes for what is appended from now on.
func (l *Log) SetSegmentBytes(n int64) error {
	n, err := segmentSize(n)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.segmentBytes == n {
		return nil
	}

	if err := l.enterExclusiveLocked(); err != nil {
		return err
	}
	l.segmentBytes = n
	l.leaveExclusiveLocked()
	return nil
}

// segmentSize validates Config.SegmentBytes and applies its default.
func segmentSize(n int64) (int64, error) {
	if n == 0 {
		return SegmentBytesDefault, nil
	}
	if n < segmentBytesMin || n > segmentBytesMax {
		return 0, fmt.Errorf("wal: SegmentBytes is %d; it must be from %d to %d, or 0", n, segmentBytesMin, int64(segmentBytesMax))
	}
	return n, nil
}
