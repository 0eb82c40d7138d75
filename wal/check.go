package wal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Check reads a log that is not open for writing:
//
//  1. It reads the manifest, and loads each listed segment as Open would.
//  2. It verifies every record of the segment, and compares the index file with the records.
//  3. It notes the files that the manifest does not list.

// Severity grades what Check found.
type Severity int

// The severities.
const (
	// Note marks a harmless file: one that awaits reuse, that a crash left behind, or that the log would rebuild.
	Note Severity = iota
	// Torn marks unsynced records that a crash left incomplete. Open truncates them.
	Torn
	// Corrupt marks damage to data that was known to be durable. Open, or a read of that data, returns ErrCorrupt.
	Corrupt
)

// String returns the severity in one word.
func (s Severity) String() string {
	switch s {
	case Note:
		return "note"
	case Torn:
		return "torn"
	case Corrupt:
		return "corrupt"
	}
	return fmt.Sprintf("Severity(%d)", int(s))
}

// Finding is one thing that Check found.
type Finding struct {
	Severity Severity
	// File is the file's name in the directory.
	File string
	// Offset is the position in the file, in bytes.
	Offset int64
	// Text describes the finding.
	Text string
}

// String returns the finding as one line.
func (f Finding) String() string {
	return fmt.Sprintf("%s: %s at offset %d: %s", f.Severity, f.File, f.Offset, f.Text)
}

// SegmentReport is what Check saw of a segment.
type SegmentReport struct {
	SegmentInfo
	// Records is the number of intact records.
	Records int
	// Indexed means that the index file exists and is correct.
	Indexed bool
}

// Report is what Check found in a directory.
type Report struct {
	// Dir is the directory, as given.
	Dir string
	// Clean says that the log was closed, and not written to since.
	Clean bool
	// Segments are those that the manifest names, in key order.
	Segments []SegmentReport
	// Findings are sorted by file and offset.
	Findings []Finding
}

// Records returns the number of intact records.
func (r *Report) Records() int {
	n := 0
	for _, s := range r.Segments {
		n += s.Records
	}
	return n
}

// Err returns a *CorruptError for the first finding that is Corrupt, or nil.
func (r *Report) Err() error {
	for _, f := range r.Findings {
		if f.Severity == Corrupt {
			return &CorruptError{File: filepath.Join(r.Dir, f.File), Offset: f.Offset, Reason: f.Text}
		}
	}
	return nil
}

// String returns the report for people to read: a line for the log, one for
// each segment, one for each finding.
func (r *Report) String() string {
	var b strings.Builder
	how := "not closed"
	if r.Clean {
		how = "closed"
	}

	fmt.Fprintf(&b, "%s: %d records in %d segments, %s\n", r.Dir, r.Records(), len(r.Segments), how)
	for _, s := range r.Segments {
		fmt.Fprintf(&b, "  %s: keys %d to %d, %d records, %d bytes", s.File, s.First, s.Last, s.Records, s.Bytes)
		if s.Sealed {
			b.WriteString(", sealed")
		}
		if s.Indexed {
			b.WriteString(", indexed")
		}
		b.WriteByte('\n')
	}

	for _, f := range r.Findings {
		fmt.Fprintf(&b, "  %s\n", f)
	}
	return b.String()
}

func (r *Report) add(s Severity, file string, off int64, format string, args ...any) {
	r.Findings = append(r.Findings, Finding{s, filepath.Base(file), off, fmt.Sprintf(format, args...)})
}

// addErr adds a CorruptError as a finding, and returns any other error.
func (r *Report) addErr(err error) error {
	if ce, ok := errors.AsType[*CorruptError](err); ok {
		r.add(Corrupt, ce.File, ce.Offset, "%s", ce.Reason)
		return nil
	}
	return err
}

// Check verifies the files in a log's directory, including every record's checksums, and writes nothing. It lists
// damage in the Report and continues past it. An error means that the check could not run: the log is open for writing
// (ErrLocked), the file system failed, or the directory does not hold a log. Check does not enter subdirectories. A nil
// fsys means vfs.OS.
func Check(fsys vfs.FS, dir string) (*Report, error) {
	l, err := newLog(dir, Config{FS: fsys, ReadOnly: true})
	if err != nil {
		return nil, err
	}
	c := checker{l: l, r: &Report{Dir: dir}}
	err = c.run()
	for _, s := range l.segs {
		l.flusher.files.closeForGood(&s.file)
	}

	_ = l.flusher.Close() // never fails
	if l.lock != nil {
		err = cmp.Or(err, l.lock.Close())
	}
	if err != nil {
		return nil, escape.PathIn(fmt.Errorf("wal: check %s: %w", dir, err), dir)
	}

	slices.SortStableFunc(c.r.Findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Offset, b.Offset))
	})
	return c.r, nil
}

