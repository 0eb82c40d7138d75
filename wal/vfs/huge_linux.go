package vfs

import (
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"unsafe"
)

const (
	// hugeRegionBytes is the step by which Go's heap grows.
	hugeRegionBytes = 4 << 20
	// hugeFromBytes is how far chunks must have driven the heap up before huge pages are asked for: they cost a small one memory.
	hugeFromBytes = 32 << 20
)

// huge is how the heap has grown by the chunks of all Mems.
var huge struct {
	top     atomic.Uintptr // the highest region that has held one
	regions atomic.Int64   // how often top has risen
}

// adviseHuge asks for transparent huge pages where the heap grows by a chunk that has not been written to yet. With small pages the
// faults take three times as long as the copy. It is advice, and changes nothing where the system's setting is "always" or "never".
func adviseHuge(chunk []byte) {
	region := (uintptr(unsafe.Pointer(unsafe.SliceData(chunk))) + uintptr(cap(chunk)) - 1) &^ (hugeRegionBytes - 1)
	if top := huge.top.Load(); region <= top || !huge.top.CompareAndSwap(top, region) {
		return
	}
	if huge.regions.Add(1) > hugeFromBytes/hugeRegionBytes && !strings.Contains(os.Getenv("GODEBUG"), "disablethp=1") {
		_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, region, hugeRegionBytes, syscall.MADV_HUGEPAGE)
	}
}
