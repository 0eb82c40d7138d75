//go:build linux && !race

package testheap

import (
	"runtime"
	"syscall"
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

func TestSystemRefusesMemoryAboveTheCap(t *testing.T) {
	Capped(t, 64<<20, func(t *testing.T) {
		const writable, private = syscall.PROT_READ | syscall.PROT_WRITE, syscall.MAP_ANON | syscall.MAP_PRIVATE
		_, err := syscall.Mmap(-1, 0, 32<<20, writable, private)
		require.NoError(t, err)
		_, err = syscall.Mmap(-1, 0, 40<<20, writable, private)
		require.ErrorIs(t, err, syscall.ENOMEM)
	})
}

// The runtime's last words depend on which allocation is refused: its collector dies of a nil pointer. So the test
// checks how far the child gets.
func TestChildDiesAboveTheCap(t *testing.T) {
	if isChild(t) {
		Capped(t, 64<<20, func(t *testing.T) {
			allocate(8)
			t.Log("kept 8 MiB")
			allocate(128)
			t.Log("kept 128 MiB")
		})
		return
	}

	output, err := runChild(t)
	require.Error(t, err)
	require.Contains(t, output, "kept 8 MiB")
	require.NotContains(t, output, "kept 128 MiB")
}
