package wal

import (
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// An append must not hold Log.mu during I/O, and readers must never see a part of an append that then fails.
//  1. appendLocked sets Log.writing, which excludes other appends, and releases the mutex.
//  2. write puts the records into the files, rolling to new segments as needed. Readers cannot see them yet.
//  3. publishLocked advances the segments' ends under the mutex. After an error, the append is instead rolled back, or
//     the log is poisoned.
//
// Appends also write zeros ahead of the records, because overwriting a file is cheaper than extending it. In a log that
// is synced, the zeros make syncs cheaper (preallocate). In other logs they make writes cheaper (zeroAhead).

const (
	// writeBufBytes is how many bytes an append buffers for one write.
	writeBufBytes = 128 << 10
	// directBytes is the length from which a payload is written from the caller's slice, without a copy.
	directBytes = 32 << 10
	// segmentEndMax keeps file offsets within the range of a record's synced mark.
	segmentEndMax = 1 << 34
	// Zeros are written ahead in steps that double from preallocMin, unless an append is so large that its sync would
	// gain nothing.
	preallocMin     = 64 << 10
	preallocDefault = 4 << 20
	preallocUpTo    = 256 << 10
	// After Roll has sealed a short segment, the steps begin at its size instead, or at preallocPage.
	preallocPage = 4 << 10
	// The disk writes each preallocated byte twice: as a zero, then as a record. That costs more than it saves while
	// syncs carry more than bulkSyncBytes, averaged over about syncsAveraged syncs.
	bulkSyncBytes = 96 << 10
	syncsAveraged = 8
	// In a log that is never synced, a write past the end of the file is preceded by zeros up to the next multiple of a
	// step. The kernel caches one large write contiguously, and writes into that range cost half as much as many small
	// ones that extend the file. With larger steps small writes cost more.
	aheadMin      = 64 << 10 // no zeros before this file offset
	aheadStep     = 64 << 10
	aheadStepLong = 256 << 10
	aheadLong     = 32 << 10 // writes of this length or more take the long step
	// smallBytes is the length from which an append takes a pooled buffer.
	smallBytes = 384
	// indexEntriesKeptMax is the largest capacity of writer.indexEntries that an idle log retains.
	indexEntriesKeptMax = 64
)

// writeBufs holds buffers of writeBufBytes, shared by all logs.
var writeBufs = sync.Pool{New: func() any {
	b := make([]byte, 0, writeBufBytes)
	return &b
}}

var zeros [aheadStepLong]byte

// writer is the state of an append in progress.
type writer struct {
	seg            *segment     // being written
	newSegments    []*segment   // created by this append, in order
	firstWrite     segmentWrite // what the append wrote to the previously active segment
	f              vfs.File     // of seg
	buf            []byte       // not yet written
	bufOff         int64        // file offset of buf
	pos            int64        // bufOff + len(buf)
	lastKey        uint64       // key of the last record written
	indexEntries   []indexEntry // for the index of seg
	lastIndexedOff int64        // file offset of the last index entry
	syncedMark     int64        // file offset up to which seg is durable; each record's header stores it
	clock          cachedClock
	clockWentBack  bool    // the clock has gone back since the last append to seg
	now            int64   // time of the append, in Unix milliseconds
	zeroAheadLimit int64   // zeros may precede writes up to here
	touchedActive  bool    // something may have been written to the segment that was active
	zerosErr       error   // why writing zeros ahead was given up
	pooled         *[]byte // the pooled buffer behind buf; nil: buf is in small
	small          [smallBytes]byte
}

// segmentWrite describes what an append has written to one segment, and has not yet made visible.
type segmentWrite struct {
	seg          *segment // nil: there was none
	end          int64
	lastKey      uint64
	indexEntries []indexEntry
}

// Append writes records after the last one, in order. Keys must increase, starting at Next or above. When Append
// returns, readers see the records and the caller may reuse the payloads; the records are durable after Sync. The
// records of one call are not atomic: a crash may keep only a prefix of them.
//
// After an error no record is visible. A failed write poisons the log, and some of the records may then be found after
// reopening. If the error is vfs.Exhausted and not ErrPoisoned, nothing was appended and a retry may succeed. Until an
// append that starts at the same key or a lower one succeeds, greater keys are refused with the same error.
func (l *Log) Append(recs ...Record) error {
	if len(recs) == 0 {
		return nil
	}
	l.mu.Lock()
	err := l.appendLocked(recs, false)
	l.mu.Unlock()
	return err
}

// appendLocked implements Append, releasing the lock during I/O. With assignKeys it numbers the records from Next on.
func (l *Log) appendLocked(recs []Record, assignKeys bool) error {
	for l.writing || l.exclusive {
		if l.poisonErr != nil || l.closed {
			break
		}
		l.writeCond.Wait()
	}
	if err := l.usableLocked(); err != nil {
		return err
	}
	if assignKeys {
		for i := range recs {
			recs[i].Key = l.nextKey + uint64(i)
		}
	}
	payloadBytes, err := checkRecords(recs, l.nextKey)
	if err != nil {
		return err
	}
	if l.rollbackErr != nil && recs[0].Key > l.rolledBackKey {
		return l.rollbackErr
	}
	l.writing = true
	w := &l.writer
	w.begin(l.activeLocked(), w.clock.now(l), payloadBytes+len(recs)*(recHeaderBytes+recAlign))
	var prealloc int64
	prealloc, w.zeroAheadLimit = l.planZerosLocked(payloadBytes, len(recs))
	l.mu.Unlock()

	err = l.write(w, recs, prealloc)
	if w.f != nil {
		w.seg.file.endWrite()
	}
	if w.zerosErr != nil {
		l.warnOnce("wal: no space for zeros ahead of the records; syncs take longer", "dir", l.dir, "err", w.zerosErr)
	}
	rolledBack := false
	if err != nil {
		err, rolledBack = l.rollBack(w, err)
	}

	l.mu.Lock()
	switch {
	case err == nil:
		l.rollbackErr = nil
		l.publishLocked(w, recs, payloadBytes)
	case !rolledBack:
		l.poisonLocked(err)
		err = l.poisonErr
	default:
		l.rollbackErr, l.rolledBackKey = err, recs[0].Key
		if s := l.activeLocked(); s != nil && s.syncedEnd == s.end {
			l.flusher.files.markSynced(&s.file) // no flush will release the file
		}
	}
	w.end()
	l.writing = false
	l.writeCond.Signal()
	if l.exclusive {
		l.idleCond.Broadcast()
	}
	return err
}

// planZerosLocked chooses the zeros that accompany an append. prealloc is the largest step of the zeros that make syncs
// cheaper; zeroAheadLimit is the offset limit of those that make writes cheaper.
func (l *Log) planZerosLocked(payload, records int) (prealloc, aheadTo int64) {
	switch {
	case l.preallocStepMax <= 0: // zeros are turned off
	case !l.syncRequested:
		if payload/aheadStepLong < records { // a longer record is a large write by itself
			aheadTo = l.segmentBytes
		}
	case l.averageSyncBytes > bulkSyncBytes:
		if payload < aheadLong {
			aheadTo = l.segmentBytes
		}
	// For a larger append, the next step would not hold two more of its size.
	case int64(payload) <= min(max(l.writer.pos, preallocMin/2), preallocUpTo):
		prealloc = l.preallocStepMax
	}
	return prealloc, aheadTo
}

// checkRecords validates keys and sizes, and returns the total length of the payloads.
func checkRecords(recs []Record, next uint64) (int, error) {
	total := 0
	for i := range recs {
		r := &recs[i]
		if r.Key < next || r.Key > KeyMax {
			return 0, fmt.Errorf("%w: key %d where at least %d is due", ErrKeyOrder, r.Key, next)
		}
		if len(r.Payload) > RecordBytesMax {
			return 0, fmt.Errorf("%w: %d bytes under key %d", ErrTooLarge, len(r.Payload), r.Key)
		}
		next = r.Key + 1
		total += len(r.Payload)
	}
	return total, nil
}

// begin prepares an append of at most size bytes to the active segment, which may be nil.
func (w *writer) begin(active *segment, now int64, size int) {
	w.seg = active
	w.f = nil
	w.now = now
	w.clockWentBack = active != nil && w.now < active.lastAppend-rewindMillis
	if size <= smallBytes-segHeaderBytes {
		w.buf = w.small[:0]
	} else {
		w.pooled = writeBufs.Get().(*[]byte)
		w.buf = (*w.pooled)[:0]
	}
	if active == nil {
		w.bufOff = 0
		w.pos = 0
		w.lastKey = 0
		w.syncedMark = 0
		return
	}
	w.bufOff = active.end
	w.pos = active.end
	w.lastKey = active.lastKey
	w.syncedMark = active.syncedEnd
	w.lastIndexedOff = active.index.lastOff()
}

func (w *writer) end() {
	if w.pooled != nil {
		writeBufs.Put(w.pooled)
	}
	clear(w.newSegments)
	entries := w.indexEntries
	if entries == nil {
		entries = w.firstWrite.indexEntries // published by copying
	}

	if cap(entries) > indexEntriesKeptMax {
		entries = nil
	}
	w.seg = nil
	w.f = nil
	w.buf = nil
	w.pooled = nil
	if w.firstWrite.seg != nil {
		w.firstWrite = segmentWrite{}
	}
	w.newSegments = w.newSegments[:0]
	w.indexEntries = entries[:0]
	w.zeroAheadLimit = 0
	w.touchedActive, w.zerosErr = false, nil
}

// rewindMillis is how far the clock must have gone back for an append to begin a new segment. So a segment keeps the
// time of its last append by the clock as it was, and its records do not seem older or newer than they are.
const rewindMillis = 60_000

// now returns the time in Unix milliseconds.
func (l *Log) now() int64 {
	if l.clock != nil {
		return l.clock.Now()
	}
	return time.Now().UnixMilli()
}

// cachedClock returns wall time at half the cost of time.Now: for a second after reading the wall clock it reads only
// the monotonic clock.
type cachedClock struct {
	base time.Time
	ms   int64 // base in Unix milliseconds
}

func (c *cachedClock) now(l *Log) int64 {
	if l.clock != nil {
		return l.clock.Now()
	}
	d := time.Since(c.base)
	if c.ms != 0 && d < time.Second {
		return c.ms + d.Milliseconds()
	}
	c.base, c.ms = time.Now(), l.now()
	return c.ms
}

// write does an append's I/O. The caller has set l.writing.
func (l *Log) write(w *writer, recs []Record, prealloc int64) (err error) {
	if w.seg != nil {
		if w.f, err = l.flusher.files.beginWrite(&w.seg.file, 0); err != nil {
			return err
		}
		w.touchedActive = true
	}

	for i := range recs {
		if err := l.writeRecord(w, &recs[i]); err != nil {
			return err
		}
	}
	if err := w.flush(); err != nil {
		return err
	}

	if prealloc > 0 {
		return l.preallocate(w, prealloc)
	}
	return nil
}

func (l *Log) writeRecord(w *writer, r *Record) error {
	size := recordBytes(len(r.Payload))
	shouldRoll := w.clockWentBack || w.pos+size > l.segmentBytes
	full := (shouldRoll && w.pos > segHeaderBytes) || w.pos+size > segmentEndMax
	if w.seg == nil || full {
		if err := l.roll(w, r.Key); err != nil {
			return err
		}
	}
	w.clockWentBack = false

	if w.pos-w.lastIndexedOff >= indexStride {
		w.indexEntries = append(w.indexEntries, indexEntry{r.Key, w.pos})
		w.lastIndexedOff = w.pos
	}

	if len(r.Payload) >= directBytes {
		return w.writeDirect(r, size)
	}
	at := len(w.buf)
	if at+int(size) > writeBufBytes {
		if err := w.flush(); err != nil {
			return err
		}
		at = 0
	}
	w.buf = w.buf[:at+int(size)]
	putRecord(w.buf[at:], w.seg.crcSeed, w.pos, r.Key, r.Payload, w.syncedMark)
	w.pos += size
	w.lastKey = r.Key
	return nil
}

// writeDirect writes a record without copying its payload into the buffer.
func (w *writer) writeDirect(r *Record, size int64) error {
	if len(w.buf)+recHeaderBytes > writeBufBytes {
		if err := w.flush(); err != nil {
			return err
		}
	}

	at := len(w.buf)
	w.buf = w.buf[:at+recHeaderBytes]
	putRecordHeader(w.buf[at:], w.seg.crcSeed, w.pos, r.Key, r.Payload, w.syncedMark)
	w.pos += size
	w.lastKey = r.Key
	if err := w.flush(); err != nil {
		return err
	}

	if err := w.zeroAhead(len(r.Payload)); err != nil {
		return err
	}
	if _, err := w.f.WriteAt(r.Payload, w.bufOff); err != nil {
		return err
	}
	w.wrote(len(r.Payload))
	w.buf = append(w.buf, zeroPad[:padded(len(r.Payload))-len(r.Payload)]...)
	return nil
}

// flush writes the buffered bytes.
func (w *writer) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	if w.pos > w.seg.fileSize {
		if err := w.zeroAhead(len(w.buf)); err != nil {
			return err
		}
	}
	if _, err := w.f.WriteAt(w.buf, w.bufOff); err != nil {
		return err
	}
	w.wrote(len(w.buf))
	w.buf = w.buf[:0]
	return nil
}

