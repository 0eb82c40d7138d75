package datadir

import (
	"bufio"
	"fmt"
	"io"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// StoreConfig returns the settings for opening a server's store. The store passes its snapshot's tree to loaded.
func StoreConfig(cfg *servercfg.Config, loaded func(*tree.Tree)) txnlog.Config {
	out := txnlog.Config{FS: cfg.FS, Dir: cfg.DataDir, LogDir: cfg.DataLogDir, ID: zab.ServerID(cfg.ID), Logger: cfg.Logger}
	out.Restore = func(z zab.Zxid, r io.Reader) error {
		t, err := loadTree(cfg, z, r)
		if err != nil {
			return err
		}
		loaded(t)
		return nil
	}
	out.Check = func(z zab.Zxid, r io.Reader) error {
		_, err := loadTree(cfg, z, r)
		return err
	}
	if cfg.ShortHistory {
		out.SegmentBytes = servercfg.ShortHistoryBytes
	}
	return out
}

// loadTree builds the tree of a snapshot that must be at z.
func loadTree(cfg *servercfg.Config, z zab.Zxid, r io.Reader) (*tree.Tree, error) {
	loader := tree.NewLoader(cfg.TreeConfig())
	if _, err := io.Copy(loader, r); err != nil {
		return nil, err
	}
	t, err := loader.Finish()
	if err != nil {
		return nil, err
	}
	if t.Applied() != int64(z) {
		return nil, fmt.Errorf("zk: snapshot is at %v", zab.Zxid(t.Applied()))
	}
	return t, nil
}

func readTree(r io.Reader, cfg tree.Config) (*tree.Tree, error) {
	loader := tree.NewLoader(cfg)
	if _, err := io.Copy(loader, bufio.NewReaderSize(r, snapshot.ChunkBytes)); err != nil {
		return nil, err
	}
	return loader.Finish()
}

// readTreeAt is readTree for a snapshot that must be at z.
func readTreeAt(z zab.Zxid, r io.Reader, cfg tree.Config) (*tree.Tree, error) {
	t, err := readTree(r, cfg)
	if err != nil {
		return nil, err
	}
	if t.Applied() != int64(z) {
		return nil, fmt.Errorf("snapshot is at %v", zab.Zxid(t.Applied()))
	}
	return t, nil
}

// decodeEntry decodes a log entry's transaction into txn, which then aliases data, and returns the entry's envelope.
func decodeEntry(data []byte, txn *tree.Txn) (logentry.Envelope, error) {
	env, body, err := logentry.CutEnvelope(data)
	if err != nil {
		return env, err
	}
	return env, tree.DecodeTxn(body, txn)
}

// State is what Inspect finds in a server's directory.
type State struct {
	Empty     bool // the directory holds no history
	LacksVote bool // the directory is empty and not marked as part of a new ensemble, so it may replace a lost disk
	SoleVoter bool // at most one server has voted on the history
}

// Inspect examines a server's directory.
func Inspect(fsys vfs.FS, dir string) (State, error) {
	empty, err := txnlog.Fresh(fsys, dir)
	if err != nil {
		return State{}, err
	}
	if empty {
		markedNew, err := txnlog.HasBootstrapMark(fsys, dir)
		return State{Empty: true, LacksVote: !markedNew, SoleVoter: true}, err
	}

	voters, known, err := txnlog.Voters(fsys, dir)
	if txnlog.IsDamage(err) {
		err = nil // the server rewrites the file of voters when it starts
	}
	return State{SoleVoter: known && len(voters) <= 1}, err
}

// IsOnlyCopy reports whether no other server can have a copy of this one's history.
func IsOnlyCopy(cfg *servercfg.Config) bool {
	voters, _, _ := txnlog.Voters(cfg.FS, cfg.DataDir) // if unknown, the configuration decides
	return !cfg.OthersVote() || slices.Equal(voters, []zab.ServerID{zab.ServerID(cfg.ID)})
}

// MajorityRemedy tells an operator how to begin when the files of a majority are damaged. servercfg.NoLeaderPage has
// the rest.
const MajorityRemedy = "If no majority is intact, the operator must decide what may be lost: with the servers stopped, vivarium repair DIR shows how far each " +
	"damaged directory reaches"

// ExplainDamage adds the remedy to the error of damage that the server cannot repair. It returns other errors as they
// are.
func ExplainDamage(cfg *servercfg.Config, err error) error {
	if !txnlog.IsDamage(err) {
		return err
	}
	dirs := escape.ShellWord(cfg.DataDir)
	if cfg.DataLogDir != "" { // without it the command would give up the whole log
		dirs += " " + escape.ShellWord(cfg.DataLogDir)
	}
	return fmt.Errorf("zk: the files of server %d are damaged, and it knows no other server that has a copy: %w. "+
		"vivarium repair %s lists the damage, and with -apply keeps the intact data", cfg.ID, err, dirs)
}
