package testheap

import "runtime"

// Live returns the bytes of the reachable objects and of the goroutines' stacks.
func Live() int {
	runtime.GC()
	runtime.GC() // a sync.Pool keeps its objects for two collections
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc + stats.StackInuse)
}
