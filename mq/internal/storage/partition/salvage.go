package partition

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/binread"
	"github.com/vivarium-go/vivarium/internal/base/crcfix"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A damaged log without another replica can only be salvaged: it keeps its intact batches, and the operator learns
// which offsets are lost. Invariant: every batch keeps its offset, and no offset that is known to have been used is
// used again.
//
//  1. PlanSalvage reads all files. salvage_scan.go finds the gaps, and salvage_txns.go the lost markers.
//  2. Apply stores the plan's outcome in the meta file, and rewrites the log.
//  3. Apply removes outdated files, writes the DamagedFile if the log has changed, and writes a normal meta file.

const (
	// salvagingMagic begins the meta file while a salvage is applied. No release opens such a partition.
	salvagingMagic = "VVPR"
	// salvagedText is what a salvage writes into the DamagedFile of a log that lacks records.
	salvagedText = "salvaged by vivarium repair: the log is readable, and lacks records"
)

// ErrSalvaged is what Integrity.Damage returns for a salvaged log that lacks records.
var ErrSalvaged = fmt.Errorf("%w: %s", ErrCorrupt, salvagedText)

// Range is the offsets from From to below End.
type Range struct{ From, End int64 }

// SalvageConfig names a partition that nobody has open.
type SalvageConfig struct {
	FS      vfs.FS
	Dir     string
	TopicID [16]byte
	// Replicated is the high watermark that the broker has saved; 0 if unknown.
	Replicated int64
	// MayLackWrites says that writes to the files may be missing, and MayLackTail that the last ones may be among them.
	MayLackWrites, MayLackTail bool
}

// Salvage lists the damage in a partition's files, and holds the plan to keep what is intact.
type Salvage struct {
	// Damage has a line for each finding. It is empty if the partition is intact.
	Damage []string
	// Lost are the offsets whose records are gone. In a compacted log some had no record any more.
	Lost []Range
	// Aborted spans the transactions whose outcome is lost. They count as aborted.
	Aborted []Range
	// End is the log end offset afterwards. If Unbounded is set, records from there on may be lost too.
	End       int64
	Unbounded bool

	cfg        SalvageConfig
	meta       meta
	discard    []string // damaged files that the partition can do without
	rewrite    bool     // the log or the meta file is damaged
	changed    bool     // the log may differ from the one that was written
	newBatches []wal.Record
	drop       map[uint64]bool
}

// PlanSalvage reads all of a partition's files and changes nothing. An error means that the files could not be read, or
// that a later release wrote them.
func PlanSalvage(cfg SalvageConfig) (*Salvage, error) {
	s := &Salvage{cfg: cfg, rewrite: cfg.MayLackWrites, drop: map[uint64]bool{}}
	closedCleanly, err := s.readMeta()
	if err != nil {
		return nil, err
	}
	checkpoint, err := s.readSideFiles()
	if err != nil {
		return nil, err
	}
	if err := s.readLog(checkpoint, closedCleanly); err != nil {
		return nil, err
	}

	for _, ranges := range []*[]Range{&s.Lost, &s.Aborted} {
		*ranges = mergeRanges(*ranges, s.meta.logStart)
	}
	s.changed = s.changed || s.Unbounded
	if len(s.Damage) == 0 && s.changed {
		s.noteDamage(".", "writes to its files are lost")
	}
	return s, nil
}

func (s *Salvage) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

func (s *Salvage) noteDamage(name string, what any) {
	s.Damage = append(s.Damage, fmt.Sprintf("%s: %v", s.path(name), what))
}

// read returns a file beside the log. One that the disk cannot read has no content.
func (s *Salvage) read(name string) (b []byte, exists bool, err error) {
	b, err = vfs.ReadFile(s.cfg.FS, s.path(name), stateFileMax)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, false, nil
	case IsDamage(err):
		return nil, true, nil
	}
	return b, true, err
}

// readMeta reads the meta file, or what is left of it. closed says that it has the exact end of the log.
func (s *Salvage) readMeta() (closed bool, err error) {
	b, exists, err := s.read(metaFile)
	if err != nil {
		return false, err
	}
	first, derived, _ := readMetaFile(s.cfg.FS, s.cfg.Dir, s.cfg.TopicID) // errors show below
	if derived && correctOneByte(b) == nil {                              // no crash leaves one wrong byte, so that is reported
		b = first
	}
	if s.resume(b) {
		s.noteDamage(metaFile, "an earlier repair was interrupted")
		return !s.meta.dirty, nil
	}

	m, err := decodeMeta(b)
	switch {
	case err == nil && m.topicID == s.cfg.TopicID:
		s.meta = m
		return !m.dirty, nil
	case err == nil:
		return false, fmt.Errorf("%s: %w: it is in the directory of another topic", s.path(metaFile), ErrTopicID)
	case !errors.Is(err, ErrCorrupt):
		return false, fmt.Errorf("%s: %w", s.path(metaFile), err)
	case !exists:
		err = errors.New("it is missing")
	}

	s.rewrite = true
	s.noteDamage(metaFile, err)
	if m, err := decodeMeta(correctOneByte(b)); err == nil && m.topicID == s.cfg.TopicID {
		s.meta = m
		return !m.dirty, nil
	}
	s.meta, s.changed = meta{topicID: s.cfg.TopicID, logStart: -1}, true // readSideFiles looks for the log start
	return false, nil
}

