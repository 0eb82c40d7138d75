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
	const utime, stime, starttime, vsize, rss = 14, 15, 22, 23, 24 // the numbers of the fields
	// field 2 is the program's name in parentheses, which may contain anything
	const firstAfterName = 3

	afterName := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(afterName) <= rss-firstAfterName {
		return nil
	}
	field := func(n int) float64 {
		v, _ := strconv.ParseFloat(afterName[n-firstAfterName], 64)
		return v
	}
	all = []processMetric{
		{"process_cpu_seconds_total", "counter", (field(utime) + field(stime)) / clockTicks},
		{"process_virtual_memory_bytes", "gauge", field(vsize)},
		{"process_resident_memory_bytes", "gauge", field(rss) * float64(os.Getpagesize())},
	}
	_, booted, _ := strings.Cut(system, "\nbtime ")
	booted, _, _ = strings.Cut(booted, "\n")
	if at, err := strconv.ParseFloat(booted, 64); err == nil {
		all = append(all, processMetric{"process_start_time_seconds", "gauge", at + field(starttime)/clockTicks})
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
	names, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return -1, openFilesLimit()
	}
	return int64(len(names)), openFilesLimit()
}

// openFilesLimit returns the soft limit of open files, or -1 if it is unknown or unlimited.
func openFilesLimit() int64 {
	limits, _ := os.ReadFile("/proc/self/limits") // empty without /proc
	_, rest, _ := strings.Cut(string(limits), "Max open files")
	soft, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	n, err := strconv.ParseInt(soft, 10, 64)
	if err != nil {
		return -1
	}
	return n
}
