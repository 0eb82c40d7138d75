package diskhealth_test

import (
	"io/fs"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
)

// One long operation is reported once. Short ones are not, even if there is always one in progress.
func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stuck atomic.Int32
		w := diskhealth.NewWatchdog(time.Second, func() { stuck.Add(1) })
		operate := func(d time.Duration) {
			w.Enter()
			time.Sleep(d)
			w.Leave()
		}
		for range 20 {
			operate(701 * time.Millisecond)
		}
		time.Sleep(time.Minute)
		require.Zero(t, stuck.Load())
		operate(time.Minute)
		operate(time.Minute)
		require.EqualValues(t, 2, stuck.Load())
	})
}

// hanging is a file system that opens nothing until it is closed.
type hanging struct {
	vfs.FS
	until chan struct{}
}

func (h hanging) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	<-h.until
	return h.FS.OpenFile(name, flag, perm)
}

func TestSpaceOfAHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var space diskhealth.Space
		disk := vfs.NewMem()
		require.EqualValues(t, -1, space.Free(disk, "."))
		disk.SetCapacity(1000)
		require.EqualValues(t, 1000, space.Free(disk, ".", ""))
		hung := hanging{disk, make(chan struct{})}
		defer close(hung.until)
		disk.SetCapacity(5)
		require.EqualValues(t, 1000, space.Free(hung, "."))
	})
}

func TestStoppedWatchdogDoesNotKeepItsServer(t *testing.T) {
	server := new([1024]byte)
	collected := weak.Make(server)
	w := diskhealth.NewWatchdog(time.Hour, func() { server[0]++ })
	w.Enter()
	w.Leave()
	w.Stop()

	runtime.GC()
	require.Nil(t, collected.Value())
}
