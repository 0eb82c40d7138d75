//go:build integration

package server_test

import (
	"io"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/apache"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/migrate"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// importedLong is the directory of a server that a version without identities imported. Its
// snapshot has no property at all, and nothing says who has voted.
func importedLong(t *testing.T, id int64) (*vfs.Mem, *tree.Tree) {
	dir, err := migrate.Directory(apacheFixture)
	require.NoError(t, err)
	image, err := apache.Load(dir, dir)
	require.NoError(t, err)
	state, err := migrate.BuildTree(image, tree.Config{})
	require.NoError(t, err)
	disk := vfs.NewMem()
	require.NoError(t, txnlog.Seed(importedStore(disk, id), zab.Zxid(state.Applied()), 0, server.SnapshotOf(state)))
	require.NoError(t, disk.Remove("data/voters"))
	return disk, state
}

func importedStore(disk *vfs.Mem, id int64) txnlog.Config {
	return txnlog.Config{
		FS: disk, Dir: "data", ID: zab.ServerID(id), Logger: slog.New(slog.DiscardHandler),
		Restore: func(zab.Zxid, io.Reader) error { return nil },
	}
}

// importedBefore is that of one that took part in an ensemble since: its log has the secret and
// what clients wrote. With snapshot set the server has saved one since.
func importedBefore(t *testing.T, id int64, snapshot bool) *vfs.Mem {
	disk, state := importedLong(t, id)
	store, _, err := txnlog.Open(importedStore(disk, id))
	require.NoError(t, err)
	txns := []tree.Txn{
		{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: identity.SecretProperty, Value: make([]byte, identity.SecretBytes)},
		{Kind: tree.KindOp, Time: 1, Op: jute.Op{Type: jute.OpCreate, Path: "/kept", ACL: jute.OpenACL()}},
		{Kind: tree.KindOp, Time: 1, Op: jute.Op{Type: jute.OpCreate, Path: "/kept/0", ACL: jute.OpenACL()}},
	}
	epoch := zab.Zxid(state.Applied()).Epoch() + 1
	var res tree.Result
	for i := range txns {
		e := zab.Entry{Zxid: zab.MakeZxid(epoch, uint32(i+1))}
		e.Data = tree.AppendTxn(logentry.AppendEnvelope(nil, logentry.Envelope{Origin: 1, Seq: uint64(i), DigestZxid: zab.Zxid(state.Applied()), Digest: state.Digest()}), &txns[i])
		require.NoError(t, store.Append([]zab.Entry{e}))
		state.Apply(int64(e.Zxid), &txns[i], &res)
		require.Zero(t, res.Err)
	}
	require.NoError(t, store.SetEpochs(zab.Epochs{Accepted: epoch, Current: epoch, VoterMark: true}))
	if snapshot {
		state.Publish(state.Applied())
		require.NoError(t, store.SaveSnapshot(zab.Zxid(state.Applied()), server.SnapshotOf(state)))
	}
	require.NoError(t, store.Close())
	return disk
}

// Servers of one imported history know each other, whether they have saved a snapshot since
// or not.
func TestImportedBeforeIsOneEnsemble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		for id := range int64(3) {
			h.disks[id+1] = importedBefore(t, id+1, id == 0)
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
		require.Equal(t, 1, h.kept(3))
		h.stop(1, 2, 3)
		for id := range int64(3) {
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
	})
}

// What was imported and never served is as foreign to an ensemble as any other data: it may
// have the greater zxid. Servers that have imported the same begin with it.
func TestImportedBeforeIsForeign(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		h.start(2, true, specs(1, 2, 3)...)
		h.start(3, true, specs(1, 2, 3)...)
		h.ready(2, 3)
		h.write(3, 2)
		h.disks[1], _ = importedLong(t, 1)
		h.start(1, false, specs(1, 2, 3)...)
		h.notReady(1)
		h.ready(2, 3)
		require.Contains(t, h.logs[1].String(), "the data of two ensembles")
		h.stop(1, 2, 3)
		h.disks[2], _ = importedLong(t, 2)
		h.disks[3] = vfs.NewMem()
		for range 2 {
			for id := range int64(3) {
				h.start(id+1, false, specs(1, 2, 3)...)
			}
			h.ready(1, 2, 3)
			h.stop(1, 2, 3)
		}
	})
}

// What was imported and then written to by an ensemble is not what nobody has voted on: two
// of its servers may not go on without what they have lost.
func TestImportedBeforeHasVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		h.disks[1] = importedBefore(t, 1, false)
		for id := range int64(3) {
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.notReady(1, 2, 3)
	})
}

// One server with an observer becomes three: what the observer holds is the one's.
func TestOneWithAnObserverBecomesThree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		observer := flockSpec(4)
		observer.Observer = true
		few, all := append(specs(1), observer), append(specs(1, 2, 3), observer)
		h.start(1, true, few...)
		h.start(4, false, few...)
		h.ready(1, 4)
		h.write(10, 1)
		h.ready(4)
		h.stop(1, 4)
		for id := range int64(4) {
			h.start(id+1, false, all...)
		}
		h.ready(1, 2, 3, 4)
		require.Equal(t, 10, h.kept(3))
	})
}
