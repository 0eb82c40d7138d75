package packfs

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// One damaged record makes Open refuse the whole journal, although most directories in it are intact. Invariant: a
// salvage never puts guessed bytes into a file, and reports each directory that may lack a write.
//
//  1. Salvage replays the readable records into a file system in memory.
//  2. The caller repairs the partitions there.
//  3. Commit replaces the journal with snapshots of the repaired directories.

// Salvaged is what a journal still holds of its directories, however damaged it is.
type Salvaged struct {
	// Files has each directory under the path that an FS gives it. Its files are as the journal has them: their own
	// checksums tell which parts are intact. The caller may change them before Commit.
	Files *vfs.Mem
	// Dirs are the directories, by name. Those that have been unpacked are left out.
	Dirs []SalvagedDir
	// Damage has a line for each finding about the journal itself.
	Damage []string
	// Incomplete says that records are lost without a trace, and with them perhaps whole directories.
	Incomplete bool

	cfg  Config
	next uint64 // above every key that the journal is known to have had
}

// SalvagedDir is a directory of a salvaged journal.
type SalvagedDir struct {
	// Name is its name below the root, with slashes.
	Name string
	// MayLackWrites says that changes to it may be damaged or lost, and MayLackTail that its last writes may be among
	// them.
	MayLackWrites, MayLackTail bool
}

// salvagedTree is a directory while the journal is read.
type salvagedTree struct {
	tree
	SalvagedDir
}

