package reaper

import (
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
		op := jute.Op{Type: jute.OpCreateTTL, Path: path, ACL: jute.OpenACL(), Flags: jute.FlagTTL, TTL: 1000}
		txn := tree.Txn{Kind: tree.KindOp, Features: tree.FeatureInternal | tree.FeatureExtendedTypes, Time: 10_000, Op: op}
		var result tree.Result
		znodes.Apply(znodes.Applied()+1, &txn, &result)
		require.Equal(t, jute.CodeOK, result.Err)
	}
	znodes.Publish(znodes.Applied())

	r := New(Host{
		Config:  &servercfg.Config{ContainerCheckInterval: time.Minute, ContainersPerMinute: 12_000},
		Tree:    func() *tree.Tree { return znodes },
		Date:    func() int64 { return date },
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
