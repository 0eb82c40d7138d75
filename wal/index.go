package wal

import (
	"errors"
	"os"
	"sort"
)

// To find a key, a log first picks the segment by its first key. The segment's sparse index then gives the offset of a
// nearby record, from which the search reads record headers.

// indexStride is the least distance between two indexed records, in bytes.
var indexStride int64 = 16 << 10

type indexEntry struct {
	key uint64
	off int64
}

// sparseIndex holds the offsets of some records, in order. Between denseStart and indexedEnd it has an entry about
// every indexStride bytes; before denseStart it may have gaps, which a search bisects. Entries come from appends,
// recovery and the index file. Log.mu guards the index, but entries are never overwritten, so a copy of the slice may
// be read without it.
type sparseIndex struct {
	denseStart, indexedEnd int64 // file offsets; denseStart is 0 if there is no gap
	entries                []indexEntry
}

// resumeAt prepares for entries from the offset off on. If the index does not end exactly there, its range without gaps
// begins anew at off.
func (x *sparseIndex) resumeAt(off int64) {
	if x.indexedEnd != off {
		x.denseStart = off
		x.indexedEnd = off
	}
}

// prependSaved prepends the entries of an index file that lie before x.denseStart.
func (x *sparseIndex) prependSaved(file sparseIndex) {
	closesGap := file.indexedEnd >= x.denseStart
	file.truncate(x.denseStart)
	if closesGap {
		x.denseStart = 0
	}
	x.entries = append(file.entries, x.entries...)
}

func (x *sparseIndex) lastOff() int64 {
	if n := len(x.entries); n > 0 {
		return x.entries[n-1].off
	}
	return 0
}

func (x *sparseIndex) add(entries []indexEntry, covered int64) {
	x.entries = append(x.entries, entries...)
	x.indexedEnd = covered
}

// truncate drops the entries at or after end.
func (x *sparseIndex) truncate(end int64) {
	n := sort.Search(len(x.entries), func(i int) bool { return x.entries[i].off >= end })
	x.entries = x.entries[:n:n] // the next append must copy, since a search may still read the dropped entries
	x.denseStart = min(x.denseStart, end)
	x.indexedEnd = min(x.indexedEnd, end)
}

// locateLocked finds the first record at or above key in a segment. It releases the lock during I/O, so the result is
// valid only if l.generation has not changed. That counter rises whenever positions in the files may have become
// invalid.
func (l *Log) locateLocked(s *segment, key uint64) (searchResult, error) {
	l.loadIndexLocked(s)
	p, err := l.searchLocked(s, key)
	if errors.Is(err, ErrCorrupt) { // the index file may be at fault: retry without it
		if discarded := l.discardLoadedIndexLocked(s); discarded {
			p, err = l.searchLocked(s, key)
		}
	}
	if err != nil {
		return p, err
	}
	if s.wantsIndexLocked() {
		l.saveIndexLocked(s)
	}
	return p, nil
}

func (l *Log) searchLocked(s *segment, key uint64) (searchResult, error) {
	x, end := s.index, s.end
	s.activeReads++ // keeps the file from being recycled
	l.mu.Unlock()
	p, err := l.searchFile(s, x, end, key)
	l.mu.Lock()
	s.activeReads--
	if errors.Is(err, os.ErrNotExist) && !s.dropped {
		err = &CorruptError{File: s.file.name, Reason: "segment is missing"}
	}
	return p, err
}

func (l *Log) searchFile(s *segment, x sparseIndex, end int64, key uint64) (searchResult, error) {
	f, err := l.flusher.files.pin(&s.file, openExisting)
	if err != nil {
		return searchResult{}, err
	}
	defer l.flusher.files.unpin(&s.file)
	return search(f, s, x, end, key)
}

// segmentForLocked returns the index of the last segment that begins at or below key, or -1.
func (l *Log) segmentForLocked(key uint64) int {
	return sort.Search(len(l.segs), func(i int) bool { return l.segs[i].firstKey > key }) - 1
}

// Floor returns the greatest key that is not above key, or false if there is
// none.
func (l *Log) Floor(key uint64) (uint64, bool, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		if l.closed {
			return 0, false, ErrClosed
		}
		i := l.segmentForLocked(key)
		if i < 0 {
			return 0, false, nil
		}
		s := l.segs[i]
		if key >= s.lastKey {
			return s.lastKey, true, nil
		}
		if key == s.firstKey {
			return key, true, nil
		}
		gen := l.generation.Load()
		p, err := l.locateLocked(s, key+1) // the floor is the record before this one
		if l.generation.Load() != gen {
			continue
		}
		return p.prevKey, p.hasPrev, err
	}
}
