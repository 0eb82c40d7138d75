package partition

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"path"

	"github.com/vivarium-go/vivarium/internal/base/binread"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A salvage keeps the intact batches of a damaged log, following the plan of PlanSalvage. It may itself be interrupted,
// when the evidence of what was lost is already gone. So Apply works in this order:
//
//  1. It stores the plan's outcome in the meta file, and rewrites the log.
//  2. It removes the damaged files that the partition can do without. If the log may have lost records
//     (contentMayDiffer), it also removes the state derived from them, and notes the loss in the DamagedFile.
//  3. It writes a normal meta file.
//
// Steps 1 and 3 are needed only if the log or the meta file is damaged (rewritesLogAndMeta).

// salvagingMagic begins the meta file while a salvage is applied. No release opens such a partition.
const salvagingMagic = "VVPR"

// Apply carries the plan out, durably. backupPath returns the path, in an existing directory, to which a file is copied
// before it changes; name is relative to the partition's directory. With nil no copies are kept.
//
// While Apply is at work the meta file holds the plan's outcome in a form that Open refuses. So an interrupted salvage
// serves nothing, and the next one finishes it and names the same losses.
func (s *Salvage) Apply(backupPath func(name string) string) error {
	fsys, discard := s.cfg.FS, s.filesToRemove
	if s.contentMayDiffer { // these files of derived state describe batches that the log no longer has
		discard = append(discard, stateFile, oldStateFile, inheritedFile)
	}
	if s.rewritesLogAndMeta {
		if err := s.repairLog(backupPath); err != nil {
			return err
		}
	}

	for _, name := range discard {
		if name == DamagedFile && s.contentMayDiffer {
			continue // it is replaced below
		}
		if err := s.backUp(name, backupPath); err != nil {
			return err
		}
		if err := vfs.Remove(fsys, s.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if s.contentMayDiffer {
		if err := vfs.WriteFile(fsys, s.path(DamagedFile), []byte(salvagedText)); err != nil {
			return err
		}
	}
	if !s.rewritesLogAndMeta {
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
	cfg := wal.RepairConfig{FS: s.cfg.FS, Put: s.newBatches, Keep: func(key uint64) bool { return !s.invalidKeys[key] }}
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
		for _, flag := range []bool{s.contentMayDiffer, s.Unbounded} {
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
	f := fieldReader{binread.New(b, ErrCorrupt)}
	next := *s
	next.meta, err = decodeMeta(f.Bytes(f.Count(1)))
	next.rewritesLogAndMeta = true
	next.End = next.meta.end
	next.contentMayDiffer = f.Uint8() == 1
	next.Unbounded = f.Uint8() == 1
	for _, ranges := range []*[]Range{&next.Lost, &next.Aborted} {
		for range f.Count(2) { // a range takes at least 2 bytes
			*ranges = append(*ranges, Range{f.Varint(), f.Varint()})
		}
	}
	if err != nil || f.Err() != nil {
		return false
	}
	*s = next
	return true
}
