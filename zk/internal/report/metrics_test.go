package report

import (
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/stats"
)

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

func TestPrometheusSummary(t *testing.T) {
	s := stats.Stats{FsyncTime: stats.Distribution{Count: 3, Sum: 45_500, P50: 15_000}}
	require.Contains(t, string(appendPrometheus(nil, &s)),
		"# HELP fsynctime fsynctime\n# TYPE fsynctime summary\nfsynctime{quantile=\"0.5\",} 15.0\nfsynctime_count 3.0\nfsynctime_sum 45.5\n")
}
