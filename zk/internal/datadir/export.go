package datadir

import (
	"errors"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/migrate"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Exported says what Export has written.
type Exported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // the special ones included
	Sessions int

	// Options are the JVM options that Apache ZooKeeper needs for these znodes; see zk.Exported.
	Options []string
}

// Export is zk.Export. It writes the state of a stopped server to dir, as a dataDir of Apache ZooKeeper.
func Export(cfg servercfg.Config, dir string) (Exported, error) {
	cfg, err := cfg.WithDefaults()
	if err != nil {
		return Exported{}, err
	}
	if err := migrate.CheckEmpty(dir); err != nil {
		return Exported{}, err
	}
	t, err := exportState(&cfg, dir)
	if errors.Is(err, vfs.ErrLocked) {
		err = fmt.Errorf("%w: stop the server, or export a snapshot of it", err)
	}
	if err != nil {
		return Exported{}, fmt.Errorf("zk: export of %s: %w", cfg.DataDir, err)
	}
	return exported(t), nil
}

func exportState(cfg *servercfg.Config, dir string) (*tree.Tree, error) {
	t, epochs, err := readState(cfg)
	if err != nil {
		return nil, err
	}
	return t, migrate.Write(dir, t, epochs)
}

// ExportSnapshot is like Export for the output of Server.WriteSnapshot, so the server need not stop.
func ExportSnapshot(r io.Reader, dir string) (Exported, error) {
	if err := migrate.CheckEmpty(dir); err != nil {
		return Exported{}, err
	}
	t, err := readTree(r, tree.Config{})
	if err != nil {
		return Exported{}, fmt.Errorf("zk: export of a snapshot: %w", err)
	}
	if err := migrate.Write(dir, t, zab.Epochs{}); err != nil {
		return Exported{}, fmt.Errorf("zk: export of a snapshot: %w", err)
	}
	return exported(t), nil
}

// readState returns the tree after the whole log of the data directory, and the stored epochs.
func readState(cfg *servercfg.Config) (t *tree.Tree, epochs zab.Epochs, err error) {
	schemes := tree.Config{Schemes: cfg.Schemes()}
	t = tree.New(schemes)
	restore := func(z zab.Zxid, r io.Reader) error {
		read, err := readTreeAt(z, r, schemes)
		if err != nil {
			return err
		}
		t = read
		return nil
	}

	var txn tree.Txn
	var res tree.Result
	apply := func(e zab.Entry) error {
		if _, err := decodeEntry(e.Data, &txn); err != nil {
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
		return nil, epochs, err
	case !rec.HasVoterMark: // the server is new or was wiped, and has not synchronized with a leader since
		return nil, epochs, errNeverSynced
	case t.Applied() == 0:
		return nil, epochs, errNoData
	}
	t.Publish(t.Applied()) // readers see only what is published
	return t, zab.Epochs{Accepted: rec.AcceptedEpoch, Current: rec.CurrentEpoch}, nil
}

func exported(t *tree.Tree) Exported {
	stats := t.Stats()
	return Exported{Zxid: t.Applied(), Znodes: int(stats.Znodes), Sessions: int(stats.Sessions), Options: migrate.Options(t)}
}
