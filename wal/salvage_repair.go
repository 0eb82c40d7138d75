package wal

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"slices"
	"sort"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Repair never changes an existing segment file, so a crash leaves either the old log or the repaired one.
//
//  1. It scans each segment. An intact segment that needs no change keeps its file.
//  2. It writes the surviving and the added records of every other segment to a new file.
//  3. It replaces the manifest atomically, and then removes the obsolete files.
//
// The manifest is the file that lists a log's segments. If it is unusable, the list is derived from the segment files,
// and manifestGuessed is set. The embedded salvage does the reading: its scan passes each intact record of a segment to
// onRecord, adds damage to report.Findings, and advances minNextKey, the least key that the next record may have.

// RepairConfig says what [Repair] does beyond keeping the intact records. The zero value does nothing more.
type RepairConfig struct {
	// FS is the file system; nil: vfs.OS.
	FS vfs.FS
	// Keep reports whether an intact record is kept. Nil: all are kept.
	Keep func(key uint64) bool
	// Put lists records to add, in key order. A record with the key of an intact record replaces that record.
	Put []Record
	// Aside returns the path, in an existing directory of FS, to which a file of the log is copied before it is
	// replaced. Nil: no copies are kept.
	Aside func(name string) string
}

// Repair rewrites a closed log so that it can be opened again. The result holds the records that [Salvage] finds
// intact, under their original keys. Repair rewrites only the segments that change, and removes their index files and
// any damaged ones. It is atomic, and durable on return: after a crash the log is either unchanged or repaired.
func Repair(dir string, cfg RepairConfig) error {
	if err := repair(dir, cfg); err != nil {
		return escape.PathIn(fmt.Errorf("wal: repair %s: %w", dir, err), dir)
	}
	return nil
}

func repair(dir string, cfg RepairConfig) error {
	for i, r := range cfg.Put {
		if r.Key > KeyMax || (i > 0 && r.Key <= cfg.Put[i-1].Key) {
			return ErrKeyOrder
		}
		if len(r.Payload) > RecordBytesMax {
			return ErrTooLarge
		}
	}

	s, err := openSalvage(cfg.FS, dir, vfs.Lock)
	if err != nil {
		return err
	}
	defer s.close()

	r := &repairer{salvage: s, cfg: cfg, toAdd: cfg.Put}
	for _, name := range s.fileNames {
		if num, ok := parseSegName(name); ok {
			r.lastFile = max(r.lastFile, num)
		}
	}
	for _, p := range s.segments { // a missing file's number stays unused
		r.lastFile = max(r.lastFile, p.fileNum)
	}

	for i, seg := range s.segments {
		addCount := len(r.toAdd) // how many of the added records belong before the next segment
		if i+1 < len(s.segments) {
			addCount = sort.Search(len(r.toAdd), func(j int) bool { return r.toAdd[j].Key >= s.segments[i+1].firstKey })
		}
		if err := r.repairSegment(seg, addCount); err != nil {
			return err
		}
	}

	if len(r.toAdd) > 0 { // the log has no segment that could take them
		now := time.Now().UnixMilli()
		empty := salvageSegment{firstAppend: now, lastAppend: now}
		if err := r.rewrite(empty, len(r.toAdd)); err != nil {
			return err
		}
	}
	return r.commit()
}

// repairer is one call of Repair.
type repairer struct {
	*salvage
	cfg      RepairConfig
	toAdd    []Record        // the records of cfg.Put that are not written yet
	lastFile uint32          // the highest file number in use
	entries  []manifestEntry // of the new manifest
	replaced []uint32        // file numbers of the segments that were rewritten
}

func (r *repairer) keeps(key uint64) bool { return r.cfg.Keep == nil || r.cfg.Keep(key) }

// repairSegment keeps a segment's file if nothing in it changes, and else rewrites it. The first addCount records
// of r.toAdd belong in the segment.
func (r *repairer) repairSegment(seg salvageSegment, addCount int) error {
	knownDurable := seg.sealed && !r.manifestGuessed
	if !knownDurable {
		r.bypassCache(seg)
	}

	minKeyBefore := r.minNextKey
	findingsBefore := len(r.report.Findings)
	changed := addCount > 0
	records := 0
	scanned := seg // the scan corrects end and lastKey in this copy
	r.onRecord = func(rec Record) error {
		firstLost := records == 0 && rec.Key != seg.firstKey         // the segment's first record has not survived
		overlapsPut := len(r.toAdd) > 0 && r.toAdd[0].Key <= rec.Key // an added record precedes or replaces rec
		changed = changed || !r.keeps(rec.Key) || firstLost || overlapsPut
		scanned.lastKey = rec.Key
		records++
		return nil
	}
	if err := r.scan(&scanned); err != nil {
		return err
	}

	damaged := slices.ContainsFunc(r.report.Findings[findingsBefore:], func(f Finding) bool { return f.File == segName(seg.fileNum) })
	if changed || damaged || records == 0 {
		r.minNextKey = minKeyBefore // rewrite scans the segment again
		r.replaced = append(r.replaced, seg.fileNum)
		return r.rewrite(seg, addCount)
	}

	scanned.sealed = true
	r.entries = append(r.entries, scanned.manifestEntry)
	if knownDurable {
		return nil
	}
	return syncSegment(r.fs, r.path(segName(seg.fileNum))) // the manifest is about to call it durable
}

