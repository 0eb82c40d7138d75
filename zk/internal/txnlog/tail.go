package txnlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server may hold entries that its new leader lacks, and synchronization removes them. Usually they were never
// committed, but after other servers have lost data they may include acknowledged writes. SaveTail therefore copies
// them to files before the caller truncates the log, and PruneSaved bounds those files.

// A file in tailDir is named <time>.<zxid>-<zxid><suffix>: the time of writing, the zxid after which the histories
// diverge, and this server's last zxid.
const (
	tailDir     = "set-aside"
	stampLayout = "20060102T150405Z"

	suffixEntries     = ".entries"     // text; entries that may have been acknowledged to clients
	suffixSnapshot    = ".snapshot"    // a snapshot that contains such entries
	suffixUncommitted = ".uncommitted" // text; proposals that no quorum is known to have had
)

// These constants bound tailDir. The newest files with possibly acknowledged entries are exempt from the bounds on
// count and size, since they are no larger than the log and snapshot that they replace. No age deletes such entries,
// of which the files may be the last copy (R38).
const (
	uncommittedAgeMax = 7 * 24 * time.Hour
	tailFilesMax      = 32
	tailBytesMax      = 256 << 20
)

// Gap is a range of zxids in which a history has no entry, because an election skipped epochs. It covers the zxids
// above After and below the first zxid of Epoch.
type Gap struct {
	After zab.Zxid
	Epoch uint32
}

// Tail describes the part of this server's history that its leader lacks.
type Tail struct {
	After     zab.Zxid // the leader has none of the entries above it
	Gaps      []Gap    // ranges in which the leader has no entries either, ascending
	Committed zab.Zxid // how far this server knew its history to be committed
	Epoch     uint32   // the leader's epoch; 0 means this server's accepted epoch

	// AppendEntry appends a line of text that describes an entry.
	AppendEntry func(dst []byte, e zab.Entry) []byte
}

// SavedTail describes the files that SaveTail has written.
type SavedTail struct {
	After, Last zab.Zxid // the histories diverge after After; this server's ended at Last
	Entries     int
	Files       []string // none if the leader lacks nothing
	// Acknowledged means that clients may have been told that the entries succeeded. Either this server knew one of
	// them to be committed, or the leader was elected by freshly started servers that had not heard from all voters.
	Acknowledged bool
}

// SaveTail durably copies the tail into files, and the newest snapshot too if that contains a part of the tail. It
// changes nothing else. The SavedTail is filled in as far as it is known even after an error.
func (s *Store) SaveTail(t Tail, now time.Time) (saved SavedTail, err error) {
	if err := s.reopenIfFailed(); err != nil {
		return saved, err
	}
	defer func() { err = classify(s.logPath(), err) }()

	snapshot := s.newestSnapshot()
	if saved.After, err = s.forkPoint(t, snapshot); err != nil {
		return SavedTail{Acknowledged: true}, err
	}
	if saved.Last = s.lastZxid(); saved.Last <= saved.After {
		return saved, nil
	}

	epoch := t.Epoch
	if epoch == 0 {
		epoch = s.epochs.Accepted
	}
	knownCommitted := saved.After < max(t.Committed, snapshot)
	// A leader's epoch is lower, or far higher, only if its election did not hear from all voters.
	votersUnheard := epoch < s.epochs.Current || epoch-s.epochs.Current >= zab.EpochGapMin
	saved.Acknowledged = knownCommitted || votersUnheard

	if err := vfs.MakeDir(s.cfg.FS, s.path(tailDir)); err != nil {
		return saved, err
	}
	stem := filepath.Join(s.path(tailDir), fmt.Sprintf("%s.%x-%x", now.UTC().Format(stampLayout), uint64(saved.After), uint64(saved.Last)))
	saved.Files = []string{stem + suffixUncommitted}
	if saved.Acknowledged {
		saved.Files[0] = stem + suffixEntries
	}

	err = s.writeFile(saved.Files[0], func(w io.Writer) (err error) {
		saved.Entries, err = s.printEntries(w, saved.After, t.AppendEntry)
		return err
	})
	if err != nil || snapshot <= saved.After {
		return saved, err
	}

	saved.Files = append(saved.Files, stem+suffixSnapshot)
	err = s.writeFile(stem+suffixSnapshot, func(w io.Writer) error {
		_, err := s.readSnapshot(snapshot, func(_ zab.Zxid, r io.Reader) error {
			_, err := io.Copy(w, r)
			return err
		})
		return err
	})
	return saved, err
}

