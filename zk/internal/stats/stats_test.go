package stats

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

func TestSummary(t *testing.T) {
	for v := range uint64(1 << 16) {
		i := bucketOf(v)
		least := bucketLeast(i)
		require.LessOrEqual(t, least, int64(v))
		require.Greater(t, bucketLeast(i+1), int64(v))
		require.GreaterOrEqual(t, least*9/8+1, int64(v))
	}
	require.Less(t, bucketOf(1<<63-1), summaryBuckets)
	require.Equal(t, Distribution{}, Merge(new(Summary)))
	var a, b Summary
	for v := range int64(500) {
		a.Observe(v + 1)
		b.ObserveN(v+501, 1)
	}
	d := Merge(&a, &b)
	require.Equal(t, int64(1000), d.Count)
	require.Equal(t, int64(500500), d.Sum)
	require.EqualValues(t, 1, d.Min)
	require.EqualValues(t, 1000, d.Max)
	require.InDelta(t, 500, d.P50, 500/8)
	require.InDelta(t, 950, d.P95, 950/8)
	require.InDelta(t, 999, d.P999, 999/8)
	require.InDelta(t, 500.5, d.Avg(), 0.001)
	a.reset()
	require.Zero(t, Merge(&a).Count)
	require.Zero(t, testing.AllocsPerRun(100, func() { a.Observe(7) }))
}

// Clients choose the namespaces, but not how many are kept and told.
func TestQuotaStatsHaveALimit(t *testing.T) {
	s, empty := new(Counters), tree.New(tree.Config{})
	for i := range 2 * quotaNamespacesMax {
		s.CountQuotaRefusal(fmt.Sprintf("/%05d/below", i))
	}
	s.CountQuotaRefusal("/00007")
	all := s.QuotaStats(empty)
	require.Len(t, all, quotaNamespacesMax)
	require.Equal(t, QuotaStats{Namespace: "00007", Refusals: 2}, all[7])
	require.Equal(t, "00999", all[999].Namespace)
	s.overQuota.by = nil
	for i := range 20 {
		s.CountQuotaRefusal("/" + strconv.Itoa(10+i) + strings.Repeat("x", 4094))
	}
	require.Len(t, s.QuotaStats(empty), quotaNameBytesMax>>12)
}
