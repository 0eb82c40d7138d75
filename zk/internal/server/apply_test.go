//go:build integration

package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// To measure how old entries are costs a write no allocation.
func TestObserveAllocatesNothing(t *testing.T) {
	s := &loop{Server: &Server{env: new(env)}}
	s.role = zab.Role{Established: true, Epoch: 1}
	var entries []zab.Entry
	for i := range 10 {
		data := make([]byte, logentry.EnvelopeBytes)
		data = tree.AppendTxn(data, &tree.Txn{Kind: tree.KindOp, Time: time.Now().Add(-time.Duration(i/5) * time.Hour).UnixMilli()})
		entries = append(entries, zab.Entry{Zxid: 1<<32 + zab.Zxid(i), Data: data})
	}
	entries = append(entries, zab.Entry{Zxid: 1<<32 + 10}, zab.Entry{Zxid: 5, Data: entries[0].Data})
	s.observeAge(&s.stats.EntryAge.Applied, entries)
	d := stats.Merge(&s.stats.EntryAge.Applied)
	require.EqualValues(t, 10, d.Count)
	require.InDelta(t, 5*time.Hour.Microseconds(), d.Sum, float64(time.Hour.Microseconds()))
	require.Zero(t, testing.AllocsPerRun(100, func() { s.observeAge(&s.stats.EntryAge.Applied, entries) }))
	s.role.Established = false
	s.observeAge(&s.stats.EntryAge.Acked, entries)
	require.Zero(t, stats.Merge(&s.stats.EntryAge.Acked))
}
