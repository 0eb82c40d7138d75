package wal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A segment's index has the file offset of one record in about every indexStride bytes, up to indexedEnd. It is saved
// beside the segment, so that searches after Open need fewer reads. The file is only a cache, and is never synced:
//
//  1. saveIndexesLocked writes it once the segment is sealed and synced.
//  2. loadIndexLocked reads it on first use, for the records from before Open.
//  3. If it proves wrong, markIndexStaleLocked has it removed.
//
// The log's lock is released during the I/O. The segment may be dropped from the log meanwhile, but its count of
// activeReads keeps its file from being recycled.

const (
	indexMagic       = 0x58495756 // "VWIX"
	indexSuffix      = ".idx"
	indexHeaderBytes = 32
	indexEntryBytes  = 16
	indexBytesMax    = 32 << 20
)

// indexFileMin is the fewest entries for which an index file is written. Tests change it, and indexStride.
var indexFileMin = 8

func indexName(file uint32) string { return strings.TrimSuffix(segName(file), segSuffix) + indexSuffix }

// parseIndexName is the inverse of indexName.
func parseIndexName(name string) (uint32, bool) {
	base, ok := strings.CutSuffix(name, indexSuffix)
	if !ok {
		return 0, false
	}
	return parseSegName(base + segSuffix)
}

// encodeIndex returns the file's content, which is little-endian:
//
//	offset  0      4        6           8           16          24           28     32
//	        magic  version  entry size  segment id  indexedEnd  entry count  zeros  entries (key, offset), CRC-32C
func encodeIndex(x *sparseIndex, id uint64) []byte {
	b := make([]byte, 0, indexHeaderBytes+len(x.entries)*indexEntryBytes+4)
	b = binary.LittleEndian.AppendUint32(b, indexMagic)
	b = binary.LittleEndian.AppendUint16(b, formatVersion)
	b = binary.LittleEndian.AppendUint16(b, indexEntryBytes)
	b = binary.LittleEndian.AppendUint64(b, id)
	b = binary.LittleEndian.AppendUint64(b, uint64(x.indexedEnd))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(x.entries)))
	b = append(b, 0, 0, 0, 0)
	for _, e := range x.entries {
		b = binary.LittleEndian.AppendUint64(b, e.key)
		b = binary.LittleEndian.AppendUint64(b, uint64(e.off))
	}
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeIndex decodes the index of the segment with the given id; the error says what is wrong.
func decodeIndex(b []byte, id uint64) (x sparseIndex, err error) {
	if len(b) < indexHeaderBytes+4 {
		return x, fmt.Errorf("index of %d bytes is too short", len(b))
	}
	body := b[:len(b)-4]
	switch n := binary.LittleEndian.Uint32(b[24:]); {
	case binary.LittleEndian.Uint32(b) != indexMagic:
		return x, fmt.Errorf("not an index: it begins with %q", b[:4])
	case crc32.Checksum(body, castagnoli) != binary.LittleEndian.Uint32(b[len(body):]):
		return x, errors.New("index checksum mismatch")
	case binary.LittleEndian.Uint16(b[4:]) != formatVersion || binary.LittleEndian.Uint16(b[6:]) != indexEntryBytes:
		return x, fmt.Errorf("index format version %d is not known", binary.LittleEndian.Uint16(b[4:]))
	case binary.LittleEndian.Uint64(b[8:]) != id:
		return x, fmt.Errorf("index of segment %016x, not of %016x", binary.LittleEndian.Uint64(b[8:]), id)
	case int64(len(body)) != indexHeaderBytes+int64(n)*indexEntryBytes:
		return x, fmt.Errorf("index of %d bytes cannot hold its %d entries", len(b), n)
	}

	x.indexedEnd = int64(binary.LittleEndian.Uint64(b[16:]))
	x.entries = make([]indexEntry, 0, (len(body)-indexHeaderBytes)/indexEntryBytes)
	last := indexEntry{off: segHeaderBytes}
	for e := body[indexHeaderBytes:]; len(e) > 0; e = e[indexEntryBytes:] {
		next := indexEntry{binary.LittleEndian.Uint64(e), int64(binary.LittleEndian.Uint64(e[8:]))}
		if next.off <= last.off || next.off%recAlign != 0 || next.key <= last.key {
			return x, fmt.Errorf("index entry %d is out of order", len(x.entries))
		}
		x.entries = append(x.entries, next)
		last = next
	}

	if x.indexedEnd < last.off || x.indexedEnd > segmentEndMax*2 { // far beyond the end of any segment
		return x, fmt.Errorf("index covers %d bytes, but has an entry at %d", x.indexedEnd, last.off)
	}
	return x, nil
}