// correctOneByte returns a file that ends in a CRC-32C with its one wrong byte corrected, or nil.
func correctOneByte(b []byte) []byte {
	if len(b) < 4 {
		return nil
	}
	body := slices.Clone(b[:len(b)-4])
	if !crcfix.Mend(body, crc32.Checksum(body, castagnoli), binary.BigEndian.Uint32(b[len(body):])) {
		return nil
	}
	return binary.BigEndian.AppendUint32(body, crc32.Checksum(body, castagnoli))
}

// readSideFiles notes the damaged files beside the log, and returns the newest intact checkpoint, if there is one.
func (s *Salvage) readSideFiles() (checkpoint *state, _ error) {
	decodeCheckpoint := func(b []byte) error {
		st, err := decodeState(b)
		if err == nil && (checkpoint == nil || st.end > checkpoint.end) {
			checkpoint = st
		}
		return err
	}

	for _, f := range []struct {
		name   string
		decode func([]byte) error
	}{
		{stateFile, decodeCheckpoint},
		{oldStateFile, decodeCheckpoint},
		{agesFile, errorOf(decodeAges)},
		{inheritedFile, errorOf(decodeInherited)},
	} {
		b, exists, err := s.read(f.name)
		if exists && err == nil {
			err = f.decode(b)
		}
		if errors.Is(err, ErrCorrupt) {
			s.noteDamage(f.name, err)
			s.discard = append(s.discard, f.name)
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", s.path(f.name), err)
		}
	}

	if s.meta.logStart < 0 {
		s.meta.logStart = 0
		if checkpoint != nil && len(checkpoint.epochs) > 0 {
			s.meta.logStart = checkpoint.epochs[0].Start
		}
	}

	cause, recorded, err := s.read(DamagedFile)
	if recorded && string(cause) != salvagedText {
		s.noteDamage(DamagedFile, fmt.Sprintf("the broker has found damage: %q", cause))
		s.discard = append(s.discard, DamagedFile)
	}
	return checkpoint, err
}

// readLog finds the log's damage, and plans the batches that take the place of lost ones.
func (s *Salvage) readLog(checkpoint *state, closedCleanly bool) error {
	scan := newSalvageScan(s.meta.logStart, checkpoint)
	found, err := wal.Salvage(s.cfg.FS, s.path(logDir), scan.addIntact, scan.addLost)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	reached := scan.intactEnd(int64(found.Next))
	end := max(s.cfg.Replicated, s.End)
	if closedCleanly {
		end = max(end, s.meta.end)
	}
	// What looks like a torn tail is damage if acknowledged records lie behind it.
	gapBelowEnd := len(scan.gaps) > 0 && scan.gaps[0].From < end
	tornTooEarly := gapBelowEnd || (found.Guessed && end > 0)
	for _, f := range append(found.Findings, scan.findings...) {
		name := path.Join(logDir, f.File)
		switch {
		case strings.HasSuffix(name, ".idx"):
			s.discard = append(s.discard, name)
		case f.Severity == wal.Corrupt, f.Severity == wal.Torn && tornTooEarly:
			s.rewrite = true
		default:
			continue
		}
		s.noteDamage(name, fmt.Sprintf("at position %d: %s", f.Offset, f.Text))
	}

	if reached < end {
		s.rewrite = true
		s.noteDamage(logDir, fmt.Sprintf("the whole records end at offset %d, and there were records below %d", reached, end))
	}
	if closedCleanly && reached > s.meta.end && s.cfg.MayLackWrites {
		s.noteDamage(metaFile, "it is older than the log")
	}
	if !s.rewrite { // the broker itself cuts off a tail that a crash has torn
		return nil
	}

	if checkpoint != nil {
		end = max(end, checkpoint.end)
	}
	endUnknown := !closedCleanly && (found.Guessed || scan.gap.unbounded)
	s.Unbounded = s.Unbounded || s.cfg.MayLackTail || endUnknown
	scan.finish(s, reached, end)
	s.meta.end = s.End
	if found.Guessed {
		s.changed, s.meta.compacted = true, compacted{erased: s.meta.erased} // replaced records may be back
	}
	return nil
}

