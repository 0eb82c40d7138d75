package partition

import (
	"math/rand/v2"
	"os"
	"path/filepath"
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

// The append that writes zeros ahead waits for their sync, so they come in short steps.
func TestZerosAheadAreFew(t *testing.T) {
	dir := t.TempDir()
	b := newBench(t, vfs.OS, func(c *Config) { c.Dir, c.Settings = dir, Settings{SegmentBytes: 64 << 20} }).lead(1)
	var most int64
	for range 20 {
		b.add(1, plain(1, 60<<10, 1000))
		require.NoError(t, b.Flush())
		segment := b.store.log.Load().Segments()[0]
		file, err := os.Stat(filepath.Join(dir, logDir, segment.File))
		require.NoError(t, err)
		most = max(most, file.Size()-segment.Bytes)
	}
	require.EqualValues(t, 256<<10, most)
}
