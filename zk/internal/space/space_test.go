package space

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

func TestLedgerFollowsTheMajority(t *testing.T) {
	const ample = 1 << 30
	for name, c := range map[string]struct {
		own     int64
		reports []int64
		admits  bool
	}{
		"only the leader is full": {0, []int64{ample, ample}, true},
		"one follower is full":    {ample, []int64{0, ample}, true},
		"both followers are full": {ample, []int64{0, 0}, false},
		"two are full":            {0, []int64{0, ample}, false},
		"nobody reports":          {0, nil, false},
		"nobody reports, room":    {ample, nil, true},
	} {
		var l Ledger
		for i, budget := range c.reports {
			l.Report(int64(2+i), budget)
		}
		require.Equal(t, c.admits, l.Admits(100, 0, c.own, 3, []int64{2, 3}), name)
		require.Equal(t, c.admits, l.FitsVerifiedBudget(100), name)
	}
}

func TestLedgerCountsNoVoterThatIsAway(t *testing.T) {
	var l Ledger
	l.Report(2, 0)
	require.False(t, l.Admits(100, 0, Unlimited, 3, []int64{2}), "the only quorum has a full disk")
	require.True(t, l.Admits(100, 0, Unlimited, 3, nil), "a write waits for a quorum")
}

func TestLedgerChargesWhatFollowsAReport(t *testing.T) {
	var l Ledger
	others := []int64{2}
	l.Report(2, 2*Cost(100))
	for range 2 {
		require.True(t, l.Admits(100, 0, Unlimited, 2, others))
		l.Proposed(100)
	}
	require.False(t, l.FitsVerifiedBudget(100))
	require.False(t, l.Admits(100, 0, Unlimited, 2, others))
	l.Applied(100)
	require.False(t, l.Admits(100, 0, Unlimited, 2, others))
	require.True(t, l.Admits(100, Cost(100), Cost(100), 2, others), "with an overdraft")
	l.Forget(2)
	require.True(t, l.Admits(100, 0, Unlimited, 2, others))
}

func TestNeedOf(t *testing.T) {
	create := func(path string, size int) jute.Op {
		return jute.Op{Type: jute.OpCreate, Path: path, Data: make([]byte, size)}
	}
	remove := jute.Op{Type: jute.OpDelete, Path: "/there"}
	for _, c := range []struct {
		want Need
		ops  []jute.Op
	}{
		{Freeing, []jute.Op{{Type: jute.OpCheck, Path: "/there"}, remove}},
		{Futile, []jute.Op{{Type: jute.OpCheck, Path: "/there"}}},
		{Futile, []jute.Op{{Type: jute.OpDelete, Path: "/absent"}}},
		{Futile, []jute.Op{create("/there", 0)}},
		{Ordinary, []jute.Op{remove, create("/there", 1)}},
		{Ordinary, []jute.Op{{Type: jute.OpSetData, Path: "/there"}}},
		{Essential, []jute.Op{remove, create("/chroot/brokers/ids/1", 300)}},
		{Ordinary, []jute.Op{create("/brokers/ids/1", 1<<20)}},
		{Essential, []jute.Op{remove, create("/brokers/tombstones/x", 100_000)}},
		{Ordinary, []jute.Op{create("/config/topics/t", 9), create("/brokers/topics/t", 9)}},
		{Essential, []jute.Op{create("/brokers/topics/__consumer_offsets", 9)}},
		{Essential, []jute.Op{{Type: jute.OpSetData, Path: "/brokers/topics/t/partitions/0/state"}}},
	} {
		txn := &tree.Txn{Kind: tree.KindMulti, Ops: c.ops}
		require.Equal(t, c.want, NeedOf(txn, func(path string) bool { return path == "/there" }), c.ops[len(c.ops)-1].Path)
	}
}

func TestKeeperHasAReserveInEachDirectory(t *testing.T) {
	disk := vfs.NewMem()
	disk.SetCapacity(40 << 20)
	require.NoError(t, vfs.MakeDir(disk, "data/logs"))
	k := Open(disk, "data", "data/logs", func() int64 { return 1 << 20 })
	defer k.Close()
	k.Begin()
	disk.Fill()
	require.True(t, k.Refill())
	require.EqualValues(t, 2<<20, k.Budget())

	require.NoError(t, vfs.WriteFile(k.FS(), "data/logs/entries", make([]byte, 3<<20)))
	require.True(t, k.ReserveShort())
	require.Negative(t, k.Budget())
	require.Error(t, vfs.WriteFile(k.FS(), "data/logs/more", make([]byte, 2<<20)), "the log does not get the snapshots' reserve")
	require.NoError(t, vfs.WriteFile(k.FS(), "data/snapshot", make([]byte, 4<<20)))

	disk.SetCapacity(40 << 20)
	require.False(t, k.Refill())
	require.Greater(t, k.Budget(), int64(2<<20))
}

// A user's quota is used up, so the volume refuses space although it reports plenty.
func TestBudgetIgnoresFreeSpaceThatIsRefused(t *testing.T) {
	mem, overQuota, snapshot := vfs.NewMem(), false, int64(0)
	mem.SetCapacity(1 << 30)
	require.NoError(t, vfs.MakeDir(mem, "data"))
	k := Open(vfs.Inject(mem, func(op vfs.Op) error {
		if overQuota && op.Kind == vfs.OpTruncate {
			return syscall.ENOSPC
		}
		return nil
	}), "data", "", func() int64 { return snapshot })
	defer k.Close()
	k.Begin()

	overQuota, snapshot = true, baseMax
	require.True(t, k.Refill())
	require.Negative(t, k.Budget())
	require.True(t, k.Exhausted())

	overQuota = false
	require.False(t, k.Refill())
	require.Greater(t, k.Budget(), int64(baseMax))
}