// bypassCache makes a scan of the segment see only what the disk has. The scan reports a file that cannot be opened.
func (r *repairer) bypassCache(seg salvageSegment) {
	f, err := r.fs.OpenFile(r.path(segName(seg.fileNum)), os.O_RDWR, 0)
	if err != nil {
		return
	}
	defer f.Close()
	forgetFailedWrites(f)
}

// rewrite writes what merge yields to a new segment file, and adds that to the new manifest unless it is empty.
func (r *repairer) rewrite(seg salvageSegment, addCount int) error {
	if r.lastFile >= math.MaxUint32-1 {
		return errors.New("no file number is left")
	}

	r.lastFile++
	w := segmentWriter{entry: manifestEntry{fileNum: r.lastFile, id: randomID(), sealed: true, firstAppend: seg.firstAppend, lastAppend: seg.lastAppend}}
	name := r.path(segName(r.lastFile))
	err := vfs.ReplaceFile(r.fs, name, func(f vfs.File) error {
		w.out = bufio.NewWriterSize(writeback.NewStream(f), scanBufBytes)
		if err := r.merge(&w, seg, addCount); err != nil {
			return err
		}
		return w.out.Flush()
	})

	switch {
	case err != nil:
		_ = r.fs.Remove(name + ".tmp") // it may have filled the disk
		return err
	case w.entry.end == 0: // no record was written
		return r.fs.Remove(name)
	}
	r.entries = append(r.entries, w.entry)
	r.minNextKey = max(r.minNextKey, w.entry.lastKey+1)
	return nil
}

// merge writes the kept records of seg and records of r.toAdd in key order. It consumes at least addCount of the
// latter, and more if they lie between the records of seg. If seg.fileNum is 0, there is no old file to read.
func (r *repairer) merge(w *segmentWriter, seg salvageSegment, addCount int) error {
	added := 0
	r.onRecord = func(rec Record) error {
		for ; added < len(r.toAdd) && r.toAdd[added].Key <= rec.Key; added++ {
			w.add(r.toAdd[added])
		}
		overwritten := added > 0 && r.toAdd[added-1].Key == rec.Key
		if r.keeps(rec.Key) && !overwritten {
			w.add(rec)
		}
		return nil
	}
	if seg.fileNum != 0 {
		if err := r.scan(&seg); err != nil {
			return err
		}
	}
	for ; added < addCount; added++ {
		w.add(r.toAdd[added])
	}
	r.toAdd = r.toAdd[added:]
	return nil
}

// segmentWriter writes a segment from its start. It ignores write errors, because out.Flush returns the first one.
type segmentWriter struct {
	out   *bufio.Writer
	entry manifestEntry
}

func (w *segmentWriter) add(rec Record) {
	e := &w.entry
	if e.end == 0 {
		header := segHeader{id: e.id, firstKey: rec.Key, flags: segAfterManifest}
		_, _ = w.out.Write(header.append(nil))
		e.firstKey = rec.Key
		e.end = segHeaderBytes
	}
	var header [recHeaderBytes]byte
	putRecordHeader(header[:], seedOf(e.id), e.end, rec.Key, rec.Payload, nothingSynced)
	for _, b := range [][]byte{header[:], rec.Payload, zeroPad[:padded(len(rec.Payload))-len(rec.Payload)]} {
		_, _ = w.out.Write(b)
	}
	e.lastKey = rec.Key
	e.end += recordBytes(len(rec.Payload))
}

// commit sets the replaced files aside, switches to the new manifest, and removes what that does not name.
func (r *repairer) commit() error {
	m := &manifest{clean: true, nextKey: max(r.manifestNextKey, r.minNextKey), truncatedBelow: r.truncatedBelow, entries: r.entries}
	if err := m.check(); err != nil {
		return err
	}

	var obsolete []string
	for _, name := range r.fileNames {
		if r.obsolete(name) {
			obsolete = append(obsolete, name)
		}
	}

	for _, name := range append([]string{manifestName}, obsolete...) {
		if err := r.setAside(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if err := vfs.WriteFile(r.fs, r.path(manifestName), m.encode()); err != nil {
		return err
	}
	for _, name := range obsolete {
		if err := r.fs.Remove(r.path(name)); err != nil {
			return err
		}
	}
	return vfs.SyncDir(r.fs, r.dir)
}

// obsolete reports whether a file is a segment that was replaced or left out, or an index that is of no use.
func (r *repairer) obsolete(name string) bool {
	if num, ok := parseSegName(name); ok {
		// With a guessed manifest, any segment file that the new one leaves out is obsolete, not only a rewritten one.
		superseded := r.manifestGuessed || slices.Contains(r.replaced, num)
		return superseded && r.entryOf(num) == nil
	}
	if num, ok := parseIndexName(name); ok {
		entry := r.entryOf(num)
		return entry == nil || r.indexDamaged(entry)
	}
	return false
}

// entryOf returns the new manifest's entry for a file number, or nil.
func (r *repairer) entryOf(num uint32) *manifestEntry {
	at := slices.IndexFunc(r.entries, func(e manifestEntry) bool { return e.fileNum == num })
	if at < 0 {
		return nil
	}
	return &r.entries[at]
}

func (r *repairer) setAside(name string) error {
	if r.cfg.Aside == nil {
		return nil
	}
	from, size, err := r.open(name)
	if err != nil {
		return err
	}
	defer from.Close()
	return vfs.ReplaceFile(r.fs, r.cfg.Aside(name), func(to vfs.File) error {
		_, err := io.CopyBuffer(writeback.NewStream(to), io.NewSectionReader(from, 0, size), r.buf)
		return err
	})
}

func syncSegment(fsys vfs.FS, name string) error {
	f, err := fsys.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
