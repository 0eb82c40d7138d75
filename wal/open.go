package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"math"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Recovery must tell a torn tail, which it may drop, from corruption of synced records, which it must report. The
// manifest says how far the log was durable, and so does each record's synced mark: the file offset that had been
// synced when the record was written.
//  1. Open checks each segment's header and size against the manifest.
//  2. Unless the log was closed cleanly, it scans the last segment from the manifest's end to the first invalid record.
//  3. It searches the rest of the file for valid headers. If one has a mark beyond that record, the log is corrupt.

// Open opens the log in dir, or a new empty log if there is none. With NoLock a new log creates nothing before its
// first record, and with ReadOnly the directory must exist. After a crash Open drops a torn tail and syncs the
// remaining records. It returns ErrLocked, ErrCorrupt or an error of the file system. Apart from creating the directory
// and the lock file it modifies nothing, so a failed Open leaves the files for inspection. A relative dir keeps its
// meaning if the program changes its working directory later.
func Open(dir string, cfg Config) (*Log, error) {
	l, err := newLog(dir, cfg)
	if err != nil {
		return nil, err
	}
	if err := l.open(cfg.NoLock); err != nil {
		for _, s := range l.segs {
			l.flusher.files.closeForGood(&s.file)
		}
		if l.ownFlusher {
			_ = l.flusher.Close() // never fails
		}
		if l.lock != nil {
			_ = l.lock.Close() // the first error counts
		}
		return nil, fmt.Errorf("wal: open %s: %w", dir, err)
	}
	l.progress = nil
	return l, nil
}

// memoryIsDisk makes logs treat a vfs.Mem like a real disk, for tests: they recycle files, and do not sync removals.
var memoryIsDisk = false

func newLog(dir string, cfg Config) (*Log, error) {
	l := &Log{
		dir: vfs.Abs(cfg.FS, dir), fs: cfg.FS,
		preallocStepMin: preallocMin, preallocStepMax: cfg.PreallocateBytes, flusher: cfg.Flusher, log: cfg.Logger,
		newID: randomID, readOnly: cfg.ReadOnly, parentDurable: cfg.ParentDurable, progress: cfg.Progress,
	}
	l.hasDir = cfg.DirDurable

	if l.fs == nil {
		l.fs = vfs.OS
	}
	var err error
	l.clock = cfg.Clock
	if l.segmentBytes, err = segmentSize(cfg.SegmentBytes); err != nil {
		return nil, err
	}
	l.inMemory = vfs.InMemory(l.fs) && !memoryIsDisk
	if l.preallocStepMax == 0 && !vfs.InMemory(l.fs) {
		l.preallocStepMax = preallocDefault
	}
	if l.flusher == nil {
		l.flusher = NewFlusher(1)
		l.ownFlusher = true
	}
	if l.log == nil {
		l.log = slog.New(slog.DiscardHandler)
	}

	l.writeCond.L = &l.mu
	l.idleCond.L = &l.mu
	l.flushDone[0].L = &l.mu
	l.flushDone[1].L = &l.mu
	l.closeCond.L = &l.mu
	l.commitCond.L = &l.mu
	return l, nil
}

func (l *Log) open(noLock bool) error {
	if !noLock {
		if err := l.takeLock(); err != nil {
			return err
		}
	}

	names, err := l.fs.ReadDir(l.dir)
	if errors.Is(err, fs.ErrNotExist) && !l.readOnly {
		return nil
	}
	if err != nil {
		return err
	}

	files := map[uint32]bool{} // segment files, true where the manifest names them
	for _, name := range names {
		if num, ok := parseSegName(name); ok && num != 0 {
			files[num] = false
			l.lastFileNum = max(l.lastFileNum, num)
		} else if num, ok := parseIndexName(name); ok {
			if l.indexFiles == nil {
				l.indexFiles = map[uint32]bool{}
			}
			l.indexFiles[num] = true
		}
	}
	if l.lastFileNum == math.MaxUint32 {
		return &CorruptError{File: filepath.Join(l.dir, segName(l.lastFileNum)), Reason: "no file number is left above this one"}
	}

	m, err := l.readManifest()
	if errors.Is(err, fs.ErrNotExist) {
		err = l.checkOrphans(names)
		m = &manifest{}
	} else if err == nil {
		// A manifest is written only into a durable directory.
		l.hasDir, l.hasManifest = true, true
		if !m.clean && !l.readOnly {
			// The last process may have died before it made the manifest's name durable. A clean manifest needs no
			// sync, since the previous one recovers the same records.
			err = vfs.SyncName(l.fs, filepath.Join(l.dir, manifestName))
		}
	}
	if err != nil {
		return err
	}
	if err := l.load(m, files); err != nil {
		return err
	}

	for _, name := range names {
		num, ok := parseSegName(name)
		switch {
		case !ok || num == 0 || files[num]:
		case l.spareFile == 0 && !l.inMemory:
			// Whoever created it may have died before the name was durable, and the
			// next manifest may name it.
			l.spareFile, l.dirDirty = num, true
		default:
			l.filesToRemove = append(l.filesToRemove, num)
		}
	}
	for _, num := range slices.Sorted(maps.Keys(l.indexFiles)) {
		if !files[num] {
			l.forgetIndexLocked(num) // left by a crash
		}
	}
	return nil
}

