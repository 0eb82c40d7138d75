package logdir

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// On a disk that serves many syncs at once, no log of a topic with 64 busy partitions waits for another's sync. But
// their rolls and background syncs take turns (R32).
func TestBusyLogsSyncTogether(t *testing.T) {
	if descriptors.Burst() < parallelSyncs {
		t.Skip("this process may open too few files")
	}
	require.Equal(t, 64, parallelSyncsOf(t, func(l *wal.Log) {
		require.NoError(t, l.Append(wal.Record{Key: 1}))
		l.SyncAsync(func(uint64, error) {})
	}))
	require.Equal(t, 4, parallelSyncsOf(t, func(l *wal.Log) {
		require.NoError(t, l.Append(wal.Record{Key: 1, Payload: make([]byte, segmentBytes/2)}))
	}), "in the background")
	require.Equal(t, 4, parallelSyncsOf(t, func(l *wal.Log) {
		require.NoError(t, l.Append(wal.Record{Key: 1, Payload: make([]byte, segmentBytes)}))
		l.SyncAsync(func(uint64, error) {})
	}), "after a roll")
}

const segmentBytes = 4 << 20

// parallelSyncsOf lets 64 logs write, and returns how many syncs begin before the first one ends.
func parallelSyncsOf(t *testing.T, write func(*wal.Log)) (begun int) {
	synctest.Test(t, func(t *testing.T) {
		var (
			slow    atomic.Bool
			syncing atomic.Int32
			synced  = make(chan struct{})
		)
		set, err := Open(testConfig("data", vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && slow.Load() {
				syncing.Add(1)
				<-synced
			}
			return nil
		})), rand.New(rand.NewPCG(1, 1)))
		require.NoError(t, err)
		defer set.Close(false)

		d := set.All()[0]
		logs := make([]*wal.Log, 64)
		for i := range logs {
			logs[i], err = wal.Open(d.name(fmt.Sprint("log-", i)), wal.Config{FS: d.fs, SegmentBytes: segmentBytes, Flusher: d.flusher, NoLock: true})
			require.NoError(t, err)
			defer logs[i].Close()
			require.NoError(t, logs[i].Append(wal.Record{Key: 0}))
			require.NoError(t, logs[i].Sync())
		}
		synctest.Wait()

		slow.Store(true)
		defer close(synced)
		for _, l := range logs {
			write(l)
		}
		synctest.Wait()
		begun = int(syncing.Load())
	})
	return begun
}
