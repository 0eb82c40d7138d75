package report

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
)

// processMetric is one of the standard process metrics of Prometheus' client libraries.
type processMetric struct {
	name, kind string
	value      float64
}

// clockTicks is the number of ticks in a second for the times in /proc, on every architecture.
const clockTicks = 100

// processStats returns this process's metrics: the operating system's where there is a /proc, and the Go runtime's
// everywhere.
func processStats() []processMetric {
	stat, _ := os.ReadFile("/proc/self/stat") // empty elsewhere
	system, _ := os.ReadFile("/proc/stat")
	all := systemStats(string(stat), string(system))
	if open, most := OpenFiles(); open >= 0 {
		all = append(all, processMetric{"process_open_fds", "gauge", float64(open)})
		if most >= 0 { // not unlimited
			all = append(all, processMetric{"process_max_fds", "gauge", float64(most)})
		}
	}
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/total:bytes"}}
	metrics.Read(heap)
	return append(
		all,
		processMetric{"go_goroutines", "gauge", float64(runtime.NumGoroutine())},
		processMetric{"go_memstats_heap_alloc_bytes", "gauge", float64(heap[0].Value.Uint64())},
		processMetric{"go_memstats_sys_bytes", "gauge", float64(heap[1].Value.Uint64())},
	)
}

// systemStats takes the contents of /proc/self/stat and /proc/stat, and returns the process's metrics; see proc(5).
func systemStats(stat, system string) (all []processMetric) {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]) // after the name, which may contain anything
	if len(fields) < 22 {
		return nil
	}
	field := func(n int) float64 { // n is the field's number in proc(5)
		v, _ := strconv.ParseFloat(fields[n-3], 64)
		return v
	}
	all = []processMetric{
		{"process_cpu_seconds_total", "counter", (field(14) + field(15)) / clockTicks},
		{"process_virtual_memory_bytes", "gauge", field(23)},
		{"process_resident_memory_bytes", "gauge", field(24) * float64(os.Getpagesize())},
	}
	_, booted, _ := strings.Cut(system, "\nbtime ")
	booted, _, _ = strings.Cut(booted, "\n")
	if at, err := strconv.ParseFloat(booted, 64); err == nil {
		all = append(all, processMetric{"process_start_time_seconds", "gauge", at + field(22)/clockTicks})
	}
	return all
}

func appendProcess(b []byte) []byte {
	for _, m := range processStats() {
		b = appendSingle(b, m.name, m.kind, m.value)
	}
	var gc debug.GCStats
	debug.ReadGCStats(&gc)
	const name = "go_gc_duration_seconds"
	b = promtext.AppendFamily(b, name, "summary", name)
	b = promtext.AppendSample(b, name+"_count", promtext.NoLabels, strconv.FormatInt(gc.NumGC, 10))
	return promtext.AppendSample(b, name+"_sum", promtext.NoLabels, javaDouble(gc.PauseTotal.Seconds()))
}

// OpenFiles returns the process's number of open files and its limit, read from /proc. Each is -1 if unknown.
func OpenFiles() (open, most int64) {
	open, most = -1, -1
	if names, err := os.ReadDir("/proc/self/fd"); err == nil {
		open = int64(len(names))
	}
	limits, err := os.ReadFile("/proc/self/limits")
	if err != nil {
		return open, most
	}
	for line := range strings.Lines(string(limits)) {
		if rest, ok := strings.CutPrefix(line, "Max open files"); ok {
			if fields := strings.Fields(rest); len(fields) > 0 {
				if n, err := strconv.ParseInt(fields[0], 10, 64); err == nil {
					most = n
				}
			}
		}
	}
	return open, most
}