var errNoLog = errors.New("not a log: the directory has other files, and neither a manifest nor segments")

// checker is the state of one call of Check: the log, which is read-only, and the report so far.
type checker struct {
	l *Log
	r *Report
}

func (c *checker) run() error {
	l, r := c.l, c.r
	if err := l.takeLock(); err != nil && !errors.Is(err, errors.ErrUnsupported) { // without locks, no writer holds one
		return err
	}
	names, err := l.fs.ReadDir(l.dir)
	if err != nil {
		return err
	}
	names = litter.Without(names)

	m, err := c.checkManifest(names)
	if err != nil {
		return err
	}

	live := map[uint32]bool{}
	for i, e := range m.entries {
		live[e.fileNum] = true
		exists := slices.Contains(names, segName(e.fileNum))
		closedCleanly := m.clean && i == len(m.entries)-1
		if err := c.checkSegment(e, exists, closedCleanly); err != nil {
			return err
		}
	}

	// loadSegment sets needsCleanClose if it has had to recover the tail.
	r.Clean = m.clean && !l.needsCleanClose && r.Err() == nil
	c.noteUnusedFiles(names, live)
	return nil
}

// checkManifest reads the manifest. If that is missing or damaged, it adds a finding and returns an empty manifest.
func (c *checker) checkManifest(names []string) (*manifest, error) {
	m, err := readManifest(c.l.fs, c.l.dir)
	if err == nil {
		return m, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return &manifest{}, c.r.addErr(err)
	}

	if len(names) > 0 && !slices.ContainsFunc(names, isLogFile) {
		return nil, errNoLog
	}
	if err := c.l.checkOrphans(names); err != nil {
		return &manifest{}, c.r.addErr(err)
	}
	c.r.add(Note, manifestName, 0, "there is none: nothing was ever synced")
	return &manifest{}, nil
}

// isLogFile reports whether a log may have a file of this name.
func isLogFile(name string) bool {
	_, segment := parseSegName(name)
	_, index := parseIndexName(name)
	fixed := name == lockName || name == manifestName || name == manifestName+".tmp"
	return segment || index || fixed
}

// noteUnusedFiles adds a note for each file that the log does not use.
func (c *checker) noteUnusedFiles(names []string, live map[uint32]bool) {
	for _, name := range names {
		segNum, isSegment := parseSegName(name)
		indexNum, isIndex := parseIndexName(name)
		switch {
		case isSegment && !live[segNum]:
			c.r.add(Note, name, 0, "unused: the manifest does not name it")
		case isIndex && !live[indexNum]:
			c.r.add(Note, name, 0, "unused: the index has no segment")
		case name == manifestName+".tmp":
			c.r.add(Note, name, 0, "left by a crash")
		case !isLogFile(name):
			c.r.add(Note, name, 0, "not a file of the log")
		}
	}
}

// checkSegment checks a segment that the manifest names.
func (c *checker) checkSegment(e manifestEntry, exists, clean bool) error {
	l, r := c.l, c.r
	s := l.listedSegment(e)
	l.segs = append(l.segs, s)

	if !exists {
		r.add(Corrupt, s.file.name, 0, "segment named in the manifest is missing")
		r.Segments = append(r.Segments, SegmentReport{SegmentInfo: s.info()})
		return nil
	}

	torn := l.stats.TornBytes
	if err := r.addErr(l.loadSegment(s, clean, Progress{})); err != nil {
		return err
	}
	if n := l.stats.TornBytes - torn; n > 0 {
		r.add(Torn, s.file.name, s.end, "the records end here; the %d bytes that follow were never known to be synced", n)
	}

	f, err := l.flusher.files.pin(&s.file, openExisting)
	if err != nil {
		return err
	}
	defer l.flusher.files.unpin(&s.file)
	size, err := f.Size()
	if err != nil {
		return err
	}

	buf := scanBufs.Get().(*[]byte)
	defer scanBufs.Put(buf)
	k := segmentCheck{checker: c, s: s, w: fileWindow{f: f, end: min(s.end, size), buf: *buf}}
	if err := k.loadIndex(); err != nil {
		return err
	}
	if err := k.checkRecords(); err != nil {
		return err
	}
	r.Segments = append(r.Segments, SegmentReport{SegmentInfo: s.info(), Records: k.intact, Indexed: k.hasIndex && k.indexOK})
	return nil
}

