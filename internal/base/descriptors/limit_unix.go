//go:build unix

package descriptors

import (
	"math"
	"syscall"
)

// Limit returns the process's current limit on file descriptors.
func Limit() int {
	var r syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return math.MaxInt
	}
	return int(min(uint64(r.Cur), math.MaxInt32))
}
