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

	"github.com/vivarium-go/vivarium/internal/base/crcfix"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A damaged log without another replica can only be salvaged: it keeps its intact batches, and the operator learns
// which offsets are lost. Invariant: every batch keeps its offset, and no offset that is known to have been used is
// used again.
//
// This file makes the plan, which Apply carries out (salvage_apply.go). PlanSalvage reads three kinds of files:
//
//  1. readMeta reads the meta file. It has the log start offset, and also the log end offset unless it is dirty, which
//     means that the log was not closed cleanly.
//  2. readSideFiles reads the other files beside the log, such as checkpoints. A damaged one is simply removed.
//  3. readLog scans the log for gaps (salvage_scan.go) and for lost transaction markers (salvage_txns.go).

// salvagedText is what a salvage writes into the DamagedFile of a log that lacks records.
const salvagedText = "salvaged by vivarium repair: the log is readable, and lacks records"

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

	cfg                SalvageConfig
	meta               meta            // what the meta file will hold
	filesToRemove      []string        // damaged files that the partition can do without
	rewritesLogAndMeta bool            // one of the two is damaged
	contentMayDiffer   bool            // from the original log's, so Apply marks the partition as salvaged
	newBatches         []wal.Record    // markers and empty batches to put at lost offsets
	invalidKeys        map[uint64]bool // the keys of the wal's records that are no valid batches
}

// PlanSalvage reads all of a partition's files and changes nothing. An error means that the files could not be read, or
// that a later release wrote them.
func PlanSalvage(cfg SalvageConfig) (*Salvage, error) {
	s := &Salvage{cfg: cfg, rewritesLogAndMeta: cfg.MayLackWrites, invalidKeys: map[uint64]bool{}}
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

	s.Lost = mergeRanges(s.Lost, s.meta.logStart)
	s.Aborted = mergeRanges(s.Aborted, s.meta.logStart)
	s.contentMayDiffer = s.contentMayDiffer || s.Unbounded
	if len(s.Damage) == 0 && s.contentMayDiffer {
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

// readMeta reads the meta file, or what is left of it. closedCleanly says that it has the exact end of the log.
func (s *Salvage) readMeta() (closedCleanly bool, err error) {
	b, exists, err := s.read(metaFile)
	if err != nil {
		return false, err
	}

	// A crash may tear a new partition's meta file, which is no damage. readMetaFile then sets looksTorn, and returns
	// what the file was to hold. But no crash leaves just one wrong byte, so such a file does count as damaged.
	initial, looksTorn, _ := readMetaFile(s.cfg.FS, s.cfg.Dir, s.cfg.TopicID) // errors show below
	if tornByCrash := looksTorn && correctOneByte(b) == nil; tornByCrash {
		b = initial
	}

	// While Apply runs, the meta file has another format, from which resume restores s.meta, s.End and the losses.
	resumed := s.resume(b)
	if resumed {
		s.noteDamage(metaFile, "an earlier repair was interrupted")
		return !s.meta.dirty, nil
	}

	m, err := decodeMeta(b)
	switch {
	case err == nil && m.topicID == s.cfg.TopicID:
		s.meta = m
		return !m.dirty, nil
	case err == nil: // intact, but with another topic id
		return false, fmt.Errorf("%s: %w: it is in the directory of another topic", s.path(metaFile), ErrTopicID)
	case !errors.Is(err, ErrCorrupt): // not damage: a later release may have written the file
		return false, fmt.Errorf("%s: %w", s.path(metaFile), err)
	case !exists:
		err = errors.New("it is missing")
	}
	s.noteDamage(metaFile, err)
	return s.reconstructMeta(b), nil
}

// reconstructMeta sets s.meta from a damaged file if only one byte is wrong, and otherwise starts a new one.
func (s *Salvage) reconstructMeta(damaged []byte) (closedCleanly bool) {
	s.rewritesLogAndMeta = true
	m, err := decodeMeta(correctOneByte(damaged))
	if err != nil || m.topicID != s.cfg.TopicID {
		s.meta = meta{topicID: s.cfg.TopicID, logStart: logStartUnknown}
		s.contentMayDiffer = true
		return false
	}
	s.meta = m
	return !m.dirty
}

// logStartUnknown is the log start of a lost meta file, until readSideFiles has estimated it from a checkpoint.
const logStartUnknown = -1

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
		if err != nil {
			return err
		}
		if checkpoint == nil || st.end > checkpoint.end {
			checkpoint = st
		}
		return nil
	}

	for _, f := range []struct {
		name   string
		decode func([]byte) error
	}{
		{stateFile, decodeCheckpoint},
		{oldStateFile, decodeCheckpoint},
		{agesFile, errorOf(decodeAges)}, // errorOf keeps only the decoder's error
		{inheritedFile, errorOf(decodeInherited)},
	} {
		b, exists, err := s.read(f.name)
		if exists && err == nil {
			err = f.decode(b)
		}
		if errors.Is(err, ErrCorrupt) {
			s.noteDamage(f.name, err)
			s.filesToRemove = append(s.filesToRemove, f.name)
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", s.path(f.name), err)
		}
	}

	if s.meta.logStart == logStartUnknown {
		s.meta.logStart = 0
		if checkpoint != nil && len(checkpoint.epochs) > 0 {
			s.meta.logStart = checkpoint.start
		}
	}

	// DamagedFile has the cause of damage that the broker has met, or else the text of an earlier salvage.
	cause, recorded, err := s.read(DamagedFile)
	if recorded && string(cause) != salvagedText {
		s.noteDamage(DamagedFile, fmt.Sprintf("the broker has found damage: %q", cause))
		s.filesToRemove = append(s.filesToRemove, DamagedFile)
	}
	if string(cause) == lostTailText {
		s.rewritesLogAndMeta = true
		s.Unbounded = true
	}
	return checkpoint, err
}

