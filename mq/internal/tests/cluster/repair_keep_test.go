//go:build integration

package cluster

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/dircheck"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// requireKept checks that a repair has kept a record, that a restart and vivarium repair know of it, and that it goes
// with its topic.
func (w rot) requireKept(id int32, offset int) {
	testwait.Until(w.t, "the files are kept", func() bool { return w.count("a repaired replica are kept") == 1 })
	pause(w.ctx, time.Minute)
	w.stop(id)
	report, err := dircheck.Repair(w.ctx, w.disk(id), "broker", false)
	require.NoError(w.t, err)
	require.Contains(w.t, strings.Join(report.Left, "\n"), logdir.KeptInfix)
	w.start(id)
	pause(w.ctx, 10*time.Second)
	require.NoError(w.t, w.c.Broker(id).Health())
	files := w.files(id)
	require.True(w.t, slices.ContainsFunc(w.named(id, logdir.KeptInfix), func(name string) bool {
		return bytes.Contains(files[name], []byte(rotValue(offset)))
	}))
	w.deleteTopic(id, "t")
	testwait.Until(w.t, "they go with the topic", func() bool { return len(w.named(id, logdir.KeptInfix)) == 0 })
}

func TestRepairKeepsWhatASalvagedLeaderLacks(t *testing.T) {
	withRot(t, 2, brokercfg.Config{MinInsyncReplicas: 1}, func(t *testing.T, w rot) {
		leader, follower := w.order[0], w.order[1]
		w.stop(follower)
		w.stop(leader)
		w.flip(leader, 2)
		w.overwrite(follower, w.named(follower, "/0/meta")[0], []byte("damaged"))
		_, err := dircheck.Repair(w.ctx, w.disk(leader), "broker", true)
		require.NoError(t, err)
		w.start(leader, follower)
		w.requireKept(follower, 2)
		require.Equal(t, 2, w.count("a damaged replica is repaired"))
	})
}

func TestRepairKeepsWhatExceedsTheSetAsideLimit(t *testing.T) {
	for name, cfg := range map[string]brokercfg.Config{"own files": {}, "packed": packing} {
		t.Run(name, func(t *testing.T) {
			properties := map[string]string{"log.set.aside.bytes": "1"}
			maps.Copy(properties, cfg.Properties)
			cfg.MinInsyncReplicas, cfg.Properties = 1, properties
			withRot(t, 2, cfg, func(t *testing.T, w rot) {
				bad, other := w.order[0], w.order[1]
				w.stop(other)
				for range 3 {
					w.write()
				}
				w.kill(bad)
				w.flip(bad, rotRecords+1)
				w.start(bad, other)
				pause(w.ctx, time.Second)
				w.electUnclean("t", 0)
				w.requireKept(bad, rotRecords+2)
			})
		})
	}
}

func TestRepairCommandListsUnfinishedRepairs(t *testing.T) {
	withRot(t, 1, noScrub, func(t *testing.T, w rot) {
		w.stop(1)
		dir := strings.TrimSuffix(w.named(1, "/0/meta")[0], "/meta")
		require.NoError(t, w.disk(1).Rename(dir, dir+".damaged"))
		report, err := dircheck.Repair(w.ctx, w.disk(1), "broker", false)
		require.NoError(t, err)
		require.Contains(t, strings.Join(report.Left, "\n"), "0.damaged has the damaged files")
	})
}

func TestUnmountedDirectoryIsNoDamage(t *testing.T) {
	withRot(t, 3, scrubOften, func(t *testing.T, w rot) {
		bad := w.order[0]
		require.NoError(t, w.disk(bad).Rename("broker", "unmounted"))
		require.NoError(t, vfs.MakeDir(w.disk(bad), "broker"))
		pause(w.ctx, time.Minute)
		require.Zero(t, w.count(damageMessage))
		require.Equal(t, 1, w.count(logdir.OfflineMessage))
		require.Empty(t, w.named(bad, topicsDir))
		require.Error(t, w.c.Broker(bad).Health())
		require.NotContains(t, w.state().ISR, bad)
		w.write()

		require.NoError(t, w.disk(bad).Rename("broker", "mountpoint"))
		require.NoError(t, w.disk(bad).Rename("unmounted", "broker"))
		testwait.Until(t, "it rejoins", func() bool { return slices.Contains(w.state().ISR, bad) })
		require.Zero(t, w.count(damageMessage))
	})
}

func TestPassingReadErrorOfTheLastCopy(t *testing.T) {
	withRot(t, 1, noScrub, func(t *testing.T, w rot) {
		var failing atomic.Bool
		w.stop(1)
		w.startOn(1, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, "1.seg") && failing.Load() {
				return &fs.PathError{Op: "read", Path: op.Name, Err: syscall.EIO}
			}
			return nil
		})
		w.whole()
		failing.Store(true)
		w.read(1, 0)
		pause(w.ctx, 15*time.Second)
		require.ErrorContains(t, w.c.Broker(1).Health(), "is damaged")
		failing.Store(false)
		pause(w.ctx, 30*time.Second)
		require.NoError(t, w.c.Broker(1).Health())
		w.whole()
	})
}

func TestMarkThatCannotBeOpenedStillCounts(t *testing.T) {
	withRot(t, 1, noScrub, func(t *testing.T, w rot) {
		w.flip(1, 2)
		w.read(1, 2)
		w.stop(1)
		var enough atomic.Bool
		w.startOn(1, func(op vfs.Op) error {
			if op.Kind == vfs.OpOpen && filepath.Base(op.Name) == "damaged" && !enough.Load() {
				return fmt.Errorf("open %s: %w", op.Name, syscall.EMFILE)
			}
			return nil
		})
		pause(w.ctx, time.Second)
		require.ErrorContains(t, w.c.Broker(1).Health(), "t-0 is offline", "as with any file that cannot be opened")
		pause(w.ctx, 10*time.Second)
		enough.Store(true)
		pause(w.ctx, time.Minute) // the broker opens the replica again by itself
		require.ErrorContains(t, w.c.Broker(1).Health(), "is damaged")
	})
}

// The write that ends a repair can commit late, when its replica is damaged again and heads the queue. It would take
// the replica off the list in the midst of the next repair, and another one would begin. So no file is set aside under
// the version of the state that such a write names.
func TestTurnOfARepairFencesEarlierWrites(t *testing.T) {
	withRot(t, 3, scrubOften, func(t *testing.T, w rot) {
		bad := w.order[2]
		version := func() int32 { return w.c.Broker(w.order[0]).View().Image().Partition("t", 0).Version }
		var held atomic.Bool
		w.stop(bad)
		w.startOn(bad, func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && filepath.Base(op.Name) == "0" && held.CompareAndSwap(false, true) {
				return syscall.EAGAIN
			}
			return nil
		})
		w.whole()
		w.disk(bad).SetCapacity(1 << 40)
		total, free, err := vfs.Space(w.disk(bad), "broker")
		require.NoError(t, err)
		w.disk(bad).SetCapacity(total - free + 1<<19) // the repair waits for space
		w.flip(bad, 2)
		testwait.Until(t, "the replica is listed", func() bool { return slices.Equal(w.state().Damaged, []int32{bad}) })
		pause(w.ctx, 3*time.Second)
		listed := version()
		require.False(t, held.Load())

		w.disk(bad).SetCapacity(-1)
		testwait.Until(t, "the files are to be set aside", held.Load)
		pause(w.ctx, 300*time.Millisecond)
		require.Equal(t, []int32{bad}, w.state().Damaged)
		require.Greater(t, version(), listed)
		w.whole()
	})
}
