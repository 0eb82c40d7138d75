package wal

import (
	"fmt"
	"os"
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A replacement never changes an existing segment file, so a crash leaves either all old or all new segments.
//
//  1. NewReplacement notes the old segments.
//  2. Append writes new segment files, which the manifest does not list yet, and syncs them as it goes.
//  3. Commit syncs the rest, checks that no truncation has changed the old segments, and writes the new manifest.

// Replacement holds new contents for a run of sealed segments, such as the result of compaction. Append fills it,
// Commit swaps it in atomically, and Abort discards it. Until Commit the log is unchanged, and appends, reads and syncs
// continue. A Replacement is for one goroutine at a time, but may run concurrently with the Log.
type Replacement struct {
	l            *Log
	segmentBytes int64 // at which a segment is followed by another
	old          []replaced
	nextKey      uint64 // least key for Append
	segs         []*segment
	out          *writeback.Writer // to the last of segs; the others are synced
	buf          []byte            // not yet written
	off          int64             // where in the file it goes
	includesTail bool              // old ends with the segment of the log's last record
	rollNext     bool              // the next record begins a segment
	ended        bool
}

// replaced is a segment as the Replacement found it.
type replaced struct {
	seg  *segment
	info SegmentInfo
}

// NewReplacement begins to replace the sealed, durable segments whose keys all lie between first and last, except the
// segment of the log's last record. It returns ErrGone if there is no such segment. Commit or Abort the Replacement
// before closing the log.
func (l *Log) NewReplacement(first, last uint64) (*Replacement, error) {
	return l.newReplacement(first, last, false)
}

// NewTailReplacement is like NewReplacement, but also takes the segment of the log's last record if that is sealed
// (see Roll). The caller must then append a record with the last key, whose payload may differ; otherwise Commit
// returns ErrKeyOrder and leaves the log unchanged.
func (l *Log) NewTailReplacement(first, last uint64) (*Replacement, error) {
	return l.newReplacement(first, last, true)
}

func (l *Log) newReplacement(first, last uint64, mayTakeTail bool) (*Replacement, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usableLocked(); err != nil {
		return nil, err
	}

	p := &Replacement{l: l, segmentBytes: l.segmentBytes}
	for i, s := range l.segs {
		isTail := i == len(l.segs)-1
		replaceable := !isTail || (mayTakeTail && s.sealed)
		if s.firstKey < first || s.lastKey > last || !replaceable {
			continue
		}
		if s.syncedEnd != s.end || s.dropPending { // not durable yet, or TruncateBefore is removing it
			break
		}
		p.old = append(p.old, replaced{s, s.info()})
		p.includesTail = isTail
	}

	if len(p.old) == 0 {
		return nil, fmt.Errorf("%w: no sealed segment lies between the keys %d and %d", ErrGone, first, last)
	}
	p.nextKey = p.old[0].info.First
	return p, nil
}

// Segments describes the segments that will be replaced, in key order. Append accepts keys within their range.
func (p *Replacement) Segments() []SegmentInfo {
	infos := make([]SegmentInfo, len(p.old))
	for i, o := range p.old {
		infos[i] = o.info
	}
	return infos
}

// SetSegmentBytes lowers the size at which the new segments end from now on. The default is that of the log.
func (p *Replacement) SetSegmentBytes(n int64) { p.segmentBytes = min(p.segmentBytes, n) }

// Append adds records to the replacement. Keys must increase and lie within the range of the replaced segments; any or
// all of the old keys may be left out. The caller may reuse the payloads on return. After ErrKeyOrder or ErrTooLarge
// nothing was added. Append syncs after each MiB, so that the log's own syncs never wait behind more. A failed write or
// sync poisons the log, unless the disk was full; in that case Abort frees the space.
func (p *Replacement) Append(recs ...Record) error {
	if p.ended {
		return ErrClosed
	}
	if _, err := checkRecords(recs, p.nextKey); err != nil {
		return err
	}

	end := p.old[len(p.old)-1].info.Last
	if n := len(recs); n > 0 && recs[n-1].Key > end {
		return fmt.Errorf("%w: key %d where the replaced segments end at %d", ErrKeyOrder, recs[n-1].Key, end)
	}
	for i := range recs {
		if err := p.add(&recs[i]); err != nil {
			return err
		}
		p.nextKey = recs[i].Key + 1
	}
	return nil
}

// Roll makes the next record begin a new segment, for example to keep records of different ages apart.
func (p *Replacement) Roll() { p.rollNext = true }

func (p *Replacement) pos() int64 { return p.off + int64(len(p.buf)) }

func (p *Replacement) add(r *Record) error {
	size := recordBytes(len(r.Payload))
	// A segment's first record may exceed segmentBytes, but no record may end beyond segmentEndMax.
	full := (p.pos()+size > p.segmentBytes && p.pos() > segHeaderBytes) || p.pos()+size > segmentEndMax
	if p.out == nil || p.rollNext || full {
		if err := p.roll(r.Key); err != nil {
			return err
		}
	}

	s := p.segs[len(p.segs)-1]
	at := p.pos()
	if at-s.index.lastOff() >= indexStride {
		s.index.entries = append(s.index.entries, indexEntry{r.Key, at})
	}
	n := len(p.buf)
	p.buf = slices.Grow(p.buf, int(size))[:n+recHeaderBytes]
	putRecordHeader(p.buf[n:], s.crcSeed, at, r.Key, r.Payload, nothingSynced)
	p.buf = append(p.buf, r.Payload...)
	p.buf = append(p.buf, zeroPad[:padded(len(r.Payload))-len(r.Payload)]...)
	s.lastKey = r.Key
	s.end = p.pos()
	s.index.indexedEnd = s.end
	if len(p.buf) >= writeBufBytes {
		return p.writeBuffer()
	}
	return nil
}

// roll ends the segment being written, and begins the next one in a new file. The manifest does not list that file
// before Commit, so a crash only leaves an unused file.
func (p *Replacement) roll(first uint64) error {
	if err := p.syncSegment(); err != nil {
		return err
	}

	l := p.l
	l.mu.Lock()
	l.lastFileNum++
	num := l.lastFileNum
	hdr := segHeader{id: l.newID(), firstKey: first, flags: segAfterManifest}
	l.mu.Unlock()
	if n := len(p.segs); n > 0 {
		hdr.prevID = p.segs[n-1].id
		hdr.prevEnd = p.segs[n-1].end
	}

	s := l.newSegment(num, hdr.id, first)
	var f vfs.File
	err := p.runBackgroundIO(func() error {
		return l.retryWhileExhausted(func() (err error) {
			f, err = l.flusher.files.pin(&s.file, os.O_CREATE|os.O_EXCL)
			return err
		})
	})
	if err != nil {
		return err
	}

	s.sealed = true
	p.rollNext = false
	p.segs = append(p.segs, s)
	p.out = writeback.NewWriter(retryingFile{f, l})
	p.buf = hdr.append(p.buf)
	p.off = 0
	return nil
}

// retryingFile retries a write while a resource is exhausted. It never retries a sync.
type retryingFile struct {
	vfs.File
	l *Log
}

func (f retryingFile) WriteAt(b []byte, off int64) (n int, err error) {
	err = f.l.retryWhileExhausted(func() (err error) {
		n, err = f.File.WriteAt(b, off)
		return err
	})
	return n, err
}

// writeBuffer writes the buffered bytes to the file.
func (p *Replacement) writeBuffer() error {
	if len(p.buf) == 0 {
		return nil
	}
	err := p.runBackgroundIO(func() error {
		_, err := p.out.WriteAt(p.buf, p.off)
		return err
	})
	if err != nil {
		return err
	}
	p.off += int64(len(p.buf))
	p.buf = p.buf[:0]
	return nil
}

// runBackgroundIO runs I/O on files that are not yet part of the log. Appends and flushes go on, but Close waits. An
// error poisons the log, unless a resource was exhausted: a replacement needs more space than an append, so appends may
// still succeed.
func (p *Replacement) runBackgroundIO(do func() error) error {
	l := p.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usableLocked(); err != nil {
		return err
	}

	l.backgroundIO++
	l.mu.Unlock()
	err := do()
	l.mu.Lock()
	l.endBackgroundIOLocked()
	if err != nil && !vfs.Exhausted(err) {
		l.poisonLocked(err)
		return l.poisonErr
	}
	return err
}

// Commit syncs the new segments, and then swaps them for the old ones with one write of the manifest. After a crash the
// log has either all old or all new segments. A reader in the replaced range continues after the last record that it
// returned. Appends wait while the manifest is written. If a truncation has changed the old segments, Commit returns
// ErrGone and leaves the log unchanged. In every case the Replacement is finished.
func (p *Replacement) Commit() error {
	if p.ended {
		return ErrClosed
	}

	if err := p.syncSegment(); err != nil {
		p.Abort()
		return err
	}

	l := p.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.enterExclusiveLocked(); err != nil {
		p.abortLocked()
		return err
	}
	defer l.leaveExclusiveLocked()

	if err := p.commitLocked(); err != nil {
		p.abortLocked()
		return err
	}
	return nil
}

// syncSegment makes the contents of the segment being written durable, if there is one.
func (p *Replacement) syncSegment() error {
	if p.out == nil {
		return nil
	}
	if err := p.writeBuffer(); err != nil {
		return err
	}
	return p.runBackgroundIO(p.out.Sync)
}

// findOldLocked returns the index in Log.segs of the first old segment. It returns false if a truncation has changed
// the old segments, or has left the log's last record in them.
func (p *Replacement) findOldLocked() (int, bool) {
	segs := p.l.segs
	first := slices.Index(segs, p.old[0].seg)
	end := first + len(p.old)
	becameTail := end == len(segs) && !p.includesTail
	if first < 0 || end > len(segs) || becameTail {
		return 0, false
	}
	for i, old := range p.old {
		if s := segs[first+i]; s != old.seg || s.end != old.info.Bytes || s.dropPending {
			return 0, false
		}
	}
	return first, true
}

// commitLocked swaps the segments, first in the manifest and then in memory. It releases the lock during I/O.
// The caller has exclusive access.
func (p *Replacement) commitLocked() error {
	l := p.l
	// A manifest declares all its segments durable, so flush first.
	if err := l.flushExclusiveLocked(); err != nil {
		return err
	}
	if err := l.usableLocked(); err != nil {
		return err
	}

	n := len(p.old)
	if last := p.old[n-1].info.Last; p.includesTail && p.nextKey != last+1 {
		return fmt.Errorf("%w: the replacement lacks the log's last key, %d", ErrKeyOrder, last)
	}
	i, ok := p.findOldLocked()
	if !ok {
		return fmt.Errorf("%w: the segments to be replaced were truncated meanwhile", ErrGone)
	}

	for _, s := range p.segs {
		s.syncedEnd = s.end
		s.fileSize = s.end
		s.firstAppend = p.oldSegmentOf(s.firstKey).FirstAppend
		s.lastAppend = p.oldSegmentOf(s.lastKey).LastAppend
	}
	segs := slices.Concat(l.segs[:i], p.segs, l.segs[i+n:])
	l.needsCleanClose = true
	l.unsyncedNames = true // the new files' names are not synced yet
	if err := l.replaceManifestLocked(l.manifestLocked(segs)); err != nil {
		return err
	}

	old := l.segs[i : i+n]
	for _, s := range old {
		s.replaced = true
	}
	l.segs = segs
	l.dropSegmentsLocked(old)
	l.stats.Replaced += uint64(n)
	l.indexFilesDue = true // the new segments have no index files yet
	pinned := p.segs       // roll has pinned their files, to keep them open
	p.end()
	l.removeDroppedFilesLocked()

	l.mu.Unlock() // unpin may close files
	for _, s := range pinned {
		l.flusher.files.unpin(&s.file)
	}
	l.mu.Lock()
	return nil
}

// oldSegmentOf returns the old segment in whose range a key lies.
func (p *Replacement) oldSegmentOf(key uint64) *SegmentInfo {
	return &p.old[sort.Search(len(p.old), func(k int) bool { return p.old[k].info.First > key })-1].info
}

func (p *Replacement) end() {
	p.ended = true
	p.segs = nil
	p.buf = nil
	p.out = nil
}

// Abort discards the replacement and removes what it wrote. Idempotent; after Commit it does nothing.
func (p *Replacement) Abort() {
	p.l.mu.Lock()
	defer p.l.mu.Unlock()
	p.abortLocked()
}

// abortLocked implements Abort, and releases the lock during I/O. If the log is closed or poisoned, it leaves the files
// for the next Open.
func (p *Replacement) abortLocked() {
	if p.ended {
		return
	}
	l, segs := p.l, p.segs
	p.end()
	remove := l.usableLocked() == nil
	l.backgroundIO++
	l.mu.Unlock()
	for _, s := range segs {
		l.flusher.files.closeForGood(&s.file)
		l.flusher.files.unpin(&s.file)
		if remove {
			l.removeFile(segName(s.fileNum))
		}
	}

	l.mu.Lock()
	l.endBackgroundIOLocked()
}