// zeroAhead extends the file with zeros before a write of n bytes, where that pays; see aheadStep.
func (w *writer) zeroAhead(n int) error {
	end := w.bufOff + int64(n)
	pays := end > w.seg.fileSize && end < w.zeroAheadLimit && w.bufOff >= aheadMin
	if !pays || w.seg.noZerosAhead {
		return nil
	}
	step := int64(aheadStep)
	if n >= aheadLong {
		step = aheadStepLong
	}
	return w.zero(min((end+step-1)/step*step, w.zeroAheadLimit), step)
}

// zero fills the file with zeros from its current end up to end, in writes that end at multiples of step.
func (w *writer) zero(end, step int64) error {
	s := w.seg
	for s.fileSize < end {
		n := min(end-s.fileSize, step-s.fileSize%step)
		if _, err := w.f.WriteAt(zeros[:n], s.fileSize); err != nil {
			return w.giveUpZeros(err)
		}
		s.fileSize += n
	}
	return nil
}

// wrote advances past n bytes that are now in the file. Every write of records must call it, because zeros are written
// from fileSize on and would overwrite them.
func (w *writer) wrote(n int) {
	w.bufOff += int64(n)
	w.seg.fileSize = max(w.seg.fileSize, w.bufOff)
}

// roll starts a new segment, in a recycled file if there is one. The segment becomes visible with the append, and
// enters the manifest at the next flush.
func (l *Log) roll(w *writer, first uint64) error {
	if err := w.flush(); err != nil {
		return err
	}
	if w.f != nil {
		// Release the old file first: opening the new one may have to wait for some file to be closed.
		w.seg.file.endWrite()
		w.f = nil
	}
	l.mu.Lock()
	hdr := segHeader{id: l.newID(), firstKey: first}
	prev := w.seg
	if prev == nil && len(l.segs) > 0 {
		prev = l.segs[len(l.segs)-1]
		w.pos = prev.end
	}
	if prev != nil {
		hdr.prevID, hdr.prevEnd = prev.id, w.pos
	}
	if l.hasManifest {
		hdr.flags |= segAfterManifest
	}
	num, recycled, freeSince := l.spareFile, l.spareFile != 0, l.spareSince
	l.spareFile = 0
	if !recycled {
		l.lastFileNum++
		num = l.lastFileNum
	}
	hasDir := l.hasDir
	l.mu.Unlock()

	if !hasDir {
		if err := l.fs.MkdirAll(l.dir, 0o700); err != nil { // durable with the first manifest
			return err
		}
	}
	s := l.newSegment(num, hdr.id, first)
	s.firstAppend = w.now
	flag := 0
	if !recycled {
		flag = os.O_CREATE | os.O_EXCL
	}
	f, err := l.flusher.files.beginWrite(&s.file, flag)
	if err != nil {
		if recycled {
			l.removeFile(segName(num)) // or Purge would not know of it
		}
		return err
	}
	w.leaveSegment()
	w.newSegments = append(w.newSegments, s)
	if recycled {
		if s.fileSize, err = f.Size(); err != nil {
			return err
		}
		s.staleBytes = staleBytes{end: s.fileSize, since: freeSince}
	}
	w.seg, w.f = s, f
	w.buf = hdr.append(w.buf)
	w.bufOff, w.pos, w.syncedMark, w.lastIndexedOff = 0, segHeaderBytes, 0, 0
	s.index.indexedEnd = segHeaderBytes
	l.mu.Lock()
	l.dirDirty = l.dirDirty || !recycled
	l.stats.Rolls++
	if recycled {
		l.stats.Recycled++
	}
	l.mu.Unlock()
	return nil
}

