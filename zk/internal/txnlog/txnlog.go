package txnlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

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
	repairing    bool        // there is a marker with repairingPrefix
	damageAtOpen []*Damage   // the damage that Open could work around

	mu struct {
		sync.Mutex
		valid    map[zab.Zxid]uint32 // checksums of the snapshots that were written or read since Open
		scrubbed map[zab.Zxid]uint32 // checksums of the other snapshots that Scrub has found intact
	}
}

// Create prepares dir for the first start of a new ensemble by writing the bootstrap mark. It does nothing unless
// bootstrap is set and dir is Fresh. The directory itself becomes durable with Open.
func Create(fsys vfs.FS, dir string, bootstrap bool) error {
	fresh, err := Fresh(fsys, dir)
	if err != nil || !fresh || !bootstrap {
		return err
	}
	if err := fsys.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return writeMarker(fsys, filepath.Join(dir, initializeFile))
}

// writeMarker durably creates an empty file, unless it exists.
func writeMarker(fsys vfs.FS, path string) error {
	f, err := fsys.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	if err := f.Close(); err != nil {
		return err
	}
	return vfs.SyncName(fsys, path)
}

// HasBootstrapMark reports whether dir has the bootstrap mark, which lets a server of a new ensemble vote although it
// is Fresh.
func HasBootstrapMark(fsys vfs.FS, dir string) (bool, error) {
	names, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return slices.Contains(names, initializeFile), err
}

// Fresh reports whether dir holds no state. A bootstrap mark is no state, nor is one that a crash has left unfinished.
func Fresh(fsys vfs.FS, dir string) (bool, error) {
	names, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	for _, n := range litter.Without(names) {
		if n != lockFile && strings.TrimSuffix(n, tempSuffix) != initializeFile && n != reserve.FileName {
			return false, err
		}
	}
	return true, err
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
	if s.repairing && rec.HasVoterMark { // a crash interrupted SetEpochs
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
	err = writeMarker(s.cfg.FS, s.zxidPath(basePrefix, z))
	for _, old := range olds {
		if err == nil && old < z {
			err = s.remove(s.zxidPath(basePrefix, old))
		}
	}
	return err
}

func (s *Store) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

func (s *Store) progress() {
	if s.cfg.Progress != nil {
		s.cfg.Progress()
	}
}

// checkOwner refuses the directories of another server, and writes myid into new ones. If myid is damaged or missing,
// only the epochs file can say whose history this is.
func (s *Store) checkOwner() error {
	path := s.path(myidFile)
	err := s.checkID(s.cfg.Dir)
	_, unread := errors.AsType[*fs.PathError](err)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case err == nil:
	case unread && !IsDamage(err):
		return err
	case s.epochsOwner() == s.cfg.ID:
		s.damageAtOpen = append(s.damageAtOpen, &Damage{Path: path, Err: err})
	case !missing:
		return err
	default:
		bases, err := s.listZxids(basePrefix)
		repairing, rerr := Repairing(s.cfg.FS, s.cfg.Dir)
		if err = errors.Join(err, rerr); err == nil && len(bases) > 0 && !repairing {
			err = damagef(path, "the file is missing, so it is not known whose history this is")
		}
		if err == nil {
			err = s.writeMyID(s.cfg.Dir)
		}
		if err != nil {
			return err
		}
	}

	if len(s.dirs()) == 1 {
		return nil
	}
	if err := vfs.MakeDir(s.cfg.FS, s.cfg.LogDir); err != nil {
		return err
	}
	if err = s.checkID(s.cfg.LogDir); errors.Is(err, fs.ErrNotExist) {
		return s.writeMyID(s.cfg.LogDir)
	}
	return err
}

