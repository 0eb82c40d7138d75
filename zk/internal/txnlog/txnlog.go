package txnlog

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file opens a data directory, and recovers its history: a snapshot, and the log entries after it.
//
// Zxids jump between epochs, so the log's first entry does not tell whether entries before it are missing. Therefore a
// base marker, the file base.<z>, records that the log may have dropped the entries up to z. Recovery then needs a
// snapshot at z or later, unless the log in fact reaches back further.

// Names in a data directory.
const (
	myidFile       = "myid"
	lockFile       = "lock"
	initializeFile = "initialize"
	epochsFile     = "epochs"
	clearFile      = "clearing"
	votersFile     = clusterdir.VotersFile
	elsewhereFile  = "log-elsewhere"
	snapshotPrefix = "snapshot."
	basePrefix     = "base."
	tempSuffix     = ".tmp"
	logDir         = "log"
	logLockFile    = "LOCK" // package wal makes it in logDir

	smallFileMax = 256 // bytes of a file that holds a few numbers
)

// Config names a Store's directories, and the server that owns them.
type Config struct {
	FS     vfs.FS
	Dir    string
	LogDir string // holds log/; empty: Dir does
	ID     zab.ServerID
	Logger *slog.Logger
	// SegmentBytes is passed to wal.Config.
	SegmentBytes int64

	// Restore replaces the caller's tree by the snapshot that r holds. It may be
	// called again, for an older snapshot, if it fails.
	Restore func(z zab.Zxid, r io.Reader) error
	// Check validates the snapshot in r without keeping it. Purge calls it for snapshots from before Open. If it is
	// nil, every snapshot counts as valid.
	Check func(z zab.Zxid, r io.Reader) error
	// Progress is called now and then during a long write. It may be nil.
	Progress func()
}

// Store is an open data directory.
type Store struct {
	cfg  Config
	lock io.Closer
	recs []wal.Record // reused by Append

	opened     atomic.Pointer[wal.Log] // nil until the log is first opened; replaced after a failed write
	logFailure *failure                // nil while the log works

	epochs       zab.Epochs  // as in the epochs file
	epochStart   zab.Zxid    // the last zxid when the current epoch began, as in the epochs file
	hasEpochs    atomic.Bool // the epochs file exists
	repairing    bool        // damaged files were set aside, and no new copy of the history is verified yet
	damageAtOpen []*Damage   // the damage that Open could work around

	mu struct {
		sync.Mutex
		valid    map[zab.Zxid]uint32 // checksums of the snapshots that were written or read since Open
		scrubbed map[zab.Zxid]uint32 // checksums of the other snapshots that Scrub has found intact
	}
}

// lockStore makes and locks the directory.
func lockStore(cfg Config) (s *Store, err error) {
	if err := vfs.MakeDir(cfg.FS, cfg.Dir); err != nil {
		return nil, err
	}
	s = &Store{cfg: cfg}
	s.lock, err = vfs.Lock(cfg.FS, s.path(lockFile))
	return s, err
}

// Open locks the directory, restores the newest snapshot that can be read, and returns the epochs and the later log
// entries. The error is a *Damage if the files are not a complete history; see Abandon and Salvage.
func Open(cfg Config) (s *Store, rec zab.Recovered, err error) {
	if s, err = lockStore(cfg); err != nil {
		return nil, rec, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
			s = nil
		}
	}()

	// The finish steps complete operations that a crash has interrupted.
	for _, step := range []func() error{s.finishAbandon, s.checkOwner, s.openLog, s.noteLogDir, s.finishClear} {
		if err := step(); err != nil {
			return s, rec, err
		}
	}

	if rec, err = s.recoverEpochs(); err != nil {
		return s, rec, err
	}
	if s.hasEpochs.Load() { // the last process may have died before it synced the name
		if err := vfs.SyncName(cfg.FS, s.path(epochsFile)); err != nil {
			return s, rec, err
		}
	}
	// A server under repair gets its voter mark, the right to vote, once its new copy of the history is verified. If it
	// has the mark, only a crash has kept SetEpochs from ending the repair.
	if s.repairing && rec.HasVoterMark {
		if err := s.finishRepair(); err != nil {
			return s, rec, err
		}
	}

	bases, err := s.listZxids(basePrefix)
	if err != nil {
		return s, rec, err
	}
	if rec.Snapshot, err = s.restoreNewestSnapshot(bases); err != nil {
		return s, rec, err
	}
	if len(bases) == 0 {
		if err := s.writeBaseMarker(rec.Snapshot); err != nil {
			return s, rec, err
		}
	}

	if err := s.finishInstall(rec.Snapshot); err != nil {
		return s, rec, err
	}
	rec.Entries, err = s.entriesAbove(rec.Snapshot)
	return s, rec, classify(s.logPath(), err)
}

