package server

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/bits"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/migrate"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Import is zk.Import. It creates cfg.DataDir from the directories of a stopped Apache ZooKeeper server.
func Import(cfg Config, dataDir, dataLogDir string) (Imported, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return Imported{}, err
	}
	image, err := migrate.Read(dataDir, dataLogDir)
	if err != nil {
		return Imported{}, fmt.Errorf("zk: import: %w", err)
	}
	t, err := migrate.BuildTree(image, tree.Config{Schemes: cfg.schemes()})
	if err != nil {
		return Imported{}, fmt.Errorf("zk: import: %s: %w", dataDir, err)
	}
	return seed(cfg, t)
}

// Imported says what a data directory was made of.
type Imported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // the special ones included
	Sessions int
}

// Restore is zk.Restore. It creates cfg.DataDir from a snapshot or a backup, under a new ensemble id.
func Restore(cfg Config, r io.Reader) (Imported, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return Imported{}, err
	}
	in, read := bufio.NewReader(r), readTree
	if magic, _ := in.Peek(len(backupfile.Magic)); string(magic) == backupfile.Magic {
		read = migrate.ReadBackup
	}
	t, err := read(in, tree.Config{Schemes: cfg.schemes()})
	if err != nil {
		return Imported{}, fmt.Errorf("zk: restore: %w", err)
	}
	t.ForgetConfig()
	return seed(cfg, t)
}

// Recover is zk.Recover. It makes the history in cfg.DataDir the start of a new ensemble, which servers without data
// then copy.
func Recover(cfg Config) (Imported, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return Imported{}, err
	}
	s, give := newServer(cfg), owner.Keep(cfg.FS, cfg.DataDir, cfg.DataLogDir)
	defer s.stop(ErrServerClosed)
	store, rec, err := s.openStore()
	if err == nil && rec.Repairing && !store.Salvaged() {
		err = errors.Join(&txnlog.Damage{Path: cfg.DataDir, Err: errors.New("it has set damaged files aside")}, store.Close())
	}
	if err != nil {
		return Imported{}, s.explainDamage(err)
	}
	got, err := s.survive(store, &rec)
	if err = errors.Join(err, store.Close(), give()); err != nil {
		return Imported{}, fmt.Errorf("zk: recovery from %s: %w", cfg.DataDir, err)
	}
	return got, nil
}

func (s *loop) survive(store *txnlog.Store, rec *zab.Recovered) (Imported, error) {
	t := s.tree.Load()
	if !rec.HasEpochs && !store.Salvaged() {
		return Imported{}, errors.New("it never held all that was acknowledged: its server had not been synchronized")
	}
	if t.Applied() == 0 && len(rec.Entries) == 0 {
		return Imported{}, errors.New("it holds no data")
	}
	for i := range rec.Entries {
		_, body, err := cutEnvelope(rec.Entries[i].Data)
		if err == nil {
			err = tree.DecodeTxn(body, &s.txn)
		}
		if err != nil {
			return Imported{}, fmt.Errorf("entry %v: %w", rec.Entries[i].Zxid, err)
		}
		t.Apply(int64(rec.Entries[i].Zxid), &s.txn, &s.res)
	}
	if len(rec.Entries) > 0 {
		t.Publish(t.Applied())
	}
	t.ForgetConfig()
	t.GiveProperty(ensembleProperty, s.randomBytes(len(ensembleID{})))
	snap := &snapshotHandle{snap: t.Snapshot()}
	z := snap.Zxid()
	if err := store.InstallSnapshot(z, z, snap.writeTo); err != nil {
		return Imported{}, err
	}
	if err := store.SetVoters(nil); err != nil || rec.HasEpochs {
		return imported(t), err
	}
	return imported(t), store.SetEpochs(zab.Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch, Voter: true})
}

// seed makes cfg.DataDir a data directory with the state of t.
func seed(cfg Config, t *tree.Tree) (Imported, error) {
	identify(t)
	if err := writeSeed(&cfg, t); err != nil {
		return Imported{}, err
	}
	warnOfOptions(&cfg, t)
	return imported(t), nil
}

// identify gives a tree that came from elsewhere the identity of a new ensemble.
func identify(t *tree.Tree) {
	id := stateID(t)
	t.GiveProperty(ensembleProperty, id[:])
}

