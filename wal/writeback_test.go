package wal

import (
	"bytes"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// filled returns a record whose payload repeats its key.
func filled(key uint64, size int) Record { return Record{key, bytes.Repeat([]byte{byte(key)}, size)} }

// Nobody syncs this log, and the disk keeps up with its appends (R32).
func TestRollFindsLittleToSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 128 << 10
		disk := unsynced.NewDisk()
		l := openT(t, disk.FS, Config{SegmentBytes: 7 << 20})
		for key := range uint64(60) {
			require.NoError(t, l.Append(filled(key, size)))
			synctest.Wait()
		}
		require.Len(t, l.Segments(), 2)
		require.True(t, l.Kept())
		disk.RequireAtMost(t, backgroundFlushBytes+size)
		require.EqualValues(t, 2+3, l.Stats().Flushes, "one for each segment, and one for each 2 MiB of the first")
	})
}

// Appends go on during a background sync, and count towards the next one only.
func TestAppendsPassABackgroundSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		var slow atomic.Bool
		release := make(chan struct{})
		l := openT(t, vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && slow.Load() {
				<-release
			}
			return nil
		}), Config{})
		require.NoError(t, l.Append(filled(0, 1)))
		synctest.Wait()

		slow.Store(true)
		require.NoError(t, l.Append(filled(1, backgroundFlushBytes)))
		synctest.Wait()
		require.NoError(t, l.Append(filled(2, 1)))
		close(release)
		synctest.Wait()
		synced, _ := l.Synced()
		require.EqualValues(t, 1, synced)
	})
}

// sealedLog returns a log with the keys 0 to 3, in one sealed segment.
func sealedLog(t *testing.T, fsys vfs.FS, size int) *Log {
	l := openT(t, fsys, Config{})
	for key := range uint64(4) {
		require.NoError(t, l.Append(filled(key, size)))
	}
	require.NoError(t, l.Roll())
	return l
}

func TestReplacementSyncsAsItGoes(t *testing.T) {
	for name, c := range map[string]struct{ recordBytes, segmentBytes int }{
		"records longer than a step":   {3 << 19, 64 << 20},
		"segments shorter than a step": {600 << 10, 700 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			disk := unsynced.NewDisk()
			l := sealedLog(t, disk.FS, 1)
			disk.Reset()
			p, err := l.NewTailReplacement(0, KeyMax)
			require.NoError(t, err)
			p.SetSegmentBytes(int64(c.segmentBytes))
			var want []Record
			for key := range uint64(4) {
				want = append(want, filled(key, c.recordBytes))
			}
			require.NoError(t, p.Append(want...))
			require.NoError(t, p.Commit())
			disk.RequireAtMost(t, writeback.StepBytes)
			require.Equal(t, want, contents(t, l))
		})
	}
}

// A full disk does not poison the log, so a caller may go on after a sync has failed, and a second sync would succeed.
func TestReplacementRemembersAFailedSync(t *testing.T) {
	for _, size := range []int{1, 2 * writeback.StepBytes} { // the sync at the end of a segment, and one within it
		var full atomic.Bool
		l := sealedLog(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && full.Swap(false) {
				return syscall.ENOSPC
			}
			return nil
		}), 1)
		want := contents(t, l)
		p, err := l.NewTailReplacement(0, KeyMax)
		require.NoError(t, err)
		require.NoError(t, p.Append(filled(0, 1)))
		if size == 1 {
			p.Roll()
		}

		full.Store(true)
		require.ErrorIs(t, p.Append(filled(1, size)), syscall.ENOSPC)
		require.ErrorIs(t, p.Append(filled(3, 1)), syscall.ENOSPC)
		require.ErrorIs(t, p.Commit(), syscall.ENOSPC)
		require.Equal(t, want, contents(t, l))
		require.NoError(t, l.Append(filled(4, 1)))
	}
}

func TestRepairSyncsAsItGoes(t *testing.T) {
	disk := unsynced.NewDisk()
	require.NoError(t, sealedLog(t, disk.FS, 600<<10).Close())
	disk.Reset()
	require.NoError(t, Repair("d/log", RepairConfig{
		FS:    disk.FS,
		Keep:  func(key uint64) bool { return key != 1 },
		Aside: func(name string) string { return filepath.Join("d", name) },
	}))
	disk.RequireAtMost(t, writeback.StepBytes)
	require.Len(t, contents(t, openT(t, disk.FS, Config{})), 3)
}

// Each append is synced, so all else that a sync has to wait for is zeros (R32).
func TestPreallocationLeavesASyncLittleToWaitFor(t *testing.T) {
	const payloadBytes = 16 << 10
	disk := unsynced.NewDisk()
	l := openT(t, struct{ vfs.FS }{disk.FS}, Config{}) // hides that the disk is in memory, where no zeros are written
	defer l.Close()
	for range 8 << 20 / payloadBytes {
		require.NoError(t, l.Append(Record{l.Next(), make([]byte, payloadBytes)}))
		require.NoError(t, l.Sync())
	}
	require.Greater(t, l.segs[0].fileSize, l.segs[0].end, "zeros are written")
	disk.RequireAtMost(t, writeback.StepBytes)
}
