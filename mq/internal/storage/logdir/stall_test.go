package logdir

import (
	"math/rand/v2"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const stallTicks = 20

// slowDir is a directory whose syncs of files with a suffix take a minute.
type slowDir struct {
	*Dir
	suffix atomic.Pointer[string]
	log    vfs.File
	plain  vfs.FS
}

func withSlowDir(t *testing.T, suffix string, fn func(t *testing.T, d *slowDir)) {
	synctest.Test(t, func(t *testing.T) {
		d := &slowDir{}
		d.suffix.Store(new("none"))
		cfg := testConfig("data", vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, *d.suffix.Load()) {
				time.Sleep(time.Minute) // virtual
			}
			return nil
		}))
		set, err := Open(cfg, rand.New(rand.NewPCG(1, 1)))
		require.NoError(t, err)
		d.Dir, d.plain = set.All()[0], cfg.FS
		require.NoError(t, vfs.MakeDir(d.fs, d.name(topicsDir)))
		d.log, err = d.fs.OpenFile(d.name(topicsDir, "log"), os.O_RDWR|os.O_CREATE, 0o600)
		require.NoError(t, err)
		d.suffix.Store(&suffix)
		fn(t, d)
		time.Sleep(2 * time.Minute) // virtual
		require.NoError(t, set.Close(false))
	})
}

// run ticks, and returns the condition afterwards.
func (d *slowDir) run(ticks int) zklayout.DiskFault {
	for range ticks {
		time.Sleep(100 * time.Millisecond) // virtual
		if d.Tick(stallTicks) {
			go d.Test()
		}
	}
	return d.Condition()
}

func (d *slowDir) sync() { _ = d.log.Sync() }

func TestStallEndsWithAQuickTestWrite(t *testing.T) {
	withSlowDir(t, "", func(t *testing.T, d *slowDir) {
		go d.sync()
		require.Empty(t, d.run(stallTicks))
		require.Equal(t, zklayout.DiskStalled, d.run(2))
		for range 1000 {
			require.Equal(t, zklayout.DiskStalled, d.run(1), "the disk has no work, and is as slow as before")
		}
		d.suffix.Store(new("none"))
		require.Empty(t, d.run(600))
	})
}

// The disk finishes the test writes and has much to do, and so is only busy at first.
func TestSingleCallThatHangsIsNoticedInTheEnd(t *testing.T) {
	withSlowDir(t, "log", func(t *testing.T, d *slowDir) {
		d.condition.backlog.Add(1 << 30)
		go d.sync()
		for range callLimits * stallTicks {
			require.Empty(t, d.run(1))
		}
		d.run(1)
		for range 200 {
			require.Equal(t, zklayout.DiskStalled, d.run(1), "quick test writes end no stall while the call hangs")
		}
	})
}

// Syncs overlap, so one of them finishes at every tick.
func TestDiskWhoseSmallestSyncsAreOverdueStalls(t *testing.T) {
	for _, backlogTicks := range []int{0, 3 * stallTicks} {
		withSlowDir(t, "", func(t *testing.T, d *slowDir) {
			runBusily := func(ticks int) zklayout.DiskFault {
				for range ticks {
					d.condition.syncEnded.Store(true)
					d.run(1)
				}
				return d.Condition()
			}
			go d.sync()
			d.condition.backlog.Add(int64(backlogTicks) * workPerTick)
			require.Empty(t, runBusily(stallTicks+backlogTicks))
			require.Equal(t, zklayout.DiskStalled, runBusily(2))
			for range 200 {
				require.Equal(t, zklayout.DiskStalled, runBusily(1))
			}
		})
	}
}

func TestPauseOfTheProcessIsNoStall(t *testing.T) {
	withSlowDir(t, "log", func(t *testing.T, d *slowDir) {
		go d.sync()
		d.run(2)
		time.Sleep(time.Minute - time.Second) // virtual, and without ticks
		for range 2 * stallTicks {
			require.Empty(t, d.run(1))
		}
	})
}

// On a bulkio.FS the first sync of a file may wait for what other processes have written to the volume.
func TestLongFirstSyncIsJudgedByATestWrite(t *testing.T) {
	for suffix, want := range map[string]zklayout.DiskFault{"new": "", "": zklayout.DiskStalled} {
		withSlowDir(t, suffix, func(t *testing.T, d *slowDir) {
			shared := d.condition.watchShared(d.plain)
			f, err := shared.OpenFile(d.name(topicsDir, "new"), os.O_RDWR|os.O_CREATE, 0o600)
			require.NoError(t, err)
			go func() { _ = f.Sync() }()
			require.Equal(t, want, d.run(3*stallTicks))
			d.run(600)
			go func() { _ = f.Sync() }()
			require.Equal(t, zklayout.DiskStalled, d.run(callLimits*stallTicks+2), "later syncs are the file's own")
		})
	}
}

func TestFirstSyncOfASmallFileExplainsNoStuckCall(t *testing.T) {
	withSlowDir(t, "log", func(t *testing.T, d *slowDir) {
		f, err := d.condition.watchShared(d.plain).OpenFile(d.name(topicsDir, "newlog"), os.O_RDWR|os.O_CREATE, 0o600)
		require.NoError(t, err)
		go func() { _ = f.Sync() }()
		go d.sync()
		require.Equal(t, zklayout.DiskStalled, d.run(stallTicks+5))
	})
}

func TestLongSyncOfManyBytesIsJudgedByATestWrite(t *testing.T) {
	for suffix, want := range map[string]zklayout.DiskFault{"log": "", "": zklayout.DiskStalled} {
		withSlowDir(t, suffix, func(t *testing.T, d *slowDir) {
			piece := make([]byte, bulkBytes/32)
			for range 32 {
				_, err := d.log.WriteAt(piece, 0)
				require.NoError(t, err)
			}
			go d.sync()
			require.Equal(t, want, d.run(3*stallTicks))
		})
	}
}
