package txnlog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Salvage is the last resort, for a damaged history of which no server has an intact copy. It deletes nothing:
//  1. Salvage restores the newest intact snapshot, and replays the readable entries after it, reporting each gap.
//  2. The caller builds a tree from them, and decides whether to accept the loss.
//  3. Salvaged.Keep moves the old files aside, and stores that tree as the only snapshot.

// Replay receives, in order, the surviving entries after the snapshot that was passed to Config.Restore.
type Replay interface {
	// Entry takes an entry, whose data is valid until it returns. If guessed is set, one byte was changed to make its
	// checksum fit.
	Entry(e zab.Entry, guessed bool)
	// Gap says that entries may be missing between two zxids. before is 0 at the end of the history.
	Gap(after, before zab.Zxid)
}

// Salvaged is a stopped server's directory as far as it can be read. It holds the directory's lock until Close.
type Salvaged struct {
	Damage   []error        // empty if the directory is intact
	Voters   []zab.ServerID // nil if unknown
	Starts   bool           // Open succeeds in spite of the damage
	Salvaged bool           // the directory holds the result of Keep, which no server has used yet

	s      *Store
	stamp  string // names the set-aside files to read; empty for the regular files
	moving bool   // Abandon was interrupted, so some files may not have been moved
	epoch  uint32 // the highest epoch found in the files
}

// Salvage reads a directory however damaged it is, and changes nothing. For a server under repair it reads the files
// that were set aside. It ignores cfg.ID. The caller must set exclusive if it will call Keep.
func Salvage(cfg Config, exclusive bool, to Replay) (_ *Salvaged, err error) {
	r := &Salvaged{s: &Store{cfg: cfg}}
	s := r.s
	if _, err := cfg.FS.ReadDir(cfg.Dir); err != nil {
		return nil, err
	}
	r.Starts = r.starts()
	if exclusive {
		s.lock, err = vfs.Lock(cfg.FS, s.path(lockFile))
	} else if s.lock, err = vfs.LockShared(cfg.FS, s.path(lockFile)); errors.Is(err, fs.ErrNotExist) {
		err = nil // a copied directory may lack the lock file
	}
	if err != nil {
		return nil, fmt.Errorf("the server must not run: %w", err)
	}
	if err = r.read(to); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return r, nil
}

// Close releases the directory.
func (r *Salvaged) Close() error { return r.s.Close() }

// starts reports whether a server could start from the directory with its vote.
func (r *Salvaged) starts() bool {
	cfg := r.s.cfg
	id, _, _ := r.s.readNumber(r.s.path(myidFile)) // Read reports an error
	cfg.ID = zab.ServerID(id)
	cfg.Restore = cfg.Check
	rec, err := Read(cfg, func(zab.Entry) error { return nil })
	return err == nil && rec.HasVoterMark
}

// collectDamage records damage, and returns other errors.
func (r *Salvaged) collectDamage(err error) error {
	if IsDamage(err) {
		r.Damage = append(r.Damage, err)
		return nil
	}
	return err
}

// findSet decides which files to read. If a repair is in progress, those are the files that its first Abandon has moved
// aside.
func (r *Salvaged) findSet() error {
	markers, err := r.s.listStamps(damagedPrefix, repairingPrefix)
	if err != nil || len(markers) == 0 {
		return err
	}
	moving, err := r.s.listStamps(damagedPrefix)
	r.s.repairing = true
	if r.Salvaged = r.s.Salvaged() && len(moving) == 0; !r.Salvaged {
		r.stamp = markers[0]
		r.moving = slices.Contains(moving, markers[0])
	}
	return err
}

// locate returns the current location of the file that normally lives at path.
func (r *Salvaged) locate(path string) string {
	if r.stamp == "" {
		return path
	}
	aside := asidePath(path, r.stamp)
	if names, _ := r.s.cfg.FS.ReadDir(filepath.Dir(path)); r.moving && !slices.Contains(names, filepath.Base(aside)) {
		return path
	}
	return aside
}

