//go:build linux && !race

package testheap

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// allocate allocates 256 MiB in blocks, and keeps the last keptMiB of them reachable.
func allocate(keptMiB int) {
	const blocksInMiB = 16
	kept := make([][]byte, keptMiB*blocksInMiB)
	for i := range 256 * blocksInMiB {
		kept[i%len(kept)] = make([]byte, 1<<20/blocksInMiB)
	}
	runtime.KeepAlive(kept)
}

func TestGarbageFitsUnderTheCap(t *testing.T) {
	t.Run("a subtest (with brackets)", func(t *testing.T) {
		Capped(t, 128<<20, func(*testing.T) { allocate(16) })
	})
}

func TestChildDiesAboveTheCap(t *testing.T) {
	if isChild(t) {
		Capped(t, 64<<20, func(*testing.T) { allocate(128) })
		return
	}

	output, err := runChild(t)
	require.Error(t, err)
	require.Regexp(t, "out of memory|cannot allocate|pthread_create failed", output)
}
