package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// CheckDataDir verifies the files of a data directory, and calls checked with each result.
func CheckDataDir(dataDir, dataLogDir string, checked func(path, summary string, err error)) {
	checkSnapshot := func(z zab.Zxid, r io.Reader) error {
		_, err := readTreeAt(z, r, tree.Config{})
		return err
	}
	cfg := txnlog.Config{FS: vfs.OS, Dir: dataDir, LogDir: dataLogDir, Logger: slog.New(slog.DiscardHandler), Check: checkSnapshot}
	txnlog.Check(cfg, checked)
}

// ReadDataDir calls visit for each znode. If the directory is damaged, it visits the znodes that it can salvage, and
// still returns the error.
func ReadDataDir(dataDir, dataLogDir string, visit func(path string, data []byte)) error {
	t, _, err := readState(&servercfg.Config{FS: vfs.OS, DataDir: dataDir, DataLogDir: dataLogDir, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		err = fmt.Errorf("zk: reading %s: %w", dataDir, err)
		replay := newReplayer(vfs.OS, dataDir, dataLogDir)
		const exclusive = false
		scan, salvageErr := txnlog.Salvage(replay.storeConfig, exclusive, replay)
		if salvageErr != nil || scan.Close() != nil {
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

// DataDirRepair is the report of RepairDataDir; see zk.DataDirRepair.
type DataDirRepair struct {
	Damage []string
	Zxid   int64
	Lost   []string
	Advice string
	Voters int
}

// RepairDataDir reports the damage in a data directory. With apply it also keeps what can be salvaged; see
// zk.RepairDataDir.
func RepairDataDir(fsys vfs.FS, dataDir, dataLogDir string, apply bool) (out DataDirRepair, err error) {
	restoreOwner := owner.Keep(fsys, dataDir, dataLogDir) // files that root creates go to the directory's owner
	defer func() {
		if err != nil {
			err = escape.PathIn(fmt.Errorf("zk: repair of %s: %w", dataDir, err), dataDir, dataLogDir)
		}
	}()
	replay := newReplayer(fsys, dataDir, dataLogDir)
	scan, err := txnlog.Salvage(replay.storeConfig, apply, replay) // only reads; with apply it takes exclusive access, for Keep
	if err != nil {
		return out, err
	}
	defer func() { err = errors.Join(err, scan.Close()) }()

	t := replay.published()
	out = DataDirRepair{Zxid: t.Applied(), Lost: replay.report(), Voters: len(scan.Voters)}
	for _, d := range scan.Damage {
		out.Damage = append(out.Damage, d.Error())
	}
	hasPeers := len(scan.Voters) > 1
	intact := len(out.Damage) == 0
	justRepaired := scan.Salvaged // no server has used an earlier repair's result yet, so the advice is repeated
	switch {
	case intact && !justRepaired:
		return out, nil
	case hasPeers && scan.Starts: // the server can open the directory in spite of the damage
		out.Lost = nil
		out.Advice = "Start the server: it repairs this by itself. Nothing was changed."
		return out, nil
	case hasPeers:
		out.Advice = "Start the server: it copies the znodes from the others, and nothing is lost. If no majority is intact, see " + servercfg.NoLeaderPage
	default:
		out.Advice = "After the repair a standalone server starts with the data that was kept. A member of an ensemble copies the znodes from the other servers."
	}

	if !apply || intact {
		return out, nil
	}
	snap := snapshot.Take(t, nil, nil)
	defer snap.Release()
	return out, errors.Join(scan.Keep(snap.Zxid(), snap.Stream, time.Now()), restoreOwner())
}

// lostLinesMax bounds the lines that name lost transactions.
const lostLinesMax = 1000

// replayer applies what is left of a history to a tree, and lists what is lost. It also applies the entries after a
// gap: any entry can be applied to any tree, and most do not depend on the missing ones.
//
// txnlog may guess a damaged entry, by changing one byte so that its checksum fits. The guess is confirmed if a later
// entry carries the digest that this tree had after the guessed entry. The report lists the unconfirmed guesses.
type replayer struct {
	storeConfig txnlog.Config
	tree        *tree.Tree
	txn         tree.Txn
	res         tree.Result
	digests     map[zab.Zxid]uint64 // the tree's digests since the last guessed entry
	unconfirmed []string            // lines about entries that no digest has confirmed yet
	afterLoss   bool                // the tree may differ from the one that the entries were applied to
	lost        []string
	omitted     int // lines beyond lostLinesMax
}

func newReplayer(fsys vfs.FS, dataDir, dataLogDir string) *replayer {
	cfg := &servercfg.Config{FS: fsys, DataDir: dataDir, DataLogDir: dataLogDir, Logger: slog.New(slog.DiscardHandler)}
	r := &replayer{tree: tree.New(cfg.TreeConfig()), digests: make(map[zab.Zxid]uint64)}
	r.storeConfig = StoreConfig(cfg, func(loaded *tree.Tree) { r.tree = loaded })
	return r
}

// published returns the tree, with all that was applied visible to a snapshot.
func (r *replayer) published() *tree.Tree {
	t := r.tree
	if t.Applied() > t.Published() {
		t.Publish(t.Applied())
	}
	return t
}

func (r *replayer) addLine(format string, args ...any) {
	if len(r.lost) < lostLinesMax {
		r.lost = append(r.lost, strings.TrimSpace(fmt.Sprintf(format, args...)))
	} else {
		r.omitted++
	}
}

// Gap implements txnlog.Replay. before is 0 if the gap reaches the end of the log.
func (r *replayer) Gap(after, before zab.Zxid) {
	r.afterLoss = true
	if before == 0 {
		r.addLine("whatever followed zxid %#x", int64(after))
	} else {
		r.addLine("the transactions between zxid %#x and %#x", int64(after), int64(before))
	}
}

// Entry implements txnlog.Replay.
func (r *replayer) Entry(e zab.Entry, guessed bool) {
	t := r.tree
	env, err := decodeEntry(bytes.Clone(e.Data), &r.txn)
	if err != nil {
		r.afterLoss = true
		r.addLine("%s", logentry.AppendText(nil, e))
		return
	}

	// An entry's envelope has the digest that the original tree had at an earlier zxid, DigestZxid.
	digest, known := r.digests[env.DigestZxid]
	confirmsGuesses := known && digest == env.Digest && !guessed
	if confirmsGuesses {
		r.unconfirmed = nil
		clear(r.digests)
	}
	t.Apply(int64(e.Zxid), &r.txn, &r.res)
	if guessed {
		clear(r.digests) // a digest from before this guess cannot confirm it
		r.unconfirmed = append(r.unconfirmed, "kept with one byte corrected, which only its checksum confirms: "+string(logentry.AppendText(nil, e)))
	}
	if len(r.unconfirmed) > 0 {
		r.digests[e.Zxid] = t.Digest()
	}
	// The log also holds transactions that were refused. Only after a loss may a refusal be a new one.
	if r.afterLoss && r.res.Err != jute.CodeOK {
		r.addLine("intact, but refused now (%v), as it may have been at the time: %s", r.res.Err, logentry.AppendText(nil, e))
	}
}

func (r *replayer) report() []string {
	for _, line := range r.unconfirmed {
		r.addLine("%s", line)
	}
	if r.omitted > 0 {
		return append(r.lost, fmt.Sprintf("and %d more", r.omitted))
	}
	return r.lost
}