// listZxids is like Store.listZxids for the files that findSet has chosen.
func (r *Salvaged) listZxids(prefix string) (zs []zab.Zxid, err error) {
	names, err := r.s.cfg.FS.ReadDir(r.s.cfg.Dir)
	for _, name := range names {
		_, digits, ok := strings.Cut(name, prefix)
		z, perr := strconv.ParseUint(digits, 16, 63)
		if ok && perr == nil && r.locate(r.s.zxidPath(prefix, zab.Zxid(z))) == r.s.path(name) {
			zs = append(zs, zab.Zxid(z))
		}
	}
	slices.Sort(zs)
	return zs, err
}

func (r *Salvaged) read(to Replay) error {
	s := r.s
	if err := r.findSet(); err != nil {
		return err
	}
	if r.stamp != "" {
		r.Damage = append(r.Damage, damagef(s.cfg.Dir, "the server has set damaged files aside as %s%s.*, and has no verified copy yet", asidePrefix, r.stamp))
	}

	epochs, err := readEpochs(s.cfg.FS, r.locate(s.path(epochsFile)))
	noEpochs := errors.Is(err, fs.ErrNotExist)
	if err := r.collectDamage(err); err != nil && !noEpochs {
		return err
	}
	if _, err := readEpochs(s.cfg.FS, r.locate(s.path(clearFile))); IsDamage(err) {
		r.Damage = append(r.Damage, err)
	}

	r.Voters, _, err = readVoters(s.cfg.FS, r.locate(s.path(votersFile)))
	if err := r.collectDamage(err); err != nil {
		return err
	}

	last, err := r.readHistory(epochs.epochStart, to)
	if err != nil {
		return err
	}
	if noEpochs && last != 0 {
		r.Damage = append(r.Damage, damagef(s.path(epochsFile), "the file is missing"))
	} else if epochs.Accepted != 0 && epochs.Accepted < last.Epoch() {
		r.Damage = append(r.Damage, damagef(s.path(epochsFile), "epoch %d is below that of the entry %v", epochs.Accepted, last))
	}
	r.epoch = max(r.epoch, epochs.Accepted, last.Epoch(), 1)
	return r.identify(epochs.server, last != 0 && !r.Salvaged)
}

// identify determines which server owns the directory. If no file tells, the id stays 0 and the next start writes myid.
func (r *Salvaged) identify(epochsOwner zab.ServerID, needsMyID bool) error {
	s := r.s
	path := s.path(myidFile)
	id, ok, err := s.readNumber(path)
	switch {
	case err != nil:
	case !ok && needsMyID:
		err = damagef(path, "the file is missing")
	case ok && epochsOwner != 0 && zab.ServerID(id) != epochsOwner:
		err = damagef(path, "it names server %d, and the epochs are those of server %d", id, epochsOwner)
	}
	s.cfg.ID = cmp.Or(epochsOwner, zab.ServerID(id))
	if err := r.collectDamage(err); err != nil || s.cfg.ID == 0 || len(s.dirs()) == 1 {
		return err
	}
	if err := s.checkID(s.cfg.LogDir); !errors.Is(err, fs.ErrNotExist) {
		return r.collectDamage(err)
	}
	return nil
}

