package wal

import (
	"sync"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file does the I/O of an append: it encodes records into a buffer, and writes the buffer to a segment's file.
// It syncs nothing, and readers see the records only after Log.publishLocked.
//
// An append may also extend the file with zeros, which makes later writes or syncs cheaper (zeros.go): either before a
// write (zeroAhead) or after the last one (preallocate). So a segment's fileSize may lie beyond its last record.

const (
	// writeBufBytes is how many bytes an append buffers for one write.
	writeBufBytes = 128 << 10
	// directBytes is the length from which a payload is written from the caller's slice, without a copy.
	directBytes = 32 << 10
	// segmentEndMax keeps file offsets small enough for a record's header, which stores writer.syncedMark.
	segmentEndMax = 1 << 34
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

// writer is the state of an append in progress. A Log reuses one writer for all appends, each from begin to end. The
// goroutine that has set Log.writing owns the writer, and uses it without the mutex.
type writer struct {
	// The segment being written. At first that is the log's active segment, or nil if the log has none.
	seg            *segment
	f              vfs.File
	buf            []byte       // not yet written
	bufOff         int64        // file offset of buf
	pos            int64        // file offset of the next record; between records, bufOff + len(buf)
	lastKey        uint64       // key of the last record written
	indexEntries   []indexEntry // for the index of seg
	lastIndexedOff int64        // file offset of the last index entry
	syncedMark     int64        // file offset up to which seg is durable; each record's header stores it

	// An append may fill the active segment and go on in new ones (Log.roll). These fields serve to publish or undo it.
	newSegments   []*segment   // begun by this append, in order
	activeWrite   segmentWrite // what went to the active segment before the first of newSegments was begun
	touchedActive bool         // the active segment's file may have changed

	clock         cachedClock
	clockWentBack bool  // the clock has gone back since the last append to seg
	now           int64 // time of the append, in Unix milliseconds

	zeros    zeroPlan // which zeros this append writes
	zerosErr error    // why writing zeros ahead was given up

	pooled *[]byte // the pooled buffer behind buf; nil: buf is in small
	small  [smallBytes]byte
}

// segmentWrite describes what an append has written to one segment, and has not yet made visible.
type segmentWrite struct {
	seg          *segment // nil: there was none
	end          int64
	lastKey      uint64
	indexEntries []indexEntry
}

// begin prepares an append of at most size bytes to the active segment, which may be nil.
func (w *writer) begin(active *segment, now int64, size int) {
	w.seg = active
	w.f = nil
	w.now = now
	// If the clock has gone far back, the append begins a new segment, so that the old one keeps its lastAppend.
	w.clockWentBack = active != nil && w.now < active.lastAppend-rewindMillis
	// A new segment's header may have to fit in the buffer too.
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

// end resets the writer after an append, and releases the memory that an idle log should not hold.
func (w *writer) end() {
	if w.pooled != nil {
		writeBufs.Put(w.pooled)
	}
	clear(w.newSegments)

	// The next append reuses the memory of the index entries, since publishing has copied them.
	entries := w.indexEntries
	if entries == nil { // a roll moves the slice to activeWrite
		entries = w.activeWrite.indexEntries
	}
	if cap(entries) > indexEntriesKeptMax {
		entries = nil
	}
	w.indexEntries = entries[:0]

	w.seg = nil
	w.f = nil
	w.buf = nil
	w.pooled = nil
	if w.activeWrite.seg != nil { // only a roll sets it
		w.activeWrite = segmentWrite{}
	}
	w.newSegments = w.newSegments[:0]
	w.touchedActive = false
	w.zerosErr = nil
}

// write does an append's I/O. The caller has set l.writing.
func (l *Log) write(w *writer, recs []Record) (err error) {
	if w.seg != nil {
		// Logs share a limited number of open files, so this one may have to be opened again.
		if w.f, err = l.flusher.files.beginWrite(&w.seg.file, openExisting); err != nil {
			return err
		}
		w.touchedActive = true
	}

	for i := range recs {
		if err := l.writeRecord(w, &recs[i]); err != nil {
			return err
		}
	}
	if err := w.writeBuffer(); err != nil {
		return err
	}

	if w.zeros.preallocate {
		return l.preallocate(w)
	}
	return nil
}

// writeRecord adds a record to the append, in a new segment if necessary.
func (l *Log) writeRecord(w *writer, r *Record) error {
	size := recordBytes(len(r.Payload))
	if l.mustRoll(w, size) {
		if err := l.roll(w, r.Key); err != nil {
			return err
		}
	}
	w.clockWentBack = false // only an append's first record rolls for that reason

	if w.pos-w.lastIndexedOff >= indexStride {
		w.indexEntries = append(w.indexEntries, indexEntry{r.Key, w.pos})
		w.lastIndexedOff = w.pos
	}

	if len(r.Payload) >= directBytes {
		return w.writeDirect(r, size)
	}
	at := len(w.buf)
	if at+int(size) > writeBufBytes {
		if err := w.writeBuffer(); err != nil {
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

// writeDirect writes a record without copying its payload. The header goes out with the buffer, the payload in a write
// of its own, and the padding stays in the buffer for the next write.
func (w *writer) writeDirect(r *Record, size int64) error {
	if len(w.buf)+recHeaderBytes > writeBufBytes {
		if err := w.writeBuffer(); err != nil {
			return err
		}
	}

	at := len(w.buf)
	w.buf = w.buf[:at+recHeaderBytes]
	putRecordHeader(w.buf[at:], w.seg.crcSeed, w.pos, r.Key, r.Payload, w.syncedMark)
	w.pos += size
	w.lastKey = r.Key
	if err := w.writeBuffer(); err != nil {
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

// writeBuffer writes the buffered bytes to the file.
func (w *writer) writeBuffer() error {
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

// wrote advances past n bytes that are now in the file. Every write of records must call it, because zeros are written
// from fileSize on and would overwrite them.
func (w *writer) wrote(n int) {
	w.bufOff += int64(n)
	w.seg.fileSize = max(w.seg.fileSize, w.bufOff)
}

// currentWrite returns what the append has written to its current segment.
func (w *writer) currentWrite() segmentWrite {
	return segmentWrite{seg: w.seg, end: w.pos, lastKey: w.lastKey, indexEntries: w.indexEntries}
}
