package logdir

import (
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// sameBoot is the clone of a disk, on a machine that has not gone down.
type sameBoot struct {
	vfs.FS
	boot string
}

func (s sameBoot) Boot() string { return s.boot }

// Nobody waits for a log's background sync, so nobody calls NoteFailedWrite before the process is killed.
func TestFailedBackgroundSyncIsKnownAfterAKill(t *testing.T) {
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			disk := vfs.NewMem()
			var failNext atomic.Bool
			set, err := Open(testConfig("data", vfs.Inject(disk, func(op vfs.Op) error {
				if op.Kind == vfs.OpSync && failNext.Swap(false) {
					return syscall.EIO
				}
				return nil
			})), rand.New(rand.NewPCG(1, 1)))
			require.NoError(t, err)
			defer set.Close(false)
			d := set.All()[0]
			require.NoError(t, d.NoteBoot())
			l, err := wal.Open(d.name("log"), wal.Config{FS: d.fs, NoLock: true})
			require.NoError(t, err)
			defer l.Close()
			require.NoError(t, l.Append(wal.Record{Key: 0}))
			synctest.Wait()

			failNext.Store(fails)
			require.NoError(t, l.Append(wal.Record{Key: 1, Payload: make([]byte, 2<<20)}))
			synctest.Wait()

			next, err := Open(testConfig("data", sameBoot{disk.Clone(), disk.Boot()}), rand.New(rand.NewPCG(1, 1)))
			require.NoError(t, err)
			defer next.Close(false)
			require.Equal(t, !fails, next.All()[0].PageCacheSurvived())
		})
	}
}
