//go:build integration

package server_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// slowDisk counts its syncs, which take 20 ms each, one after the other.
func slowDisk(syncs *atomic.Int64) vfs.FS {
	drive := make(chan struct{}, 1)
	return realDisk{vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
			syncs.Add(1)
			drive <- struct{}{}
			time.Sleep(20 * time.Millisecond)
			<-drive
		}
		return nil
	})}
}

func TestSyncsOfTheFirstJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var syncs atomic.Int64
		b := startBus(t, slowDisk(&syncs), "data")
		jobs, err := b.client.NewQueue(mq.JobQueue("orders"))
		require.NoError(t, err)
		require.NoError(t, jobs.Send(b.ctx, &mq.Message{}))
		for _, err := range jobs.Messages(b.ctx) {
			require.NoError(t, err)
			t.Log(syncs.Load(), "syncs")
			require.LessOrEqual(t, syncs.Load(), int64(66), "a few writes to the ensemble may or may not share a sync")
			break
		}
	})
}

func TestSyncsOfPartitions(t *testing.T) {
	requireSyncsOfPartitions(t, "never", 5)
	requireSyncsOfPartitions(t, "auto", 6) // the last write has left each segment's sync to the stop
}

func requireSyncsOfPartitions(t *testing.T, sharedSyncs string, syncsToClose int) {
	const partitions, shared = 50, 25
	synctest.Test(t, func(t *testing.T) {
		var syncs atomic.Int64
		b := startBusWith(t, slowDisk(&syncs), "data", mq.Config{Properties: map[string]string{"log.shared.syncs": sharedSyncs}})
		syncs.Store(0)
		b.fill("events", partitions)
		first := syncs.Load()

		b.write("events", partitions) // now the logs have zeros to cut off
		syncs.Store(0)
		b.stop()
		t.Log(first, "syncs for the first records, and", syncs.Load(), "for the stop")
		require.LessOrEqual(t, first, int64(5*partitions+shared))
		require.LessOrEqual(t, syncs.Load(), int64(syncsToClose*partitions+shared))
	})
}
