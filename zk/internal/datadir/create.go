package datadir

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/migrate"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// An ensemble id is stored in the tree, and servers with different ids refuse each other. Import, Restore and Recover
// each begin a new ensemble, so they give the tree a new id, and drop its list of the old servers.

// These errors refuse a data directory as the source of a recovery or an export.
var (
	errNeverSynced = errors.New("it never held all that was acknowledged: its server had not been synchronized")
	errNoData      = errors.New("it holds no data")
)

// Import is zk.Import. It creates cfg.DataDir from the directories of a stopped Apache ZooKeeper server.
func Import(cfg servercfg.Config, dataDir, dataLogDir string) (Imported, error) {
	cfg, err := cfg.WithDefaults()
	if err != nil {
		return Imported{}, err
	}
	image, err := migrate.Read(dataDir, dataLogDir)
	if err != nil {
		return Imported{}, fmt.Errorf("zk: import: %w", err)
	}
	t, err := migrate.BuildTree(image, tree.Config{Schemes: cfg.Schemes()})
	if err != nil {
		return Imported{}, fmt.Errorf("zk: import: %s: %w", dataDir, err)
	}
	return seed(cfg, t, 0)
}

// Imported describes the state in a new data directory.
type Imported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // the special ones included
	Sessions int
}

// Restore is zk.Restore. It creates cfg.DataDir from a snapshot or a backup, under a new ensemble id.
func Restore(cfg servercfg.Config, r io.Reader) (Imported, error) {
	cfg, err := cfg.WithDefaults()
	if err != nil {
		return Imported{}, err
	}
	t, taken, err := readSnapshotOrBackup(r, tree.Config{Schemes: cfg.Schemes()})
	if err != nil {
		return Imported{}, fmt.Errorf("zk: restore: %w", err)
	}
	t.ForgetConfig()
	return seed(cfg, t, epochAtRestore(t, time.Since(taken)))
}

// readSnapshotOrBackup returns the tree, and when it was saved. A snapshot has no date, so its last write stands in.
func readSnapshotOrBackup(r io.Reader, cfg tree.Config) (_ *tree.Tree, taken time.Time, _ error) {
	in := bufio.NewReader(r)
	if magic, _ := in.Peek(len(backupfile.Magic)); string(magic) == backupfile.Magic {
		return migrate.ReadBackup(in, cfg)
	}
	t, err := readTree(in, cfg)
	if err != nil {
		return nil, taken, err
	}

	snap := t.Snapshot()
	defer snap.Close()
	var lastWrite int64
	for z := range snap.Znodes() {
		lastWrite = max(lastWrite, z.Mtime)
	}
	if lastWrite == 0 { // no client has written
		return t, time.Now(), nil
	}
	return t, time.UnixMilli(lastWrite), nil
}

// epochAtRestore returns the epoch that a server counts as used when it is restored from a tree of some age. Clients
// hold zxids as fencing tokens, also those of the original ensemble and of earlier restores of the same tree. Each
// used one epoch for an election, and up to 4,351 for a start without all voters. So the epoch grows with the age:
// quickly at first, and then slowly enough to keep zxids below 2^53 for ten months (DESIGN.md).
//
// The epoch is no part of the tree, so servers that are restored at different times still form one ensemble.
func epochAtRestore(t *tree.Tree, age time.Duration) uint32 {
	const (
		quickAge   = 3 * 24 * time.Hour
		slowPeriod = 15 * time.Second
		skippedMax = 1 << 29 // leaves epochs for elections, whatever the clock says
	)
	age = max(age, 0)
	skipped := min(age, quickAge)/time.Second + age/slowPeriod
	epoch := zab.Zxid(t.Applied()).Epoch()
	return max(epoch, min(epoch+uint32(min(skipped, skippedMax)), 2*skippedMax))
}

// Recover is zk.Recover. It makes the history in cfg.DataDir the start of a new ensemble, which servers without data
// then copy.
func Recover(cfg servercfg.Config) (Imported, error) {
	cfg, err := cfg.WithDefaults()
	if err != nil {
		return Imported{}, err
	}
	cfg.Logger = cfg.Logger.With("server", cfg.ID)
	restoreOwner := owner.Keep(cfg.FS, cfg.DataDir, cfg.DataLogDir) // files that root creates go to the directory's owner
	t := tree.New(cfg.TreeConfig())
	store, rec, err := txnlog.Open(StoreConfig(&cfg, func(loaded *tree.Tree) { t = loaded }))
	if err != nil {
		return Imported{}, ExplainDamage(&cfg, err)
	}
	// A server under repair has set its damaged history aside. It has one to recover only if an operator has salvaged
	// the readable part with RepairDataDir.
	if rec.Repairing && !store.Salvaged() {
		damage := &txnlog.Damage{Path: cfg.DataDir, Err: errors.New("it has set damaged files aside")}
		return Imported{}, ExplainDamage(&cfg, errors.Join(damage, store.Close()))
	}

	got, err := beginEnsemble(t, store, &rec)
	if err = errors.Join(err, store.Close(), restoreOwner()); err != nil {
		return Imported{}, fmt.Errorf("zk: recovery from %s: %w", cfg.DataDir, err)
	}
	return got, nil
}