// Salvage reads the journal below cfg.Root, and changes nothing. Of cfg it uses Disk, Root and MarkerFile. Without a
// journal the error is fs.ErrNotExist.
func Salvage(cfg Config) (*Salvaged, error) {
	s := &Salvaged{Files: vfs.NewMem(), cfg: cfg}
	trees := salvagedTrees{}
	onIntact := func(rec wal.Record) error {
		name, changes, err := parseRecord(rec.Payload, nil)
		if err != nil {
			return fmt.Errorf("record %d: %w", rec.Key, err)
		}
		trees.replay(name, changes)
		return nil
	}
	onDamaged := func(l wal.Loss) error {
		name, changes, ok := parseDamaged(l)
		if !ok {
			s.noteLostRecords(trees)
			return nil
		}
		trees.replayDamaged(name, changes)
		return nil
	}
	found, err := wal.Salvage(cfg.Disk, s.path(JournalDir), onIntact, onDamaged)
	if err != nil {
		return nil, err
	}

	s.next = found.Next
	if found.Guessed { // the manifest is lost, so whole segments may be missing
		s.noteLostRecords(trees)
	}
	for _, f := range found.Findings {
		// Package wal rates a wrong index file only as a note, but it is listed too.
		if f.Severity == wal.Corrupt || strings.HasSuffix(f.File, ".idx") {
			s.Damage = append(s.Damage, fmt.Sprintf("%s: at position %d: %s", s.path(JournalDir, f.File), f.Offset, f.Text))
		}
	}

	corrupt := slices.ContainsFunc(found.Findings, func(f wal.Finding) bool { return f.Severity == wal.Corrupt })
	lacksRecords := s.Incomplete
	for _, t := range trees {
		lacksRecords = lacksRecords || t.MayLackWrites
	}
	if onlyTornTail := lacksRecords && !corrupt; onlyTornTail { // a crash leaves that, and it counts as no loss
		s.Incomplete = false
		return s, s.addIgnoringTornTail()
	}
	for _, name := range slices.Sorted(maps.Keys(trees)) {
		if err := s.add(trees[name]); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// noteLostRecords notes that records are lost which may have changed any of the directories.
func (s *Salvaged) noteLostRecords(trees salvagedTrees) {
	s.Incomplete = true
	for _, t := range trees {
		t.MayLackWrites = true
		t.MayLackTail = true
	}
}

func (s *Salvaged) path(names ...string) string {
	return filepath.Join(s.cfg.Root, path.Join(names...))
}

// addIgnoringTornTail reads the journal again as a broker would, and adds the directories that it finds.
func (s *Salvaged) addIgnoringTornTail() error {
	cfg := s.cfg
	cfg.ReadOnly = true
	f := Open(cfg)
	err := f.Err()
	for _, name := range slices.Sorted(maps.Keys(f.mu.dirs)) {
		err = errors.Join(err, s.add(&salvagedTree{f.mu.dirs[name].tree, SalvagedDir{Name: name}}))
	}
	return errors.Join(err, f.Close())
}

// parseDamaged returns the changes of a record with one wrong byte. It uses the corrected names and offsets, but the
// data as it was found, so that a guess never becomes a file's content.
func parseDamaged(l wal.Loss) (dir string, changes []change, ok bool) {
	// Likely is the payload with one byte changed so that the checksum fits, if there is such a byte.
	dir, changes, err := parseRecord(l.Likely, nil)
	if err != nil {
		return "", nil, false
	}
	for i, c := range changes {
		if c.kind == write {
			changes[i].data = l.Payload[c.dataAt : c.dataAt+len(c.data)]
		}
	}
	return dir, changes, true
}

// salvagedTrees holds the directories by name while the journal is read.
type salvagedTrees map[string]*salvagedTree

// replay applies the changes of a record as far as it can.
func (trees salvagedTrees) replay(name string, changes []change) {
	for _, c := range changes {
		switch c.kind {
		case dropDir:
			delete(trees, name)
			continue
		case beginDir:
			trees[name] = &salvagedTree{Name: name}
			continue
		}

		t := trees[name]
		if t == nil { // the record that began the directory is gone
			t = &salvagedTree{Name: name, MayLackWrites: true, MayLackTail: true}
			trees[name] = t
		}
		if t.MayLackWrites {
			t.prepareFor(c)
		}
		t.applyIfValid(c)

		writesSegment := c.kind == write && strings.HasSuffix(c.name, ".seg") && len(c.data) > 0
		if writesSegment { // the lost writes were not the partition's last ones
			t.MayLackTail = false
		}
	}
}

// replayDamaged is like replay, for changes whose data may be wrong.
func (trees salvagedTrees) replayDamaged(name string, changes []change) {
	for _, c := range changes {
		trees.replay(name, []change{c})
		if t := trees[name]; t != nil {
			t.MayLackWrites = true
		}
	}
}

// prepareFor makes the changes that must have preceded c, in case their records are lost.
func (t *salvagedTree) prepareFor(c change) {
	t.applyIfValid(change{kind: mkdir, name: path.Dir(c.name)})
	switch c.kind {
	case create:
		t.applyIfValid(change{kind: remove, name: c.name})
	case write, truncate:
		t.applyIfValid(change{kind: create, name: c.name})
	}
}

func (t *salvagedTree) applyIfValid(c change) {
	if t.check(c) == nil {
		t.apply(c)
	}
}

// add writes a directory to Files, unless it has been unpacked: moved from the journal to real files. Unpacking writes
// MarkerFile last, so that file proves that the copy on the disk is complete.
func (s *Salvaged) add(t *salvagedTree) error {
	onDisk, err := s.cfg.Disk.ReadDir(s.path(t.Name))
	unreadable := err != nil && !errors.Is(err, fs.ErrNotExist)
	unpacked := slices.Contains(onDisk, s.cfg.MarkerFile)
	if unreadable || unpacked {
		return err
	}
	s.Dirs = append(s.Dirs, t.SalvagedDir)
	if err := s.Files.MkdirAll(s.path(t.Name), 0o700); err != nil {
		return err
	}
	for _, n := range t.tree {
		if err := n.save(s.Files, s.path(t.Name, n.name)); err != nil {
			return err
		}
	}
	return nil
}

// Commit replaces the journal, atomically and durably, by one that holds Dirs as Files has them now. backupPath returns
// the path to which a file of the old journal is copied first.
func (s *Salvaged) Commit(backupPath func(name string) string) error {
	noOldRecord := func(uint64) bool { return false }
	cfg := wal.RepairConfig{FS: s.cfg.Disk, Keep: noOldRecord, Aside: backupPath}
	for i, d := range s.Dirs {
		t, err := s.readTree(nil, d.Name, ".")
		if err != nil {
			return err
		}
		cfg.Put = append(cfg.Put, wal.Record{Key: max(s.next, 1) + uint64(i), Payload: appendRecord(nil, d.Name, t.snapshot()...)})
	}
	if len(cfg.Put) == 0 { // an FS takes its next key from the last record, so write one without changes
		cfg.Put = []wal.Record{{Key: max(s.next, 1), Payload: appendRecord(nil, "no/directory")}}
	}
	return wal.Repair(s.path(JournalDir), cfg)
}

// readTree appends to t what Files has below a name in a directory.
func (s *Salvaged) readTree(t tree, dir, name string) (tree, error) {
	names, err := s.Files.ReadDir(s.path(dir, name))
	if err != nil { // it is a file
		data, err := vfs.ReadFile(s.Files, s.path(dir, name), fileBytesMax)
		// A node's data is implicitly followed by zeros up to its size.
		return append(t, &node{name: name, size: int64(len(data)), data: bytes.TrimRight(data, "\x00")}), err
	}
	if name != "." {
		t = append(t, &node{name: name, isDir: true})
	}
	for _, base := range names {
		if t, err = s.readTree(t, dir, path.Join(name, base)); err != nil {
			return nil, err
		}
	}
	return t, nil
}
