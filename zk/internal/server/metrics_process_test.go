package server

import (
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Whatever is told has been measured: no name stands for a zero that nobody counted.
func TestMetricsAreMeasured(t *testing.T) {
	values := slices.Sorted(slices.Values(slices.Concat(gaugeNames, counterNames, ownCounterNames)))
	require.Equal(t, values, slices.Sorted(maps.Keys(metricValues.Get())))
	summaries := slices.Sorted(slices.Values(slices.Concat(summaryNames, percentileNames)))
	require.Equal(t, summaries, slices.Sorted(maps.Keys(metricSummaries.Get())))
}

func TestSystemStats(t *testing.T) {
	const stat = "1982 (my (odd) name) R 1048 1048 5057 0 -1 4194304 97 0 0 0 150 75 0 0 20 0 1 0 440045 3133440 378 18446744073709551615 1 1 0"
	values := func(all []processMetric) map[string]float64 {
		m := make(map[string]float64)
		for _, p := range all {
			m[p.name] = p.value
		}
		return m
	}
	want := map[string]float64{
		"process_cpu_seconds_total": 2.25, "process_virtual_memory_bytes": 3133440,
		"process_resident_memory_bytes": 378 * float64(os.Getpagesize()), "process_start_time_seconds": 1797637197 + 4400.45,
	}
	require.Equal(t, want, values(systemStats(stat, "cpu 1 2\nbtime 1797637197\nprocesses 5\n")))
	delete(want, "process_start_time_seconds")
	require.Equal(t, want, values(systemStats(stat, "")))
	require.Empty(t, systemStats("", ""))
	require.Empty(t, systemStats("1 (x) R 1", ""))

	now := values(processStats())
	require.Positive(t, now["go_goroutines"])
	require.Positive(t, now["go_memstats_heap_alloc_bytes"])
	if runtime.GOOS != "linux" {
		return
	}
	require.Positive(t, now["process_resident_memory_bytes"])
	require.Greater(t, now["process_virtual_memory_bytes"], now["process_resident_memory_bytes"])
	require.Positive(t, now["process_open_fds"])
	require.Less(t, now["process_start_time_seconds"], float64(time.Now().Unix()+2))
	require.Greater(t, now["process_start_time_seconds"], float64(time.Now().Add(-24*time.Hour).Unix()))
	text := string(appendProcess(nil))
	for name := range strings.FieldsSeq("process_cpu_seconds_total process_open_fds process_resident_memory_bytes process_start_time_seconds go_gc_duration_seconds_count") {
		require.Contains(t, text, "\n"+name+" ")
	}
}

// To measure how old entries are costs a write no allocation.
func TestObserveAllocatesNothing(t *testing.T) {
	s := &loop{Server: new(Server)}
	s.role = zab.Role{Established: true, Epoch: 1}
	var entries []zab.Entry
	for i := range 10 {
		data := make([]byte, envelopeBytes)
		data = tree.AppendTxn(data, &tree.Txn{Kind: tree.KindOp, Time: time.Now().Add(-time.Duration(i/5) * time.Hour).UnixMilli()})
		entries = append(entries, zab.Entry{Zxid: zab.Zxid(1<<32 + i), Data: data})
	}
	entries = append(entries, zab.Entry{Zxid: 1<<32 + 10}, zab.Entry{Zxid: 5, Data: entries[0].Data})
	s.observe(&s.stats.progress.applied, entries)
	d := distribution(&s.stats.progress.applied)
	require.EqualValues(t, 10, d.Count)
	require.InDelta(t, 5*time.Hour.Microseconds(), d.Sum, float64(time.Hour.Microseconds()))
	require.Zero(t, testing.AllocsPerRun(100, func() { s.observe(&s.stats.progress.applied, entries) }))
	s.role.Established = false
	s.observe(&s.stats.progress.acked, entries)
	require.Zero(t, distribution(&s.stats.progress.acked))
}
