package logdir

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// diskModel returns when a sync of so many bytes would.
type diskModel func(bytes int)

// overlapping is a disk whose syncs do not wait for each other. n numbers them.
func overlapping(took func(n int64) time.Duration) diskModel {
	var syncs atomic.Int64
	return func(int) { time.Sleep(took(syncs.Add(1))) } // virtual
}

// rateLimited is a healthy disk. The syncs take turns in pieces of 256 KiB, and each piece takes perPiece.
func rateLimited(perPiece time.Duration) diskModel {
	turn := make(chan struct{}, 1)
	return func(bytes int) {
		for ; bytes >= 0; bytes -= 256 << 10 {
			turn <- struct{}{}
			time.Sleep(perPiece) // virtual
			<-turn
		}
	}
}

// knownDisk is a disk with a load: each of its brokers keeps syncing so many bytes in each of its files.
type knownDisk struct {
	name                  string
	model                 func() diskModel
	brokers, files, bytes int
	stallsWithin          time.Duration // 0: it never stalls
}

func every(took time.Duration) func() diskModel {
	return func() diskModel { return overlapping(func(int64) time.Duration { return took }) }
}

func limitedTo(perPiece time.Duration) func() diskModel {
	return func() diskModel { return rateLimited(perPiece) }
}

func stuttering() diskModel {
	return overlapping(func(n int64) time.Duration {
		if n%50 == 0 {
			return 10 * time.Second
		}
		return 20 * time.Millisecond
	})
}

// drifting gets slower by a tenth of a second each second, up to 3.5 s. Its syncs keep ending.
func drifting() diskModel {
	began := time.Now()
	return overlapping(func(n int64) time.Duration {
		return min(time.Since(began)/10, 3500*time.Millisecond) + time.Duration(n%7)*50*time.Millisecond
	})
}

func TestKnownDisks(t *testing.T) {
	for _, disk := range []knownDisk{
		{"hung", every(time.Hour), 1, 1, 100, 2500 * time.Millisecond},
		{"hung in an import", every(time.Hour), 1, 64, 1 << 20, 2500 * time.Millisecond},
		{"stuttering", stuttering, 1, 3, 100, 3 * time.Second},
		{"slow", every(3 * time.Second), 1, 3, 100, 2500 * time.Millisecond},
		{"getting slow", drifting, 1, 6, 100, 35 * time.Second},
		{"slow within the limit", every(800 * time.Millisecond), 1, 3, 100, 0},
		{"busy with an import", limitedTo(10 * time.Millisecond), 1, 64, 1 << 20, 0},
		{"busy with a burst", limitedTo(22 * time.Millisecond), 1, 200, 100, 0},
		{"shared", limitedTo(22 * time.Millisecond), 3, 50, 100, 0},
		{"shared in an import", limitedTo(8 * time.Millisecond), 3, 30, 1 << 20, 0},
	} {
		t.Run(disk.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				stalledAfter := disk.run(t)
				require.Equal(t, disk.stallsWithin > 0, stalledAfter > 0, "stalled after %v", stalledAfter)
				require.LessOrEqual(t, stalledAfter, disk.stallsWithin)
			})
		})
	}
}

// modelFile stores nothing, and syncs on a diskModel.
type modelFile struct {
	vfs.File
	sync func()
}

func (modelFile) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

func (f modelFile) Sync() error {
	f.sync()
	return nil
}

// run returns after how long a directory has stalled, or 0 if none has within a minute.
func (k knownDisk) run(t *testing.T) time.Duration {
	model := k.model()
	var loaded atomic.Bool
	disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if loaded.Load() && (op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir) { // of a test write
			model(0)
		}
		return nil
	})
	var dirs []*Dir
	for i := range k.brokers {
		set, err := Open(testConfig(fmt.Sprint("data", i), disk), rand.New(rand.NewPCG(1, 1)))
		require.NoError(t, err)
		defer set.Close(false)
		dirs = append(dirs, set.All()[0])
	}

	var load sync.WaitGroup
	defer load.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	loaded.Store(true)
	data := make([]byte, k.bytes)
	for i := range k.brokers * k.files {
		c := &dirs[i%k.brokers].condition
		f := &watchedFile{file: modelFile{sync: func() { model(k.bytes) }}, detector: &c.vital, condition: c}
		load.Go(func() {
			time.Sleep(time.Duration(i) * time.Microsecond) // virtual; the brokers' syncs alternate
			for ctx.Err() == nil {
				_, _ = f.WriteAt(data, 0)
				_ = f.Sync()
			}
		})
	}

	for began := time.Now(); ctx.Err() == nil; {
		time.Sleep(100 * time.Millisecond) // virtual
		for _, d := range dirs {
			if d.Tick(stallTicks) {
				load.Go(d.Test)
			}
			if d.Condition() == zklayout.DiskStalled {
				return time.Since(began)
			}
		}
	}
	return 0
}