// leaveSegment records what must be published for the segment written so far. A segment that this append created is
// still private and is updated at once. The fields of the previously active one are guarded by Log.mu, so their update
// waits for publishLocked.
func (w *writer) leaveSegment() {
	switch {
	case w.seg == nil:
	case len(w.newSegments) == 0:
		w.firstWrite = w.currentWrite()
		w.indexEntries = nil
	default:
		w.seg.end = w.pos
		w.seg.lastKey = w.lastKey
		w.seg.lastAppend = w.now
		w.seg.index.add(w.indexEntries, w.pos)
		w.indexEntries = w.indexEntries[:0]
	}
}

// preallocate writes zeros after the records if they have reached the end of the file.
func (l *Log) preallocate(w *writer, stepMax int64) error {
	s := w.seg
	if w.pos < s.fileSize || w.pos >= l.segmentBytes || s.noZerosAhead {
		return nil
	}
	invariant.Check(s.fileSize == w.pos, "wal: records end at %d, zeros would begin at %d", w.pos, s.fileSize)
	end := min(w.pos+min(max(w.pos, l.preallocStepMin), stepMax), l.segmentBytes)
	if r, ok := w.f.(vfs.Reserver); ok {
		_ = r.Reserve(end - s.fileSize) // the writes below report a full disk
	}
	return w.zero(end, aheadStep)
}