func (l *Log) takeLock() error {
	name := filepath.Join(l.dir, lockName)
	if l.readOnly {
		lock, err := vfs.LockShared(l.fs, name)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		l.lock = lock
		return err
	}

	if !l.parentDurable { // whoever has prepared the parent answers for the modes
		if err := opendir.Check(l.fs, l.dir, isLogFile); err != nil {
			return err
		}
		opendir.Warn(l.fs, l.dir, l.log)
	}
	if err := l.makeDir(); err != nil { // for the lock file
		return err
	}
	lock, err := vfs.Lock(l.fs, name)
	if err != nil {
		return err
	}
	l.lock, l.hasDir = lock, true
	return nil
}

func (l *Log) readManifest() (*manifest, error) {
	name := filepath.Join(l.dir, manifestName)
	b, err := vfs.ReadFile(l.fs, name, manifestBytesMax)
	if err != nil {
		return nil, err
	}
	m, err := parseManifest(b)
	if errors.Is(err, errors.ErrUnsupported) { // callers must not repair what a newer release wrote
		return nil, errors.Join(&CorruptError{File: name, Reason: err.Error()}, errors.ErrUnsupported)
	}
	if err != nil {
		return nil, &CorruptError{File: name, Reason: err.Error()}
	}
	return m, nil
}

// load checks the segments that the manifest names and recovers the last one.
func (l *Log) load(m *manifest, files map[uint32]bool) error {
	l.nextKey = m.nextKey
	done := Progress{SegmentsTotal: len(m.entries)}
	for i, e := range m.entries {
		l.report(done)
		done.Segments++
		s := l.newSegment(e.fileNum, e.id, e.firstKey)
		s.lastKey, s.end, s.syncedEnd, s.sealed = e.lastKey, e.end, e.end, e.sealed
		s.firstAppend, s.lastAppend = e.firstAppend, e.lastAppend
		s.index.indexedEnd = segHeaderBytes
		if _, ok := files[e.fileNum]; !ok {
			return &CorruptError{File: s.file.name, Reason: "segment named in the manifest is missing"}
		}
		files[e.fileNum] = true
		l.segs = append(l.segs, s)
		if err := l.loadSegment(s, m.clean && i == len(m.entries)-1, done); err != nil {
			return err
		}
		l.nextKey = s.lastKey + 1
		l.syncedKey, l.hasSynced = s.lastKey, true
	}
	l.report(done)
	return nil
}

func (l *Log) report(p Progress) {
	if l.progress != nil {
		l.progress(p)
	}
}