// mergeRanges sorts ranges, joins those that touch, and leaves out the offsets below start.
func mergeRanges(ranges []Range, start int64) (out []Range) {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.From, b.From) })
	for _, r := range ranges {
		switch r.From = max(r.From, start); {
		case r.From >= r.End:
		case len(out) > 0 && r.From <= out[len(out)-1].End:
			out[len(out)-1].End = max(out[len(out)-1].End, r.End)
		default:
			out = append(out, r)
		}
	}
	return out
}

// Apply carries the plan out, durably. backupPath returns the path, in an existing directory, to which a file is copied
// before it changes; name is relative to the partition's directory. With nil no copies are kept.
//
// While Apply is at work the meta file holds the plan's outcome in a form that Open refuses. So an interrupted salvage
// serves nothing, and the next one finishes it and names the same losses.
func (s *Salvage) Apply(backupPath func(name string) string) error {
	fsys, discard := s.cfg.FS, s.discard
	if s.changed { // they describe batches that the log no longer has
		discard = append(discard, stateFile, oldStateFile, inheritedFile)
	}
	if s.rewrite {
		if err := s.repairLog(backupPath); err != nil {
			return err
		}
	}

	for _, name := range discard {
		if name == DamagedFile && s.changed {
			continue // it is replaced below
		}
		if err := s.backUp(name, backupPath); err != nil {
			return err
		}
		if err := vfs.Remove(fsys, s.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if s.changed {
		if err := vfs.WriteFile(fsys, s.path(DamagedFile), []byte(salvagedText)); err != nil {
			return err
		}
	}
	if !s.rewrite {
		return nil
	}
	return vfs.WriteFile(fsys, s.path(metaFile), s.meta.encode())
}

// repairLog records in the meta file that the salvage has begun, and rewrites the log.
func (s *Salvage) repairLog(backupPath func(name string) string) error {
	if err := vfs.MakeDir(s.cfg.FS, s.path(logDir)); err != nil {
		return err
	}
	if err := s.backUp(metaFile, backupPath); err != nil {
		return err
	}
	if err := replaceMeta(s.cfg.FS, s.cfg.Dir, s.encodeBegun()); err != nil {
		return err
	}
	cfg := wal.RepairConfig{FS: s.cfg.FS, Put: s.newBatches, Keep: func(key uint64) bool { return !s.drop[key] }}
	if backupPath != nil {
		cfg.Aside = func(name string) string { return backupPath(path.Join(logDir, name)) }
	}
	return wal.Repair(s.path(logDir), cfg)
}

func (s *Salvage) backUp(name string, backupPath func(name string) string) error {
	b, exists, err := s.read(name)
	if err != nil || !exists || backupPath == nil {
		return err
	}
	return vfs.WriteFile(s.cfg.FS, backupPath(name), b)
}

// encodeBegun returns the meta file of a partition whose salvage has begun.
func (s *Salvage) encodeBegun() []byte {
	return frameFile(salvagingMagic, formatV1, func(b []byte) []byte {
		m := s.meta.encode()
		b = append(binary.AppendUvarint(b, uint64(len(m))), m...)
		for _, flag := range []bool{s.changed, s.Unbounded} {
			b = append(b, 0)
			if flag {
				b[len(b)-1] = 1
			}
		}
		for _, ranges := range [][]Range{s.Lost, s.Aborted} {
			b = binary.AppendUvarint(b, uint64(len(ranges)))
			for _, r := range ranges {
				b = binary.AppendVarint(binary.AppendVarint(b, r.From), r.End)
			}
		}
		return b
	})
}

// resume restores an interrupted salvage from the meta file b. It returns false if encodeBegun did not write b.
func (s *Salvage) resume(b []byte) bool {
	_, b, err := unframeFile(salvagingMagic, formatV1, b)
	if err != nil {
		return false
	}
	f, next := fieldReader{binread.New(b, ErrCorrupt)}, *s
	next.meta, err = decodeMeta(f.Bytes(f.Count(1)))
	next.rewrite = true
	next.End = next.meta.end
	next.changed = f.Uint8() == 1
	next.Unbounded = f.Uint8() == 1
	for _, ranges := range []*[]Range{&next.Lost, &next.Aborted} {
		for range f.Count(2) {
			*ranges = append(*ranges, Range{f.Varint(), f.Varint()})
		}
	}
	if err != nil || f.Err() != nil {
		return false
	}
	*s = next
	return true
}