// forkPoint returns the zxid after which this server's history diverges from the leader's. That is t.After, unless this
// server has entries in an earlier gap of the leader's history.
func (s *Store) forkPoint(t Tail, snapshot zab.Zxid) (zab.Zxid, error) {
	for _, g := range t.Gaps {
		end := zab.MakeZxid(g.Epoch, 0)
		lastBeforeEnd, _, err := s.lastZxidUpTo(end)
		snapshotInGap := g.After < snapshot && snapshot < end
		if err != nil || lastBeforeEnd > g.After || snapshotInGap {
			return min(g.After, t.After), err
		}
	}
	return t.After, nil
}

// printEntries writes a line for each entry that the log holds above z, and returns their number.
func (s *Store) printEntries(w io.Writer, z zab.Zxid, appendEntry func([]byte, zab.Entry) []byte) (n int, err error) {
	first, _ := s.log().First()
	var line []byte
	for r, err := range s.log().All(max(uint64(z)+1, first)) {
		if err != nil {
			return n, err
		}
		line = appendEntry(line[:0], zab.Entry{Zxid: zab.Zxid(r.Key), Data: r.Payload})
		if _, err := w.Write(line); err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

// PruneSaved removes the files of SaveTail that are too old, too many or too large together: the oldest first, and
// uncommitted proposals before all others. It also removes surplus sets of damaged files. It leaves other files alone,
// and must not run concurrently with SaveTail or Rewrite.
func (s *Store) PruneSaved(now time.Time) error {
	return errors.Join(s.pruneTails(now), s.pruneDamaged())
}

// tailFile is a file that SaveTail has written.
type tailFile struct {
	stem, suffix string // of its name; the files of one call share the stem
	written      time.Time
}

// listTails returns the files that may hold acknowledged entries, and SaveTail's other files, both newest first.
func (s *Store) listTails() (acknowledged, others []tailFile, err error) {
	names, err := s.cfg.FS.ReadDir(s.path(tailDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	}
	for _, name := range slices.Backward(names) {
		stamp, _, _ := strings.Cut(name, ".")
		written, parseErr := time.Parse(stampLayout, stamp)
		if parseErr != nil || !tailNames.Get().MatchString(name) {
			continue
		}
		suffix := filepath.Ext(name)
		file := tailFile{stem: strings.TrimSuffix(name, suffix), suffix: suffix, written: written}
		if suffix == suffixEntries || suffix == suffixSnapshot {
			acknowledged = append(acknowledged, file)
		} else {
			others = append(others, file)
		}
	}
	return acknowledged, others, err
}

// pruneTails goes through the files from the most valuable to the least, and keeps each one that fits the bounds.
func (s *Store) pruneTails(now time.Time) error {
	acknowledged, others, err := s.listTails()
	var keptFiles int
	var keptBytes int64
	for _, file := range slices.Concat(acknowledged, others) {
		path := filepath.Join(s.path(tailDir), file.stem+file.suffix)
		size, sizeErr := fileSize(s.cfg.FS, path)
		err = errors.Join(err, sizeErr)

		exempt := len(acknowledged) > 0 && file.stem == acknowledged[0].stem
		fits := exempt || (keptFiles < tailFilesMax && keptBytes+size <= tailBytesMax)
		unfinished := file.suffix == tempSuffix
		expired := file.suffix == suffixUncommitted && now.Sub(file.written) >= uncommittedAgeMax
		if !fits || unfinished || expired {
			err = errors.Join(err, s.remove(path))
			continue
		}
		keptFiles++
		keptBytes += size
	}
	return err
}