func writeSeed(cfg *Config, t *tree.Tree) error {
	snap, give := &snapshotHandle{snap: t.Snapshot()}, owner.Keep(cfg.FS, cfg.DataDir, cfg.DataLogDir)
	err := txnlog.Seed(txnlog.Config{FS: cfg.FS, Dir: cfg.DataDir, LogDir: cfg.DataLogDir, ID: zab.ServerID(cfg.ID), Logger: cfg.Logger}, snap.Zxid(), snap.writeTo)
	if err = errors.Join(err, give()); err != nil {
		return fmt.Errorf("zk: new data directory: %w", err)
	}
	return nil
}

// holds reports whether a server's directory is empty, whether it also lacks the right to vote, and whether at most one
// server has voted on its history.
func holds(fsys vfs.FS, dir string) (fresh, without, all bool, err error) {
	if fresh, err = txnlog.Fresh(fsys, dir); err != nil {
		return fresh, false, false, err
	}
	if fresh {
		begun, err := txnlog.Begun(fsys, dir)
		return true, !begun, true, err
	}
	voters, known, err := txnlog.Voters(fsys, dir)
	if txnlog.IsDamage(err) {
		err = nil // its server mends that
	}
	return false, false, known && len(voters) <= 1, err
}

// restorer returns a function that gives each server of a new ensemble the znodes of a backup, which its first call
// reads. Without a backup it does nothing.
func restorer(backup io.Reader) func(cfg *Config) error {
	var t *tree.Tree
	return func(cfg *Config) (err error) {
		if backup == nil {
			return nil
		}
		if t == nil {
			if t, err = migrate.ReadBackup(backup, tree.Config{}); err != nil {
				return fmt.Errorf("zk: restore: %w", err)
			}
			identify(t)
		}
		return writeSeed(cfg, t)
	}
}

// warnOfOptions logs the settings that the znodes need and cfg lacks. Apache's servers get these as JVM options, so
// a copied zoo.cfg does not have them.
func warnOfOptions(cfg *Config, t *tree.Tree) {
	const setDataBytes = 24 // of a frame that replaces data, beside that and the path
	snap := t.Snapshot()
	defer snap.Close()
	timed, largest, size := "", "", 0
	for z := range snap.Znodes() {
		if z.TTL != 0 && timed == "" {
			timed = z.Path
		}
		if n := len(z.Data) + len(z.Path) + setDataBytes; n > size {
			largest, size = z.Path, n
		}
	}
	if timed != "" && !cfg.ExtendedTypes {
		cfg.Logger.Warn("there are znodes with a time to live, and clients cannot create such: set ExtendedTypes (extendedTypesEnabled=true)", "znode", timed)
	}
	if size > cfg.FrameBytesMax {
		cfg.Logger.Warn(fmt.Sprintf("there is a znode with more data than clients may send: set FrameBytesMax (jute.maxbuffer=%d)", 1<<bits.Len(uint(size))), "znode", largest, "max", cfg.FrameBytesMax)
	}
}

func imported(t *tree.Tree) Imported {
	stats := t.Stats()
	return Imported{Zxid: t.Applied(), Znodes: int(stats.Znodes), Sessions: int(stats.Sessions)}
}

// Exported says what Export has written.
type Exported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // the special ones included
	Sessions int

	// Options are the JVM options that Apache ZooKeeper needs for these znodes; see zk.Exported.
	Options []string
}

// Export is zk.Export. It writes the state of a stopped server to dir, as a dataDir of Apache ZooKeeper.
func Export(cfg Config, dir string) (Exported, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return Exported{}, err
	}
	if err := migrate.CheckEmpty(dir); err != nil {
		return Exported{}, err
	}
	t, epochs, err := readState(&cfg)
	if err == nil {
		err = migrate.Write(dir, t, epochs)
	}
	if errors.Is(err, vfs.ErrLocked) {
		err = fmt.Errorf("%w: stop the server, or export a snapshot of it", err)
	}
	if err != nil {
		return Exported{}, fmt.Errorf("zk: export of %s: %w", cfg.DataDir, err)
	}
	return exported(t), nil
}

// ExportSnapshot is Export of what Server.WriteSnapshot wrote, for a server that goes on.
func ExportSnapshot(r io.Reader, dir string) (Exported, error) {
	if err := migrate.CheckEmpty(dir); err != nil {
		return Exported{}, err
	}
	t, err := readTree(r, tree.Config{})
	if err == nil {
		err = migrate.Write(dir, t, zab.Epochs{})
	}
	if err != nil {
		return Exported{}, fmt.Errorf("zk: export of a snapshot: %w", err)
	}
	return exported(t), nil
}

