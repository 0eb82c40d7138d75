//go:build linux && !race

package testheap

import (
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"syscall"
)

const canCap = true

// capGrowth lets the writable memory of this process grow by bytesMax from now on.
func capGrowth(bytesMax int) error {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return err
	}

	var usedKiB uint64
	_, rest, _ := strings.Cut(string(status), "VmData:")
	if _, err := fmt.Sscan(rest, &usedKiB); err != nil {
		return fmt.Errorf("VmData in /proc/self/status: %w", err)
	}

	// The garbage collector does not know RLIMIT_DATA, so it must run often, or garbage alone would reach the limit.
	// debug.SetMemoryLimit is no alternative: near that limit the collector would run without a break.
	debug.SetGCPercent(20)
	limit := usedKiB<<10 + uint64(bytesMax)
	return syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: limit, Max: limit})
}