// beginEnsemble applies the log to t, and stores the result as a snapshot with a new ensemble id and no voters.
//
// The voter mark records that a server has been synchronized with a leader, and so may vote. A directory without the
// mark is accepted only if an operator has salvaged it with RepairDataDir, and then gets the mark.
func beginEnsemble(t *tree.Tree, store *txnlog.Store, rec *zab.Recovered) (Imported, error) {
	if !rec.HasVoterMark && !store.Salvaged() {
		return Imported{}, errNeverSynced
	}
	if t.Applied() == 0 && len(rec.Entries) == 0 {
		return Imported{}, errNoData
	}

	var txn tree.Txn
	var res tree.Result
	for _, e := range rec.Entries {
		if _, err := decodeEntry(e.Data, &txn); err != nil {
			return Imported{}, fmt.Errorf("entry %v: %w", e.Zxid, err)
		}
		t.Apply(int64(e.Zxid), &txn, &res)
	}
	if len(rec.Entries) > 0 {
		t.Publish(t.Applied())
	}
	t.ForgetConfig()
	t.GiveProperty(identity.EnsembleProperty, identity.RandomBytes(len(identity.EnsembleID{})))
	snap := snapshot.Take(t, nil, nil)
	z := snap.Zxid()
	if err := store.InstallSnapshot(z, z, snap.Stream); err != nil {
		return Imported{}, err
	}
	if err := store.SetVoters(nil); err != nil {
		return Imported{}, err
	}
	if rec.HasVoterMark {
		return imported(t), nil
	}
	return imported(t), store.SetEpochs(zab.Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch, VoterMark: true})
}

// seed makes cfg.DataDir a data directory with the state of t, whose first leader chooses an epoch above accepted.
func seed(cfg servercfg.Config, t *tree.Tree, accepted uint32) (Imported, error) {
	setEnsembleID(t)
	if err := writeSeed(&cfg, t, accepted); err != nil {
		return Imported{}, err
	}
	warnOfOptions(&cfg, t)
	return imported(t), nil
}

// setEnsembleID gives an imported or restored tree an ensemble id. The id is a hash of the tree, so servers that start
// from the same data get the same id.
func setEnsembleID(t *tree.Tree) {
	id := identity.HashTree(t)
	t.GiveProperty(identity.EnsembleProperty, id[:])
}

func writeSeed(cfg *servercfg.Config, t *tree.Tree, accepted uint32) error {
	snap := snapshot.Take(t, nil, nil)
	restoreOwner := owner.Keep(cfg.FS, cfg.DataDir, cfg.DataLogDir)
	store := txnlog.Config{FS: cfg.FS, Dir: cfg.DataDir, LogDir: cfg.DataLogDir, ID: zab.ServerID(cfg.ID), Logger: cfg.Logger}
	err := txnlog.Seed(store, snap.Zxid(), accepted, snap.Stream)
	if err = errors.Join(err, restoreOwner()); err != nil {
		return fmt.Errorf("zk: new data directory: %w", err)
	}
	return nil
}

// Restorer returns a function that gives each server of a new ensemble the znodes of a backup, which its first call
// reads. Without a backup it does nothing.
func Restorer(backup io.Reader) func(cfg *servercfg.Config) error {
	var t *tree.Tree
	var taken time.Time
	return func(cfg *servercfg.Config) (err error) {
		if backup == nil {
			return nil
		}
		if t == nil {
			if t, taken, err = migrate.ReadBackup(backup, tree.Config{}); err != nil {
				return fmt.Errorf("zk: restore: %w", err)
			}
			setEnsembleID(t)
		}
		return writeSeed(cfg, t, epochAtRestore(t, time.Since(taken)))
	}
}

// warnOfOptions logs the settings that the znodes need and cfg lacks. Apache's servers get these as JVM options, so
// a copied zoo.cfg does not have them.
func warnOfOptions(cfg *servercfg.Config, t *tree.Tree) {
	const setDataBytes = 24 // the size of a setData request without its path and data
	snap := t.Snapshot()
	defer snap.Close()
	withTTL := ""
	largest := ""
	size := 0
	for z := range snap.Znodes() {
		if z.TTL != 0 && withTTL == "" {
			withTTL = z.Path
		}
		if n := len(z.Data) + len(z.Path) + setDataBytes; n > size {
			largest, size = z.Path, n
		}
	}
	if withTTL != "" && !cfg.ExtendedTypes {
		cfg.Logger.Warn("there are znodes with a time to live, but clients cannot create new ones: set ExtendedTypes (extendedTypesEnabled=true)", "znode", withTTL)
	}
	if size > cfg.FrameBytesMax {
		cfg.Logger.Warn(fmt.Sprintf("there is a znode with more data than clients may send: set FrameBytesMax (jute.maxbuffer=%d)", 1<<bits.Len(uint(size))), "znode", largest, "max", cfg.FrameBytesMax)
	}
}

func imported(t *tree.Tree) Imported {
	stats := t.Stats()
	return Imported{Zxid: t.Applied(), Znodes: int(stats.Znodes), Sessions: int(stats.Sessions)}
}
