//go:build unix

package descriptors

import (
	"math"
	"syscall"
)

// Limit is how many descriptors the system allows the process now.
func Limit() int {
	var r syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return math.MaxInt
	}
	return int(min(uint64(r.Cur), math.MaxInt32))
}
