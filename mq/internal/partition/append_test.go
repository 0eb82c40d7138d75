package partition

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// TestAppendAsFollowerNow cuts the power as soon as the call has returned.
func TestAppendAsFollowerNow(t *testing.T) {
	for seed := range uint64(10) {
		mem := vfs.NewMem()
		b := newBench(t, mem, nil).follow(3)
		_, err := b.AppendAsFollowerNow(3, placed(0, 3, 2)) // a new segment is left to the flusher
		require.NoError(t, err)
		require.NoError(t, b.Flush())
		end, err := b.AppendAsFollowerNow(3, placed(2, 3, 2))
		require.NoError(t, err)
		require.Equal(t, end, b.SyncedEnd())
		b.crash(mem.CrashClone(rand.New(rand.NewPCG(seed, 0))))
		require.EqualValues(t, 4, b.LEO())
	}
}