// checkID returns an error unless the myid file in dir names this server. The error wraps fs.ErrNotExist if the file is
// missing.
func (s *Store) checkID(dir string) error {
	path := filepath.Join(dir, myidFile)
	switch id, ok, err := s.readNumber(path); {
	case err != nil:
		return err
	case !ok:
		return fmt.Errorf("%s: %w", path, fs.ErrNotExist)
	case id != int64(s.cfg.ID):
		return fmt.Errorf("%s: directory belongs to server %d, not %d", path, id, s.cfg.ID)
	}
	return nil
}

// epochsOwner returns the server id in the epochs file, or 0 if the file has none or is unreadable.
func (s *Store) epochsOwner() zab.ServerID {
	e, _ := readEpochs(s.cfg.FS, s.path(epochsFile)) // an unreadable one names nobody
	return e.server
}

func (s *Store) writeMyID(dir string) error {
	return vfs.WriteFile(s.cfg.FS, filepath.Join(dir, myidFile), fmt.Appendf(nil, "%d\n", s.cfg.ID))
}

// restoreNewestSnapshot loads the newest readable snapshot, and returns its zxid, or 0 if there is none. It fails
// unless the log continues that snapshot without a gap.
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
	based := len(bases) > 0
	if based {
		base = bases[len(bases)-1]
	}
	first, ok := s.log().First()
	wholeHistory := z == 0 && zab.Zxid(first) == zab.MakeZxid(1, 1)
	reaches := ok && (zab.Zxid(first) <= z || wholeHistory)
	fromBase := based && z >= base
	noSignOfLoss := !based && failed == nil
	if reaches || fromBase || noSignOfLoss {
		return nil
	}
	err := fmt.Errorf("%s: no readable snapshot that the log continues, which begins behind %v", s.cfg.Dir, base)
	for _, f := range failed {
		if !IsDamage(f) {
			return errors.Join(err, f) // that snapshot may be intact
		}
	}
	return &Damage{Path: s.cfg.Dir, Err: errors.Join(err, errors.Join(failed...))}
}

func (s *Store) readSnapshot(z zab.Zxid, into func(z zab.Zxid, r io.Reader) error) (sum uint32, err error) {
	return readSnapshot(s.cfg.FS, s.snapshotPath(z), z, into)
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

func (s *Store) readNumber(path string) (n int64, ok bool, err error) {
	data, err := readSmall(s.cfg.FS, path, smallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	n, err = strconv.ParseInt(strings.TrimSpace(string(data)), 10, 64)
	if err != nil || n < 1 {
		return 0, false, damagef(path, "not a number of a server: %q", data)
	}
	return n, true, nil
}

// Seed initializes the empty directory cfg.Dir with the snapshot at z that write produces. The server will vote, so the
// snapshot must hold the complete history. If Seed is interrupted, the server does not vote. The list of voters starts
// empty, so servers without data may adopt the history.
func Seed(cfg Config, z zab.Zxid, write func(io.Writer) error) (err error) {
	s, err := lockStore(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()

	fresh, err := Fresh(cfg.FS, cfg.Dir)
	if err == nil && !fresh {
		err = fmt.Errorf("%s: directory is not empty", cfg.Dir)
	}
	if err == nil { // the entries of an old log would be replayed on top of the seed
		dir := s.logPath()
		names, derr := cfg.FS.ReadDir(dir)
		if derr == nil && len(litter.Without(names)) > 0 {
			err = fmt.Errorf("%s: there is a log", dir)
		} else if !errors.Is(derr, fs.ErrNotExist) {
			err = derr
		}
	}
	if err != nil {
		return err
	}

	if err := s.writeMyID(cfg.Dir); err != nil {
		return err
	}
	if err := s.SaveSnapshot(z, write); err != nil {
		return err
	}
	if err := s.SetVoters(nil); err != nil {
		return err
	}
	// A log that begins with epoch 1, counter 1 passes for a complete history, so the entries after a seed need a later
	// epoch.
	epoch := max(z.Epoch(), 1)
	return s.SetEpochs(zab.Epochs{Accepted: epoch, Current: epoch, VoterMark: true})
}