// segmentCheck reads a segment's records.
type segmentCheck struct {
	*checker
	s        *segment
	w        fileWindow
	intact   int         // records that are whole
	last     uint64      // key of the last of them
	index    sparseIndex // the index file's entries that have not been matched with a record yet
	hasIndex bool
	indexOK  bool // no fault has been found in the index file so far
}

func (k *segmentCheck) loadIndex() error {
	name := indexName(k.s.fileNum)
	b, err := vfs.ReadFile(k.l.fs, filepath.Join(k.l.dir, name), indexBytesMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	k.hasIndex = true
	k.indexOK = true
	if k.index, err = decodeIndex(b, k.s.id); err != nil {
		k.r.add(Note, name, 0, "%s; it will not be used", err)
		k.indexOK = false
	}
	return nil
}

// checkRecords verifies all records of the segment, and resumes after damage at the next valid header.
func (k *segmentCheck) checkRecords() error {
	off := int64(segHeaderBytes)
	previousIntact := true
	for off < k.w.end {
		h, reason, err := k.checkRecord(off)
		if err != nil {
			return err
		}
		if reason == "" {
			k.intact++
			k.checkIndex(h, off)
			k.last = h.key
			previousIntact = true
			off += h.size()
			continue
		}
		if previousIntact { // report each damaged stretch only once
			k.r.add(Corrupt, k.s.file.name, off, "%s", reason)
		}
		previousIntact = false
		if off, err = k.nextRecord(off + recAlign); err != nil {
			return err
		}
	}

	reachedEnd := previousIntact && k.w.end == k.s.end && k.intact > 0
	if reachedEnd && k.last != k.s.lastKey {
		k.r.add(Corrupt, k.s.file.name, off, "the last record has key %d, not %d", k.last, k.s.lastKey)
	}

	if k.indexOK {
		for i := range k.index.entries { // the remaining entries matched no record
			if e := k.index.entries[i]; e.off < k.s.end {
				k.r.add(Note, indexName(k.s.fileNum), 0, "no record at %d; it will not be used", e.off)
				k.indexOK = false
				break
			}
		}
	}
	return nil
}

// checkRecord verifies the record at off. reason describes any damage.
func (k *segmentCheck) checkRecord(off int64) (h recHeader, reason string, err error) {
	if off+recHeaderBytes > k.w.end {
		return h, "no space for a record before the end", nil
	}
	b, err := k.w.bytesAt(off, recHeaderBytes)
	if err != nil {
		return h, "", err
	}

	h, ok := parseRecordHeader(b, k.s.crcSeed, off)
	switch {
	case !ok:
		return h, "record header checksum mismatch", nil
	case off+h.size() > k.w.end:
		return h, fmt.Sprintf("a record of %d bytes reaches beyond the end", h.size()), nil
	case off == segHeaderBytes && h.key != k.s.firstKey:
		return h, fmt.Sprintf("the first record has key %d, not %d", h.key, k.s.firstKey), nil
	case k.intact > 0 && h.key <= k.last, h.key > KeyMax:
		return h, fmt.Sprintf("key %d follows key %d", h.key, k.last), nil
	case h.syncedMark > off: // only bytes before a record can have been synced when it was written
		return h, fmt.Sprintf("it says that %d bytes were synced before it", h.syncedMark), nil
	}

	if b, err = k.w.bytesAt(off+recHeaderBytes, int(h.size())-recHeaderBytes); err != nil {
		return h, "", err
	}
	if !h.payloadOK(b, k.s.crcSeed, off) {
		return h, fmt.Sprintf("record payload checksum mismatch, key %d", h.key), nil
	}
	return h, "", nil
}

// nextRecord returns where the next valid header is, from off on, or the end.
func (k *segmentCheck) nextRecord(off int64) (int64, error) {
	for ; off+recHeaderBytes <= k.w.end; off += recAlign {
		b, err := k.w.bytesAt(off, recHeaderBytes)
		if err != nil {
			return 0, err
		}
		if binary.LittleEndian.Uint64(b) == 0 { // no header begins with zeros, so skip unwritten space cheaply
			continue
		}
		if _, ok := parseRecordHeader(b, k.s.crcSeed, off); ok {
			return off, nil
		}
	}
	return k.w.end, nil
}

// checkIndex compares the index's next entry with the record at off.
func (k *segmentCheck) checkIndex(h recHeader, off int64) {
	if len(k.index.entries) == 0 || !k.indexOK || k.index.entries[0].off > off {
		return
	}
	if e := k.index.entries[0]; e != (indexEntry{h.key, off}) {
		k.r.add(Note, indexName(k.s.fileNum), 0, "key %d at %d where the segment has key %d at %d; it will not be used", e.key, e.off, h.key, off)
		k.indexOK = false
	}
	k.index.entries = k.index.entries[1:]
}