// readHistory restores the newest intact snapshot, replays the log after it, and returns the last zxid that is left. It
// reports a gap at the end if that is below durable, up to which the history is known to have reached.
func (r *Salvaged) readHistory(durable zab.Zxid, to Replay) (zab.Zxid, error) {
	s, w := r.s, logWalk{to: to}
	snapshots, err := r.listZxids(snapshotPrefix)
	bases, berr := r.listZxids(basePrefix)
	if err = errors.Join(err, berr); err != nil {
		return 0, err
	}

	into := s.cfg.Restore
	for _, z := range slices.Backward(snapshots) {
		_, err := readSnapshot(s.cfg.FS, r.locate(s.snapshotPath(z)), z, into)
		if err == nil && w.last == 0 {
			w.last, into = z, s.cfg.Check // older snapshots are only checked
		}
		if err := r.collectDamage(err); err != nil {
			return 0, err
		}
		durable = max(durable, z)
	}
	if n := len(bases); n > 0 {
		base := bases[n-1] // the log may have dropped the entries up to this zxid
		w.maybeGap = w.last < base
		durable = max(durable, base)
	}

	dir := r.locate(s.logPath() + newLogSuffix)
	if _, err := s.cfg.FS.ReadDir(dir); err != nil {
		dir = r.locate(s.logPath())
	}
	log, err := wal.Salvage(s.cfg.FS, dir, w.whole, w.lost)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
		if len(bases) > 0 {
			r.Damage = append(r.Damage, damagef(dir, "the log is missing"))
			w.maybeGap = true
		}
	}

	for _, f := range log.Findings {
		if f.Severity == wal.Corrupt || (log.Guessed && !opens(s.cfg.FS, dir)) {
			r.Damage = append(r.Damage, damagef(dir, "%v", f))
		}
	}
	if log.Next > 0 {
		r.epoch = zab.Zxid(log.Next - 1).Epoch()
	}
	if w.last < durable || (w.maybeGap && len(r.Damage) > 0) {
		w.gap(0)
	}
	if w.gaps > 0 && len(r.Damage) == 0 {
		r.Damage = append(r.Damage, damagef(s.cfg.Dir, "the snapshots and the log leave a hole in the history"))
	}
	return w.last, err
}

// opens reports whether a start could open the log in dir.
func opens(fsys vfs.FS, dir string) bool {
	log, err := wal.Open(dir, wal.Config{FS: fsys, NoLock: true, ReadOnly: true})
	return err == nil && log.Close() == nil
}

// logWalk passes the records of a damaged log to a Replay.
type logWalk struct {
	to       Replay
	last     zab.Zxid // of the snapshot, or of the last entry passed on
	maybeGap bool     // records above last may be missing
	gaps     int
}

func (w *logWalk) whole(rec wal.Record) error {
	w.entry(zab.Entry{Zxid: zab.Zxid(rec.Key), Data: rec.Payload}, false)
	return nil
}

// lost handles a damaged record. It passes on the likely content if there is one, and skips a record that is not needed
// any more. Any other loss may be a gap.
func (w *logWalk) lost(l wal.Loss) error {
	if l.Likely != nil || (l.Payload != nil && zab.Zxid(l.First) <= w.last) {
		w.entry(zab.Entry{Zxid: zab.Zxid(l.First), Data: l.Likely}, true)
	} else {
		w.maybeGap = true
	}
	return nil
}

func (w *logWalk) entry(e zab.Entry, guessed bool) {
	if e.Zxid > w.last {
		// After a loss, even the first entry of an epoch may follow a gap, unless it begins the whole history.
		beginsEpoch := e.Zxid.Counter() == 1 && (!w.maybeGap || e.Zxid.Epoch() == 1)
		if e.Zxid != w.last+1 && !beginsEpoch {
			w.gap(e.Zxid)
		}
		w.to.Entry(e, guessed)
		w.last = e.Zxid
	}
	w.maybeGap = false
}

func (w *logWalk) gap(before zab.Zxid) {
	w.gaps++
	w.to.Gap(w.last, before)
}

// Keep moves all files aside, and replaces them with the snapshot at z that write produces. The server stays under
// repair, and decides at its next start whether it may vote. After a crash the caller begins again with Salvage.
func (r *Salvaged) Keep(z zab.Zxid, write func(io.Writer) error, now time.Time) error {
	s := r.s
	if err := s.abandon(now); err != nil {
		return err
	}
	if s.cfg.ID != 0 {
		if err := s.writeMyID(s.cfg.Dir); err != nil {
			return err
		}
	}
	if z != 0 {
		if err := s.SaveSnapshot(z, write); err != nil {
			return err
		}
	}
	if r.Voters != nil {
		if err := s.SetVoters(r.Voters); err != nil {
			return err
		}
	}
	if err := s.writeEpochs(zab.Epochs{Accepted: r.epoch, Current: r.epoch}, 0); err != nil {
		return err
	}
	return vfs.WriteFile(s.cfg.FS, s.path(salvagedFile), nil)
}