// loadIndexLocked loads a segment's index file on the first call. It releases the lock while it reads.
func (l *Log) loadIndexLocked(s *segment) {
	if s.indexFileTried || s.dropped {
		return
	}
	s.indexFileTried = true
	gapless := s.index.denseStart == 0 // entries may be missing before denseStart, a file offset
	complete := gapless && s.index.indexedEnd == s.end
	if complete || !l.indexFiles[s.fileNum] {
		return
	}

	s.activeReads++
	l.mu.Unlock()
	x, err := l.readIndex(s)
	l.mu.Lock()
	s.activeReads--

	if s.dropped || errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err != nil {
		l.log.Warn("wal: an index file is unusable", "file", indexName(s.fileNum), "dir", l.dir, "err", err)
		l.markIndexStaleLocked(s.fileNum)
		return
	}

	s.indexSavedEnd = x.indexedEnd
	x.truncate(s.end)
	if s.index.indexedEnd == segHeaderBytes { // nothing has been indexed since Open
		s.index = x
	} else {
		s.index.prependSaved(x)
	}
	s.indexFromFile = true
	l.stats.IndexesLoaded++
}

func (l *Log) readIndex(s *segment) (sparseIndex, error) {
	b, err := vfs.ReadFile(l.fs, filepath.Join(l.dir, indexName(s.fileNum)), indexBytesMax)
	if err != nil {
		return sparseIndex{}, err
	}
	return decodeIndex(b, s.id)
}

// discardLoadedIndexLocked discards an index that was loaded from a file, after a search with it has failed. It reports
// whether there was one.
func (l *Log) discardLoadedIndexLocked(s *segment) bool {
	if !s.indexFromFile || s.dropped {
		return false
	}
	l.log.Warn("wal: an index file was wrong", "file", indexName(s.fileNum), "dir", l.dir)
	s.index = sparseIndex{indexedEnd: segHeaderBytes}
	s.indexFromFile = false
	s.indexSavedEnd = 0
	l.markIndexStaleLocked(s.fileNum) // the file is removed after the next manifest
	return true
}

// wantsIndexLocked reports whether a segment's index file should be written now: the segment is sealed, synced and
// large enough, and no saved index covers all of it.
func (s *segment) wantsIndexLocked() bool {
	final := s.sealed && s.syncedEnd == s.end
	if !final || s.dropped || s.dropPending {
		return false
	}
	largeEnough := s.end-segHeaderBytes >= int64(indexFileMin)*indexStride
	return largeEnough && s.indexSavedEnd < s.end && s.index.indexedEnd == s.end
}

// saveIndexesLocked writes the index files that are due, releasing the lock
// meanwhile. Appends and flushes may run concurrently, because nothing depends on these files.
func (l *Log) saveIndexesLocked() {
	if !l.indexFilesDue {
		return
	}
	l.indexFilesDue = false
	for _, s := range l.segs {
		if s.wantsIndexLocked() {
			l.saveIndexLocked(s)
		}
	}
}

// saveIndexLocked writes a segment's index file, if the log is usable and the index has no gap. A failure is only
// logged.
func (l *Log) saveIndexLocked(s *segment) {
	l.loadIndexLocked(s) // add the entries for records from before Open
	gapless := s.index.denseStart <= 0
	worthSaving := gapless && len(s.index.entries) >= indexFileMin && !s.dropped
	if l.usableLocked() != nil || s.indexSaving || !worthSaving {
		return
	}

	x := s.index
	s.indexSaving = true
	s.activeReads++
	l.backgroundIO++
	l.mu.Unlock()
	err := writeIndex(l.fs, filepath.Join(l.dir, indexName(s.fileNum)), encodeIndex(&x, s.id))
	l.mu.Lock()

	l.endBackgroundIOLocked()
	s.activeReads--
	s.indexSaving = false
	s.indexSavedEnd = x.indexedEnd // also after a failure, which is not retried
	if l.indexFiles == nil {
		l.indexFiles = map[uint32]bool{}
	}
	l.indexFiles[s.fileNum] = true
	// The new file has replaced any wrong one, whose removal is therefore called off.
	l.staleIndexes = slices.DeleteFunc(l.staleIndexes, func(num uint32) bool { return num == s.fileNum })
	if s.dropped { // it may have been written after the segment was removed
		l.staleIndexes = append(l.staleIndexes, s.fileNum)
	}
	if err != nil {
		l.log.Warn("wal: no index file", "file", indexName(s.fileNum), "dir", l.dir, "err", err)
	} else {
		l.stats.IndexesSaved++
	}
}

// markIndexStaleLocked schedules a segment's index file for removal.
func (l *Log) markIndexStaleLocked(num uint32) {
	if l.indexFiles[num] {
		delete(l.indexFiles, num)
		l.staleIndexes = append(l.staleIndexes, num)
	}
}

func writeIndex(fsys vfs.FS, name string, b []byte) error {
	f, err := fsys.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, 0)
	return cmp.Or(err, f.Close())
}
