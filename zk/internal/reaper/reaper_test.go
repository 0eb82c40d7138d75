package reaper

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// newReaper returns the Reaper of a new leader, whose tree has three znodes that expire at 11,000 ms. It may delete one
// in each tick. The leader's clock stands at date.
func newReaper(t *testing.T, date int64, proposed *[]jute.OpCode) *Reaper {
	znodes := tree.New(tree.Config{})
	for _, path := range []string{"/a", "/b", "/c"} {
		createExpiring(t, znodes, path)
	}

	r := New(Host{
		Config:  &servercfg.Config{ContainerCheckInterval: time.Minute, ContainersPerMinute: 12_000},
		Tree:    func() *tree.Tree { return znodes },
		Date:    func() int64 { return date },
		Log:     slog.New(slog.DiscardHandler),
		Propose: func(txn *tree.Txn) { *proposed = append(*proposed, txn.Op.Type) },
	})
	r.Tick(0, true)
	return r
}

func TestDeletionsWaitForTheGraceAndTheRate(t *testing.T) {
	var proposed []jute.OpCode
	r := newReaper(t, 20_000, &proposed)
	r.Tick(reapGrace-1, true)
	require.Empty(t, proposed)

	r.Tick(reapGrace, true)
	require.Len(t, proposed, 2, "one token was saved")
	require.Zero(t, r.IdleFor(reapGrace))

	r.Tick(reapGrace, false)
	require.Len(t, proposed, 2, "only a leader deletes")
	require.Positive(t, r.IdleFor(reapGrace))
}

func TestZnodesExpireAlthoughTheClockWasSetBack(t *testing.T) {
	var proposed []jute.OpCode
	r := newReaper(t, 5000, &proposed)
	r.Tick(reapGrace, true)
	require.Empty(t, proposed)
	r.Tick(reapGrace+time.Minute, true)
	require.Equal(t, []jute.OpCode{jute.OpDelete, jute.OpDelete}, proposed)
}

func apply(t *testing.T, znodes *tree.Tree, op jute.Op) {
	op.ACL = jute.OpenACL()
	txn := tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal | tree.FeatureExtendedTypes, Time: 10_000, Op: op}
	var result tree.Result
	znodes.Apply(znodes.Applied()+1, &txn, &result)
	require.Equal(t, jute.CodeOK, result.Err)
	znodes.Publish(znodes.Applied())
}

func createExpiring(t *testing.T, znodes *tree.Tree, path string) {
	apply(t, znodes, jute.Op{Type: jute.OpCreateTTL, Path: path, Flags: jute.FlagTTL, TTL: 1000})
}

func TestLargeScanRunsBesideWrites(t *testing.T) {
	for _, keptLeading := range []bool{true, false} {
		var proposed []jute.OpCode
		r := newReaper(t, 20_000, &proposed)
		znodes := r.host.Tree()
		for i := range inlineScanMax {
			createExpiring(t, znodes, fmt.Sprint("/n", i))
		}
		var scan func()
		r.host.Go = func(f func()) { scan = f }
		r.Tick(reapGrace, true)
		require.Empty(t, proposed)
		require.Zero(t, r.IdleFor(reapGrace))
		r.Tick(reapGrace, keptLeading)

		var scanning sync.WaitGroup
		scanning.Go(scan)
		for i := range inlineScanMax {
			apply(t, znodes, jute.Op{Type: jute.OpDelete, Path: fmt.Sprint("/n", i)})
			apply(t, znodes, jute.Op{Type: jute.OpCreate, Path: fmt.Sprint("/n", i)})
		}
		scanning.Wait()
		r.Tick(reapGrace, true)
		require.Equal(t, keptLeading, len(proposed) > 0)
	}
}

func TestFallingBehindIsLogged(t *testing.T) {
	for limit, warnings := range map[int]int{1: 1, 3: 0} {
		var log strings.Builder
		r := newReaper(t, 20_000, new([]jute.OpCode))
		r.host.Log = slog.New(slog.NewTextHandler(&log, nil))
		r.host.Config.ContainersPerMinute = limit
		r.Tick(reapGrace, true)
		r.Tick(reapGrace+time.Second, true)
		require.Equal(t, warnings, strings.Count(log.String(), "falling behind"))
	}
}

func TestContainerThatIsGivenDataStays(t *testing.T) {
	r := newReaper(t, 5000, new([]jute.OpCode))
	r.host.Config.ContainersPerMinute = 600_000
	var proposed []*tree.Txn
	r.host.Propose = func(txn *tree.Txn) { proposed = append(proposed, txn) }
	znodes := r.host.Tree()
	set := func(path, data string) {
		apply(t, znodes, jute.Op{Type: jute.OpSetData, Path: path, Data: []byte(data), Version: -1})
	}
	created := map[string]string{"/empty": "", "/createdWithData": "1", "/set": "", "/cleared": "", "/setInFlight": ""}
	for path, data := range created {
		apply(t, znodes, jute.Op{Type: jute.OpCreateContainer, Path: path, Flags: jute.FlagContainer, Data: []byte(data)})
		apply(t, znodes, jute.Op{Type: jute.OpCreate, Path: path + "/child"})
		apply(t, znodes, jute.Op{Type: jute.OpDelete, Path: path + "/child"})
	}
	set("/set", "2")
	set("/cleared", "2")
	set("/cleared", "")

	r.Tick(reapGrace, true)
	set("/setInFlight", "2")
	for _, txn := range proposed {
		znodes.Apply(znodes.Applied()+1, txn, new(tree.Result))
	}
	znodes.Publish(znodes.Applied())

	for path := range created {
		n, _ := znodes.Lookup(path)
		require.Equal(t, path == "/set" || path == "/setInFlight", n.Exists(), path)
	}
}

func TestZnodeWrittenDuringAScanLivesItsWholeTime(t *testing.T) {
	z := tree.New(tree.Config{})
	beforeWrite := z.Published()
	create := jute.Op{Type: jute.OpCreateTTL, Path: "/lease", ACL: jute.OpenACL(), Flags: jute.FlagTTL, TTL: 60_000}
	z.Apply(z.Applied()+1, &tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal | tree.FeatureExtendedTypes, Time: 800, Op: create}, new(tree.Result))
	z.Publish(z.Applied())

	var s scanner
	deletesAt := func(zxid int64, now time.Duration) bool {
		found := s.scan(z, zxid, now, now.Milliseconds(), 0)
		return len(found.overdue) > 0 || slices.Contains(found.due, "/lease")
	}
	require.False(t, deletesAt(beforeWrite, 0))
	require.False(t, deletesAt(z.Published(), 60100*time.Millisecond))
	require.True(t, deletesAt(z.Published(), 61*time.Second))
}
