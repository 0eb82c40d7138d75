package partition

import (
	"errors"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Power fails before each operation from a partition's first record to its close, with every subset of the unsynced
// changes. No state looks damaged, and none lacks a synced record.
func TestFirstRecordAndCloseCrashEverywhere(t *testing.T) {
	for _, names := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		mem := vfs.NewMemNames(names)
		var mu sync.Mutex // the flusher works too
		var synced atomic.Int64
		images := map[*vfs.Mem]int64{}
		crash := func(vfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			for image := range mem.Crashes(vfs.CrashOptions{ExhaustiveMax: 6}) {
				images[image] = synced.Load()
			}
			return nil
		}
		b := newBench(t, vfs.Inject(mem, crash), nil).lead(0)
		for range 2 {
			_, err := b.produce(0, plain(1, 10, 1000), 1000)
			require.NoError(t, err)
			require.NoError(t, b.Flush())
			synced.Add(1)
		}
		require.NoError(t, b.Close())
		require.NoError(t, crash(vfs.Op{}))

		require.Greater(t, len(images), 100)
		for image, synced := range images {
			dir := b.store.cfg.Dir
			if files, _ := image.ReadDir(dir); slices.Contains(files, metaFile) {
				Check(image, dir, synced, func(path, _ string, err error) { require.NoError(t, err, path) })
			}
			after := newBench(t, image, nil)
			require.GreaterOrEqual(t, after.LEO(), synced)
			after.sameAsReplay()
			after.Abort()
		}
	}
}

// The first content does not stand in for a later meta file, nor does it excuse an emptied segment.
func TestNewPartitionStillShowsDamage(t *testing.T) {
	for _, lost := range []string{metaFile, "log/00000001.seg"} {
		mem := vfs.NewMem()
		b := newBench(t, mem, nil).lead(0)
		_, err := b.produce(0, plain(2, 10, 1000), 1000)
		require.NoError(t, err)
		require.NoError(t, b.Flush())
		if lost == metaFile {
			later := b.store.meta
			later.logStart = 1
			require.NoError(t, b.store.writeMeta(later))
		}

		cfg := b.store.cfg
		for image := range mem.Crashes(vfs.CrashOptions{ExhaustiveMax: 6}) {
			require.NoError(t, vfs.WriteFile(image, filepath.Join(cfg.Dir, lost), nil))
			cfg.FS = image
			_, err := Open(cfg)
			require.True(t, IsDamage(err), "%s: %v", lost, err)
		}
	}
}

func TestFirstAppendStoresTheLeadersErased(t *testing.T) {
	mem := vfs.NewMem()
	b := newBench(t, mem, nil)
	b.follow(1)
	require.NoError(t, b.TruncateFullyAndStartAt(1, 0, 7, nil))
	_, err := b.AppendAsFollower(1, placed(0, 1, 2))
	require.NoError(t, err)
	require.NoError(t, b.Flush())
	b.crash(mem.Clone())
	require.EqualValues(t, 7, b.Erased())
}

// A relaxed topic's record may be lost with the power, but the next start must know that (R9).
func TestLossOfARelaxedFirstRecordShows(t *testing.T) {
	for _, names := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		mem := vfs.NewMemNames(names)
		wrapped := struct{ vfs.FS }{mem} // as in a broker
		b := newBench(t, wrapped, func(cfg *Config) { cfg.Settings.FlushMessages = 1000 })
		b.Warm(100) // all that precedes the append
		for image := range mem.Crashes(vfs.CrashOptions{ExhaustiveMax: 6}) {
			require.True(t, newBench(t, image, nil).Unclean(), "model %d", names)
		}
	}
}

// appendSynced appends one record, and syncs it.
func (b *bench) appendSynced() error {
	if _, err := b.produce(0, plain(1, 10, 1000), 1000); err != nil {
		return err
	}
	return b.Flush()
}

// A process is killed before each change of an append and a close. The next one syncs a record, and then loses power.
func TestKillThenAppendThenPowerLoss(t *testing.T) {
	for _, names := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		for _, isNew := range []bool{true, false} {
			for changes := int64(0); ; changes++ {
				mem := vfs.NewMemNames(names)
				if !isNew {
					require.False(t, runUntilKilled(t, mem, math.MaxInt64))
				}
				if !runUntilKilled(t, mem, changes) {
					break
				}

				b := newBench(t, mem, nil).lead(0)
				require.NoError(t, b.appendSynced())
				for image := range mem.Crashes(vfs.CrashOptions{ExhaustiveMax: 4}) {
					after := newBench(t, image, nil)
					require.Equal(t, b.LEO(), after.LEO(), "model %d, new %t, killed after %d changes", names, isNew, changes)
					after.Abort()
				}
			}
		}
	}
}

// runUntilKilled appends a record and closes the partition, but lets only so many changes reach the disk.
func runUntilKilled(t *testing.T, mem *vfs.Mem, changes int64) (killed bool) {
	var tried atomic.Int64
	disk := vfs.Inject(mem, func(op vfs.Op) error {
		if op.Changes() && tried.Add(1) > changes {
			return errors.New("killed")
		}
		return nil
	})
	b := newBench(t, disk, nil).lead(0)
	err := errors.Join(b.appendSynced(), b.Close())
	return err != nil || tried.Load() > changes
}

// A crash has left an empty meta file and nothing else, and the next start finds the disk full.
func TestUnfinishedMetaOnAFullDisk(t *testing.T) {
	mem := vfs.NewMem()
	require.NoError(t, vfs.MakeDir(mem, "data/t-0"))
	require.NoError(t, vfs.WriteFile(mem, "data/t-0/meta", nil))
	var hasSpace atomic.Bool
	disk := vfs.Inject(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && !hasSpace.Load() {
			return syscall.ENOSPC
		}
		return nil
	})
	b := newBench(t, disk, nil).lead(0)

	hasSpace.Store(true)
	require.NoError(t, b.appendSynced())
	b.crash(mem.Clone())
	require.EqualValues(t, 1, b.LEO())
}