// readLog finds the log's damage, and plans the batches that take the place of lost ones. It compares
// where the intact batches end (intactEnd) with how far the log is known to have reached (knownEnd). If they end at 90
// and the high watermark was 100, offsets 90 to 99 are lost, and the salvaged log still ends at 100.
func (s *Salvage) readLog(checkpoint *state, closedCleanly bool) error {
	scan := newSalvageScan(s.meta.logStart, checkpoint)
	found, err := wal.Salvage(s.cfg.FS, s.path(logDir), scan.addIntact, scan.addLost)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	intactEnd := scan.intactEnd(int64(found.Next))
	knownEnd := max(s.cfg.Replicated, s.End) // s.End is 0, unless an interrupted salvage has been resumed
	if closedCleanly {
		knownEnd = max(knownEnd, s.meta.end)
	}

	// The wal may take damage for a tail that a crash has torn. It is damage if acknowledged records may lie behind it.
	gapBelowEnd := len(scan.closedGaps) > 0 && scan.closedGaps[0].From < knownEnd // closed: an intact batch follows
	manifestLost := found.Guessed                                                 // the wal's list of its segments
	tornIsDamage := gapBelowEnd || (manifestLost && knownEnd > 0)
	s.noteFindings(append(found.Findings, scan.findings...), tornIsDamage)

	if intactEnd < knownEnd {
		s.rewritesLogAndMeta = true
		s.noteDamage(logDir, fmt.Sprintf("the whole records end at offset %d, and there were records below %d", intactEnd, knownEnd))
	}
	if closedCleanly && intactEnd > s.meta.end && s.cfg.MayLackWrites {
		s.noteDamage(metaFile, "it is older than the log")
	}
	if !s.rewritesLogAndMeta { // the broker itself cuts off a tail that a crash has torn
		return nil
	}

	// The log needs a repair. The rest decides where it will end.
	if checkpoint != nil {
		knownEnd = max(knownEnd, checkpoint.end)
	}
	tailOfUnknownLength := scan.openGap.unbounded // openGap is the damage after the last intact batch
	endUnknown := !closedCleanly && (manifestLost || tailOfUnknownLength)
	s.Unbounded = s.Unbounded || s.cfg.MayLackTail || endUnknown
	scan.finish(s, intactEnd, knownEnd) // fills in s.End, s.Lost, s.Aborted and s.newBatches
	s.meta.end = s.End
	if manifestLost { // segments that compaction had replaced may be back
		s.contentMayDiffer = true
		// Compaction starts over, and only remembers below which offset it may have removed tombstones.
		s.meta.compacted = compacted{erased: s.meta.erased}
	}
	return nil
}

// noteFindings reports the damage in the log's files. A damaged index is only discarded, since the wal rebuilds it.
func (s *Salvage) noteFindings(findings []wal.Finding, tornIsDamage bool) {
	for _, f := range findings {
		name := path.Join(logDir, f.File)
		switch {
		case strings.HasSuffix(name, ".idx"):
			s.filesToRemove = append(s.filesToRemove, name)
		case f.Severity == wal.Corrupt, f.Severity == wal.Torn && tornIsDamage:
			s.rewritesLogAndMeta = true
		default:
			continue
		}
		s.noteDamage(name, fmt.Sprintf("at position %d: %s", f.Offset, f.Text))
	}
}

// mergeRanges sorts ranges, joins those that touch, and leaves out the offsets below start.
func mergeRanges(ranges []Range, start int64) (out []Range) {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.From, b.From) })
	for _, r := range ranges {
		r.From = max(r.From, start)
		if r.From >= r.End {
			continue
		}
		if len(out) > 0 && r.From <= out[len(out)-1].End {
			out[len(out)-1].End = max(out[len(out)-1].End, r.End)
		} else {
			out = append(out, r)
		}
	}
	return out
}