// currentWrite returns what the append has written to its current segment.
func (w *writer) currentWrite() segmentWrite {
	return segmentWrite{seg: w.seg, end: w.pos, lastKey: w.lastKey, indexEntries: w.indexEntries}
}

// publishLocked makes an append visible.
func (l *Log) publishLocked(w *writer, recs []Record, payload int) {
	last := recs[len(recs)-1].Key
	if len(w.newSegments) == 0 {
		part := w.currentWrite()
		part.publish(w.now)
	} else {
		w.leaveSegment()
		if w.firstWrite.seg != nil {
			w.firstWrite.publish(w.now)
		}
		for _, s := range w.newSegments {
			if n := len(l.segs); n > 0 {
				l.segs[n-1].sealed = true
			}
			l.segs = append(l.segs, s)
		}
		l.manifestDirty = true
		l.wantFlush = true
		l.lastRollChange = l.changeCount + 1
	}

	l.nextKey = last + 1
	l.changeCount++
	l.needsCleanClose = true
	l.stats.Appends++
	l.stats.Records += uint64(len(recs))
	l.stats.BytesAppended += uint64(payload)

	if l.wantFlush {
		l.scheduleFlushLocked()
	}
	l.wakeReadersLocked()
}

func (p *segmentWrite) publish(now int64) {
	if p.end == p.seg.end {
		return
	}
	p.seg.recentAppends.note(p.seg.end, now)
	p.seg.index.resumeAt(p.seg.end)
	p.seg.index.add(p.indexEntries, p.end)
	p.seg.end = p.end
	p.seg.lastKey = p.lastKey
	p.seg.lastAppend = now
}