// finishInstall empties a log that ends before the snapshot, which means that a crash interrupted InstallSnapshot.
// Appending to that log would leave a gap.
func (s *Store) finishInstall(z zab.Zxid) error {
	last, ok := s.log().Last()
	if !ok || zab.Zxid(last) >= z {
		return nil
	}
	if err := s.writeBaseMarker(z); err != nil {
		return err
	}
	return s.resetLog(z)
}

// writeBaseMarker writes the marker base.<z>, which says that recovery needs a snapshot at z or later. Call it before
// the log drops entries up to z. Any such marker also proves that a log must exist. The highest marker counts, so
// concurrent calls are safe.
func (s *Store) writeBaseMarker(z zab.Zxid) error {
	olds, err := s.listZxids(basePrefix)
	if err != nil {
		return err
	}
	if err := writeMarker(s.cfg.FS, s.zxidPath(basePrefix, z)); err != nil {
		return err
	}
	for _, old := range olds {
		if old >= z {
			break
		}
		if err := s.remove(s.zxidPath(basePrefix, old)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) progress() {
	if s.cfg.Progress != nil {
		s.cfg.Progress()
	}
}

// restoreNewestSnapshot loads the newest readable snapshot, and returns its zxid, or 0 if there is none. It fails
// unless the log continues that snapshot without a gap. bases has the zxids of the base markers, ascending.
func (s *Store) restoreNewestSnapshot(bases []zab.Zxid) (zab.Zxid, error) {
	zs, err := s.listZxids(snapshotPrefix)
	if err != nil {
		return 0, err
	}
	var failed []error
	for _, z := range slices.Backward(zs) {
		sum, err := s.readSnapshot(z, s.cfg.Restore)
		if err == nil {
			s.noteValid(z, sum)
			return z, s.checkNoGap(z, bases, failed)
		}
		failed = append(failed, err)
		if d, ok := errors.AsType[*Damage](err); ok {
			s.damageAtOpen = append(s.damageAtOpen, d)
		} else {
			s.cfg.Logger.Error("snapshot unreadable", "zxid", z, "err", err)
		}
	}
	return 0, s.checkNoGap(0, bases, failed)
}

// checkNoGap checks that the log holds every entry after the snapshot at z. That is so if z is at or above the base, or
// if the log still has an entry at or below z. failed holds the errors of the newer snapshots that could not be read.
func (s *Store) checkNoGap(z zab.Zxid, bases []zab.Zxid, failed []error) error {
	base := zab.Zxid(0)
	hasBase := len(bases) > 0
	if hasBase {
		base = bases[len(bases)-1]
	}
	first, ok := s.log().First()
	wholeHistory := z == 0 && zab.Zxid(first) == zab.MakeZxid(1, 1) // no snapshot, but the log has the first zxid ever
	logOverlaps := ok && (zab.Zxid(first) <= z || wholeHistory)
	fromBase := hasBase && z >= base
	noSignOfLoss := !hasBase && failed == nil // a new directory, or one from before base markers
	if logOverlaps || fromBase || noSignOfLoss {
		return nil
	}
	err := fmt.Errorf("%s: no readable snapshot that the log continues, which begins after %v", s.cfg.Dir, base)
	for _, f := range failed {
		if !IsDamage(f) {
			return errors.Join(err, f) // that snapshot may be intact
		}
	}
	return &Damage{Path: s.cfg.Dir, Err: errors.Join(err, errors.Join(failed...))}
}

func (s *Store) entriesAbove(z zab.Zxid) (entries []zab.Entry, err error) {
	r := s.log().NewReader(uint64(z) + 1)
	defer func() { err = errors.Join(err, r.Close()) }()
	for {
		rec, err := r.Next()
		if err == io.EOF {
			return entries, nil
		}
		if err != nil {
			return nil, err
		}
		entries = append(entries, zab.Entry{Zxid: zab.Zxid(rec.Key), Data: slices.Clone(rec.Payload)})
	}
}

// Close releases the directory. After an error it makes nothing durable. It is idempotent.
func (s *Store) Close() error {
	var err error
	if s.log() != nil {
		err = s.log().Close()
	}
	if s.lock != nil {
		err = errors.Join(err, s.lock.Close())
		s.lock = nil
	}
	return err
}