func readTree(r io.Reader, cfg tree.Config) (*tree.Tree, error) {
	loader := tree.NewLoader(cfg)
	if _, err := io.Copy(loader, bufio.NewReaderSize(r, snapChunkBytes)); err != nil {
		return nil, err
	}
	return loader.Finish()
}

// readState returns all that the data directory has, and the epochs that its server knew.
func readState(cfg *Config) (t *tree.Tree, epochs zab.Epochs, err error) {
	schemes := tree.Config{Schemes: cfg.schemes()}
	t = tree.New(schemes)
	restore := func(z zab.Zxid, r io.Reader) error {
		read, err := readTree(r, schemes)
		if err == nil && read.Applied() != int64(z) {
			err = fmt.Errorf("snapshot is at %v", zab.Zxid(read.Applied()))
		}
		if err == nil {
			t = read
		}
		return err
	}

	var txn tree.Txn
	var res tree.Result
	apply := func(e zab.Entry) error {
		_, body, err := cutEnvelope(e.Data)
		if err == nil {
			err = tree.DecodeTxn(body, &txn)
		}
		if err != nil {
			return fmt.Errorf("entry %v: %w", e.Zxid, err)
		}
		t.Apply(int64(e.Zxid), &txn, &res)
		return nil
	}

	rec, err := txnlog.Read(txnlog.Config{
		FS: cfg.FS, Dir: cfg.DataDir, LogDir: cfg.DataLogDir, ID: zab.ServerID(cfg.ID), Logger: cfg.Logger, Restore: restore,
	}, apply)
	switch {
	case err != nil:
	case !rec.HasEpochs:
		err = errors.New("it never held all that was acknowledged: its server had not been synchronized")
	case t.Applied() == 0:
		err = errors.New("it holds no data")
	default:
		t.Publish(t.Applied())
	}
	return t, zab.Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch}, err
}

func exported(t *tree.Tree) Exported {
	stats := t.Stats()
	return Exported{Zxid: t.Applied(), Znodes: int(stats.Znodes), Sessions: int(stats.Sessions), Options: migrate.Options(t)}
}

// CheckDataDir is zk.CheckDataDir.
func CheckDataDir(dataDir, dataLogDir string, checked func(path, summary string, err error)) {
	txnlog.Check(txnlog.Config{FS: vfs.OS, Dir: dataDir, LogDir: dataLogDir, Logger: slog.New(slog.DiscardHandler), Check: func(z zab.Zxid, r io.Reader) error {
		t, err := readTree(r, tree.Config{})
		if err == nil && t.Applied() != int64(z) {
			err = fmt.Errorf("snapshot is at %v", zab.Zxid(t.Applied()))
		}
		return err
	}}, checked)
}

