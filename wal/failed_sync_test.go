package wal

import (
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// failNextSync returns a view of mem on which a segment's next sync fails once armed is set.
func failNextSync(mem *vfs.Mem, armed *atomic.Bool, fault error) vfs.FS {
	return vfs.Inject(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, segSuffix) && armed.Swap(false) {
			return fault
		}
		return nil
	})
}

func TestFailedSyncOnTheSimulatedDisk(t *testing.T) {
	for fault, afterRewrite := range map[error]string{vfs.ErrSyncLost: "cccc", unsynced.ErrUnwritten: "caac"} {
		mem := vfs.NewMem()
		name := segName(1)
		require.NoError(t, vfs.WriteFile(mem, name, []byte("aaaa")))
		var armed atomic.Bool
		f, err := failNextSync(mem, &armed, fault).OpenFile(name, os.O_RDWR, 0)
		require.NoError(t, err)
		write := func(text string, off int64) {
			_, err := f.WriteAt([]byte(text), off)
			require.NoError(t, err)
		}
		requireAfterSync := func(want string) {
			require.NoError(t, f.Sync())
			stored, err := vfs.ReadFile(onlySynced(mem), name, 4)
			require.NoError(t, err)
			require.Equal(t, want, string(stored))
		}

		write("bb", 1)
		armed.Store(true)
		require.ErrorIs(t, f.Sync(), fault)
		write("cccc", 0)
		requireAfterSync(afterRewrite)

		require.NoError(t, dropCache(f))
		write("dddd", 0)
		requireAfterSync("dddd")
	}
}

// R35.5: the failed pages have been written again, so they cannot be dropped before a sync.
func TestFailedSyncIsFollowedByAWrite(t *testing.T) {
	withRedo(t, func(t *testing.T, r *redoRun) {
		r.putAll(3, 40)
		r.inject(failOnFirstSegment(vfs.OpSync, unsynced.ErrUnwritten))
		require.Error(t, r.use(0, (*Log).Roll))
		r.inject(noFault)

		f, err := r.mem.OpenFile(firstSegment, os.O_RDWR, 0)
		require.NoError(t, err)
		defer f.Close()
		size, err := f.Size()
		require.NoError(t, err)
		_, err = f.WriteAt([]byte{0}, size-1)
		require.NoError(t, err)
		redoCrash{r.mem, r.acked}.requireRecovers(t, noFault)
	})
}

// R35.5: under Linux 7.3, blocks of a failed sync can be written, but not read once their pages are dropped.
func TestFailedSyncLeavesUnreadableBlocks(t *testing.T) {
	withRedo(t, func(t *testing.T, r *redoRun) {
		r.putAll(1, 40)
		syncedEnd := r.logs[0].Size()
		r.putAll(3, 40)
		require.NoError(t, r.logs[0].Append(Record{Key: r.logs[0].Next(), Payload: make([]byte, 500)})) // behind the copies
		r.inject(failOnFirstSegment(vfs.OpSync, vfs.ErrSyncLost))
		require.Error(t, r.use(0, (*Log).Roll))
		f, err := r.mem.OpenFile(firstSegment, os.O_RDWR, 0)
		require.NoError(t, err)
		defer f.Close()
		require.NoError(t, f.Truncate(4<<10)) // the file's size survives there

		var dropped, refused atomic.Bool
		r.inject(func(op vfs.Op) error {
			if op.Name != firstSegment {
				return nil
			}
			if op.Kind == vfs.OpDropCache {
				dropped.Store(true)
			}
			if op.Kind == vfs.OpRead && dropped.Load() && op.Off+int64(op.Len) > syncedEnd {
				refused.Store(true)
				return syscall.EIO
			}
			return nil
		})
		require.NoError(t, r.flusher.RestoreLog(redoLogDir(0)))
		require.True(t, refused.Load())
		require.Empty(t, r.lost)
		require.Zero(t, r.worstCrash(r.mem).missing(t))
	})
}

// R35.5
func TestRedoReplayCountsOnlyItsLastSync(t *testing.T) {
	syncs := 0
	crashWithCopies(t).requireRecovers(t, func(op vfs.Op) error {
		if op.Name != firstSegment {
			return nil
		}
		if op.Kind == vfs.OpSync {
			syncs++
		}
		if op.Kind == vfs.OpDropCache || (op.Kind == vfs.OpSync && syncs == 1) {
			return syscall.ENOSPC
		}
		return nil
	})
}

// afterFailedSync returns a disk with a closed log, whose record 1 is durable and whose record 2 is only cached.
func afterFailedSync(t *testing.T, between func(*Log) error) *vfs.Mem {
	mem := vfs.NewMem()
	var armed atomic.Bool
	l := openT(t, failNextSync(mem, &armed, unsynced.ErrUnwritten), Config{})
	require.NoError(t, l.Append(recs(0, 100, 1)...))
	require.NoError(t, between(l))
	armed.Store(true)
	require.NoError(t, l.Append(recs(0, 100, 2)...))
	require.ErrorIs(t, l.Close(), ErrPoisoned)
	return mem
}

// A new segment's first sync has failed, so no manifest lists its file, and the next Open keeps that for recycling.
func TestFailedSyncOfAFileThatIsRecycled(t *testing.T) {
	mem := afterFailedSync(t, (*Log).Roll)
	l := openT(t, mem, Config{})
	require.NoError(t, l.Roll())
	require.NoError(t, l.Append(recs(1, 100, 3)...))
	require.NoError(t, l.Sync())
	require.Equal(t, []uint64{1, 3}, keysOf(contents(t, openT(t, onlySynced(mem), Config{}))))
}

func TestFailedSyncBeforeARepair(t *testing.T) {
	mem := afterFailedSync(t, (*Log).Sync)
	require.NoError(t, Repair("d/log", RepairConfig{FS: mem}))
	require.Equal(t, []uint64{1}, keysOf(contents(t, openT(t, onlySynced(mem), Config{}))))
}

// The kernel reports a failure once, here to the rollback of an append. A flush beside that must not succeed.
func TestFailedSyncOfARollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewMem()
		var armed atomic.Bool
		resumed := make(chan struct{})
		l := openT(t, vfs.Inject(mem, func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && armed.Swap(false) {
				<-resumed
				return syscall.EIO
			}
			return nil
		}), Config{})
		require.NoError(t, l.Append(recs(0, 100, 1)...))
		require.NoError(t, l.Sync())
		require.NoError(t, l.Append(recs(0, 100, 2)...))
		synctest.Wait()

		mem.Fill()
		armed.Store(true)
		results := make(chan error, 2)
		go func() { results <- l.Append(recs(0, 100, 3)...) }()
		synctest.Wait()
		go func() { results <- l.Sync() }()
		synctest.Wait()
		close(resumed)
		require.ErrorIs(t, <-results, ErrPoisoned)
		require.ErrorIs(t, <-results, ErrPoisoned)
	})
}