func (l *Log) loadSegment(s *segment, clean bool, done Progress) error {
	f, err := l.flusher.files.pin(&s.file, 0)
	if err != nil {
		return err
	}
	defer l.flusher.files.unpin(&s.file)
	size, err := f.Size()
	if err != nil {
		return err
	}

	corrupt := func(off int64, reason string) error {
		return &CorruptError{File: s.file.name, Offset: off, Reason: reason}
	}
	if size < s.end {
		return corrupt(size, fmt.Sprintf("segment ends here, but its records up to %d were durable", s.end))
	}

	var b [segHeaderBytes]byte
	if _, err := f.ReadAt(b[:], 0); err != nil && err != io.EOF {
		return err
	}
	hdr, err := parseSegHeader(b[:])
	if err != nil {
		return corrupt(0, err.Error())
	}
	if hdr.id != s.id || hdr.firstKey != s.firstKey {
		return corrupt(0, fmt.Sprintf("this is segment %016x from key %d where the manifest names %016x from key %d", hdr.id, hdr.firstKey, s.id, s.firstKey))
	}

	s.fileSize, s.staleBytes.end = size, size
	if s.sealed || (clean && size == s.end) {
		return nil
	}
	return l.recoverTail(s, f, done)
}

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
	t := tailScanner{off: s.end, last: s.lastKey, seed: s.crcSeed, index: s.index}
	t.onProgress = l.tailProgress(progress, size-s.end)
	if err := t.scan(&w); err != nil {
		return err
	}

	// The remaining bytes may be torn, never written, or left from before the file was recycled.
	mark, validEnd, err := t.searchHeaders(&w)
	if err != nil {
		return err
	}
	if mark > t.off {
		return &CorruptError{
			File: s.file.name, Offset: t.off,
			Reason: fmt.Sprintf("no valid record here, but a later one says that all up to %d was durable", mark),
		}
	}

	if t.off > s.end {
		if dropCacheErr != nil {
			l.warnOnce("wal: records were recovered through the system's cache, which could not be dropped; if a sync of them failed before, the disk may lack them",
				"file", s.file.name, "err", dropCacheErr)
		}
		s.lastAppend = max(s.lastAppend, l.now())
	}
	s.lastKey = t.last
	s.end = t.off
	s.syncedEnd = t.off
	s.fileSize = size
	s.index = t.index
	l.needsCleanClose = true
	if validEnd > t.off {
		// Overwriting the tear could make the old records after it valid again, so the segment is sealed.
		s.sealed = true
		l.manifestDirty = true
		l.stats.TornBytes = validEnd - t.off
		l.log.Info("wal: cut a torn tail, behind all that was known to be synced", "file", s.file.name, "offset", t.off, "bytes", l.stats.TornBytes)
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

// progressBytes is how much Open reads between two calls of Config.Progress.
const progressBytes = 64 << 20

// tailProgress returns a function that counts the bytes read from the tail, and reports progress.
func (l *Log) tailProgress(done Progress, total int64) func(n int64) {
	if l.progress == nil || total == 0 {
		return func(int64) {}
	}
	done.Segments--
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
	off        int64
	last       uint64
	seed       uint32
	index      sparseIndex
	onProgress func(n int64) // is told of bytes as they are passed
}

// scan goes on from off as long as there are valid records.
func (t *tailScanner) scan(w *fileWindow) error {
	t.index.resumeAt(t.off)
	for t.off+recHeaderBytes <= w.end {
		b, err := w.bytesAt(t.off, recHeaderBytes)
		if err != nil {
			return err
		}
		h, ok := parseRecordHeader(b, t.seed, t.off)
		inOrder := h.key > t.last && h.key <= KeyMax && h.syncedMark <= t.off
		if !ok || !inOrder || t.off+h.size() > w.end {
			return nil
		}
		if sum, err := w.checksum(initialCRC(t.seed, t.off), t.off+recHeaderBytes, t.off+h.size()); err != nil || sum != h.payloadCRC {
			return err
		}
		if t.off-t.index.lastOff() >= indexStride {
			t.index.entries = append(t.index.entries, indexEntry{h.key, t.off})
		}
		t.off += h.size()
		t.onProgress(h.size())
		t.last, t.index.indexedEnd = h.key, t.off
	}
	return nil
}

// searchHeaders looks for valid record headers at every aligned offset from t.off on. It returns their highest synced
// mark, and the end of the last such record, or t.off if there is none. It ignores payloads, because a header's mark is
// true even if its payload is torn.
func (t *tailScanner) searchHeaders(w *fileWindow) (mark, end int64, err error) {
	mark, end = 0, t.off
	off := t.off
	for off+recHeaderBytes <= w.end {
		n := int(min(w.end-off, scanBufBytes))
		b, err := w.bytesAt(off, n)
		if err != nil {
			return 0, 0, err
		}
		i := 0
		for ; i+recHeaderBytes <= len(b); i += recAlign {
			if binary.LittleEndian.Uint64(b[i:]) == 0 {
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

// checkOrphans examines a directory without a manifest. It returns nil if a crash came before the first manifest, and a
// CorruptError if the segments show that a manifest was lost.
func (l *Log) checkOrphans(names []string) error {
	lost := &CorruptError{File: filepath.Join(l.dir, manifestName), Reason: "missing, though there are segments that it must have named"}
	for _, name := range names {
		if num, ok := parseSegName(name); !ok || num == 0 {
			continue
		}
		s := &segment{file: l.segFile(name)}
		hadManifest, err := l.orphanHadManifest(s)
		l.flusher.files.closeForGood(&s.file)
		if err != nil {
			return err
		}
		if hadManifest {
			return lost
		}
	}
	return nil
}

// orphanHadManifest reports whether a segment proves that the log once had a manifest: by the flag in its header, or by
// a record that was written after a sync.
func (l *Log) orphanHadManifest(s *segment) (bool, error) {
	f, err := l.flusher.files.pin(&s.file, 0)
	if err != nil {
		return false, err
	}
	defer l.flusher.files.unpin(&s.file)
	size, err := f.Size()
	if err != nil {
		return false, err
	}
	if size < segHeaderBytes {
		return false, nil
	}

	buf := scanBufs.Get().(*[]byte)
	defer scanBufs.Put(buf)
	w := fileWindow{f: f, end: size, buf: *buf}
	b, err := w.bytesAt(0, segHeaderBytes)
	if err != nil {
		return false, err
	}
	hdr, err := parseSegHeader(b)
	if err != nil {
		return false, nil // torn: no flush got past it
	}
	if hdr.flags&segAfterManifest != 0 {
		return true, nil
	}

	t := tailScanner{off: segHeaderBytes, seed: seedOf(hdr.id), onProgress: func(int64) {}}
	mark, _, err := t.searchHeaders(&w)
	return mark > 0, err
}