// ReadDataDir is zk.ReadDataDir.
func ReadDataDir(dataDir, dataLogDir string, visit func(path string, data []byte)) error {
	t, _, err := readState(&Config{FS: vfs.OS, DataDir: dataDir, DataLogDir: dataLogDir, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		err = fmt.Errorf("zk: reading %s: %w", dataDir, err)
		replay := newSalvage(vfs.OS, dataDir, dataLogDir)
		remains, unread := txnlog.Salvage(replay.s.storeConfig(), false, replay)
		if unread != nil || remains.Close() != nil {
			return err
		}
		t = replay.published()
	}
	snap := t.Snapshot()
	defer snap.Close()
	for z := range snap.Znodes() {
		visit(z.Path, z.Data)
	}
	return err
}

// DataDirRepair is zk.DataDirRepair.
type DataDirRepair struct {
	Damage []string
	Zxid   int64
	Lost   []string
	Advice string
	Voters int
}

// RepairDataDir is zk.RepairDataDir, on any disk.
func RepairDataDir(fsys vfs.FS, dataDir, dataLogDir string, apply bool) (out DataDirRepair, err error) {
	give := owner.Keep(fsys, dataDir, dataLogDir)
	defer func() {
		if err != nil {
			err = fmt.Errorf("zk: repair of %s: %w", dataDir, err)
		}
	}()
	replay := newSalvage(fsys, dataDir, dataLogDir)
	remains, err := txnlog.Salvage(replay.s.storeConfig(), apply, replay)
	if err != nil {
		return out, err
	}
	defer func() { err = errors.Join(err, remains.Close()) }()

	t := replay.published()
	out = DataDirRepair{Zxid: t.Applied(), Lost: replay.report(), Voters: len(remains.Voters)}
	for _, d := range remains.Damage {
		out.Damage = append(out.Damage, d.Error())
	}
	member := len(remains.Voters) > 1
	switch {
	case len(out.Damage) == 0 && !remains.Salvaged:
		return out, nil
	case member && remains.Starts:
		out.Lost, out.Advice = nil, "Start the server: it mends this by itself. Nothing was changed."
		return out, nil
	case member:
		out.Advice = "Start the server: it copies the znodes from the others, and nothing is lost. " + majorityRemedy + "."
	default:
		out.Advice = "After the repair a lone server starts with what is kept. One that has others copies the znodes from them."
	}

	if !apply || len(out.Damage) == 0 {
		return out, nil
	}
	snap := &snapshotHandle{snap: t.Snapshot()}
	defer snap.release()
	return out, errors.Join(remains.Keep(snap.Zxid(), snap.writeTo, time.Now()), give())
}

// lostLinesMax bounds the lines that name lost transactions.
const lostLinesMax = 1000

// salvage applies what is left of a history to the server's tree, and names what is lost. Entries behind a gap are
// applied too: applying is total (R6), and most of them do not depend on what is missing.
type salvage struct {
	s       *Server
	txn     tree.Txn
	res     tree.Result
	digests map[zab.Zxid]uint64 // of the tree, behind a guessed entry
	guessed []string            // lines about entries that no digest has confirmed yet
	altered bool                // the tree may differ from the one that the entries were applied to
	lost    []string
	more    int // lines beyond lostLinesMax
}

func newSalvage(fsys vfs.FS, dataDir, dataLogDir string) *salvage {
	s := &Server{cfg: Config{FS: fsys, DataDir: dataDir, DataLogDir: dataLogDir}, files: fsys, log: slog.New(slog.DiscardHandler)} // it only loads a tree
	s.tree.Store(tree.New(s.treeConfig()))
	return &salvage{s: s, digests: make(map[zab.Zxid]uint64)}
}

// published returns the tree, with all that was applied visible to a snapshot.
func (v *salvage) published() *tree.Tree {
	t := v.s.tree.Load()
	if t.Applied() > t.Published() {
		t.Publish(t.Applied())
	}
	return t
}

func (v *salvage) say(format string, args ...any) {
	if len(v.lost) < lostLinesMax {
		v.lost = append(v.lost, strings.TrimSpace(fmt.Sprintf(format, args...)))
	} else {
		v.more++
	}
}

// Gap implements txnlog.Replay.
func (v *salvage) Gap(after, before zab.Zxid) {
	v.altered = true
	if before == 0 {
		v.say("whatever followed zxid %#x", int64(after))
	} else {
		v.say("the transactions between zxid %#x and %#x", int64(after), int64(before))
	}
}

// Entry implements txnlog.Replay. The digest that a later entry bears proves a guessed one right.
func (v *salvage) Entry(e zab.Entry, guessed bool) {
	t := v.s.tree.Load()
	env, body, err := cutEnvelope(bytes.Clone(e.Data))
	if err == nil {
		err = tree.DecodeTxn(body, &v.txn)
	}
	if err != nil {
		v.altered = true
		v.say("%s", appendEntryText(nil, e))
		return
	}
	if digest, ok := v.digests[env.DigestZxid]; ok && digest == env.Digest && !guessed {
		v.guessed = nil
		clear(v.digests)
	}
	t.Apply(int64(e.Zxid), &v.txn, &v.res)
	if guessed {
		clear(v.digests)
		v.guessed = append(v.guessed, "kept with one byte corrected, which only its checksum confirms: "+string(appendEntryText(nil, e)))
	}
	if len(v.guessed) > 0 {
		v.digests[e.Zxid] = t.Digest()
	}
	if v.altered && v.res.Err != jute.CodeOK {
		v.say("whole, but refused now (%v), as it may have been at the time: %s", v.res.Err, appendEntryText(nil, e))
	}
}

func (v *salvage) report() []string {
	for _, line := range v.guessed {
		v.say("%s", line)
	}
	if v.more > 0 {
		return append(v.lost, fmt.Sprintf("and %d more", v.more))
	}
	return v.lost
}
