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

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Salvage is the last resort, for a damaged history of which no server has an intact copy. It deletes nothing:
//  1. Salvage restores the newest intact snapshot, and replays the readable entries after it, reporting each gap.
//  2. The caller builds a tree from them, and decides whether to accept the loss.
//  3. Salvaged.Keep moves the old files aside, and stores that tree as the only snapshot.
//
// The server may already have given up its damaged files (Abandon), to copy the history from a leader. It is then
// "under repair". Abandon renames the files with a time stamp. A marker file with that stamp has damagedPrefix while
// the files are being renamed, and repairingPrefix afterwards.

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
	Salvaged bool           // an earlier salvage has finished its Keep, and no server has used the result yet

	s           *Store
	asideStamp  string // names the set-aside files to read; empty for the regular files
	partlyMoved bool   // Abandon was interrupted, so some files may not have been moved
	epoch       uint32 // the highest epoch found in the files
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
	} else {
		err = s.lockShared()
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
	id, _, _ := r.s.readMyID(r.s.path(myidFile)) // Read reports an error
	cfg.ID = zab.ServerID(id)
	cfg.Restore = cfg.Check // only verify the snapshot; the caller's Restore is for the salvage
	rec, err := Read(cfg, func(zab.Entry) error { return nil })
	return err == nil && rec.HasVoterMark // the mark says that the server has forgotten nothing
}

// collectDamage records damage, and returns other errors.
func (r *Salvaged) collectDamage(err error) error {
	if IsDamage(err) {
		r.Damage = append(r.Damage, err)
		return nil
	}
	return err
}

// chooseFiles decides which files to read. If a repair is in progress, those are the files that its first Abandon has
// moved aside.
func (r *Salvaged) chooseFiles() error {
	markers, err := r.s.listStamps(damagedPrefix, repairingPrefix)
	if err != nil || len(markers) == 0 {
		return err
	}
	interrupted, err := r.s.listStamps(damagedPrefix)
	if err != nil {
		return err
	}
	r.s.repairing = true
	keepFinished := r.s.Salvaged() // looks for the marker file that Keep writes last
	r.Salvaged = keepFinished && len(interrupted) == 0
	if r.Salvaged {
		return nil // Keep has written the regular files
	}
	r.asideStamp = markers[0] // the oldest stamp
	r.partlyMoved = slices.Contains(interrupted, markers[0])
	return nil
}

// locate returns the current location of the file that normally lives at path.
func (r *Salvaged) locate(path string) string {
	if r.asideStamp == "" {
		return path
	}
	aside := asidePath(path, r.asideStamp)
	names, _ := r.s.cfg.FS.ReadDir(filepath.Dir(path))
	if notMovedYet := r.partlyMoved && !slices.Contains(names, filepath.Base(aside)); notMovedYet {
		return path
	}
	return aside
}

// listZxids is like Store.listZxids for the files that chooseFiles has chosen.
func (r *Salvaged) listZxids(prefix string) (zs []zab.Zxid, err error) {
	names, err := r.s.cfg.FS.ReadDir(r.s.cfg.Dir)
	for _, name := range names {
		_, digits, ok := strings.Cut(name, prefix)
		z, parseErr := strconv.ParseUint(digits, 16, 63)
		if ok && parseErr == nil && r.locate(r.s.zxidPath(prefix, zab.Zxid(z))) == r.s.path(name) {
			zs = append(zs, zab.Zxid(z))
		}
	}
	slices.Sort(zs)
	return zs, err
}

// read examines all files, and records their damage. It returns only errors that are not damage.
func (r *Salvaged) read(to Replay) error {
	s := r.s
	if err := r.chooseFiles(); err != nil {
		return err
	}
	if r.asideStamp != "" {
		r.Damage = append(r.Damage, damagef(s.cfg.Dir, "the server has set damaged files aside as %s%s.*, and has no verified copy yet", asidePrefix, r.asideStamp))
	}

	epochs, err := readEpochs(s.cfg.FS, r.locate(s.path(epochsFile)))
	noEpochs := errors.Is(err, fs.ErrNotExist)
	if err := r.collectDamage(err); err != nil && !noEpochs {
		return err
	}
	// An interrupted Store.Clear leaves its new epochs in clearFile. Only damage to that file matters here.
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
	needsMyID := last != 0 && !r.Salvaged // Keep writes no myid if the owner is unknown
	return r.identify(epochs.server, needsMyID)
}

// identify determines which server owns the directory. If no file tells, the id stays 0 and the next start writes myid.
func (r *Salvaged) identify(epochsOwner zab.ServerID, needsMyID bool) error {
	s := r.s
	path := s.path(myidFile)
	id, ok, err := s.readMyID(path)
	missing := err == nil && !ok
	switch {
	case missing && needsMyID:
		err = damagef(path, "the file is missing")
	case ok && epochsOwner != 0 && zab.ServerID(id) != epochsOwner:
		err = damagef(path, "it names server %d, and the epochs are those of server %d", id, epochsOwner)
	}
	s.cfg.ID = cmp.Or(epochsOwner, zab.ServerID(id))
	if err := r.collectDamage(err); err != nil {
		return err
	}

	if s.cfg.ID == 0 || !s.hasLogDir() {
		return nil
	}
	if err := s.checkID(s.cfg.LogDir); !errors.Is(err, fs.ErrNotExist) {
		return r.collectDamage(err)
	}
	return nil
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
	const noEpochStart = 0 // the zxid at which the epoch began is not recorded
	if err := s.writeEpochs(zab.Epochs{Accepted: r.epoch, Current: r.epoch}, noEpochStart); err != nil {
		return err
	}
	return vfs.WriteFile(s.cfg.FS, s.path(salvagedFile), nil)
}
