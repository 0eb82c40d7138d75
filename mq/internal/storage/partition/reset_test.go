package partition

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// shortage refuses some kinds of operations for a minute.
type shortage struct {
	err   error
	kinds []vfs.OpKind
}

var shortages = []shortage{
	{syscall.ENOSPC, []vfs.OpKind{vfs.OpCreate}},
	{syscall.ENOSPC, []vfs.OpKind{vfs.OpCreate, vfs.OpWrite, vfs.OpMkdir, vfs.OpRename}},
	{syscall.EMFILE, []vfs.OpKind{vfs.OpCreate}},
}

// atEachStep calls change on a follower from prepare, once for each operation at which each shortage can begin. The log
// must not fail. check gets the result of change when the shortage is over.
func atEachStep(t *testing.T, prepare func(*bench), change func(*bench) error, check func(b *bench, disk *vfs.Mem, err error)) {
	const plenty = 1000
	for _, s := range shortages {
		for step, reached := int64(0), true; reached; step++ {
			reached = false
			t.Run(fmt.Sprint(s, step), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var left atomic.Int64
					left.Store(plenty)
					disk := vfs.NewMem()
					b := newBench(t, vfs.Inject(disk, func(op vfs.Op) error {
						if slices.Contains(s.kinds, op.Kind) && left.Add(-1) < 0 {
							return s.err
						}
						return nil
					}), nil)
					prepare(b)
					b.follow(5)
					synctest.Wait()

					left.Store(step)
					over := make(chan bool, 1)
					time.AfterFunc(time.Minute, func() { over <- left.Swap(plenty) < 0 })
					err := change(b)
					reached = <-over
					require.NoError(t, b.Err())
					if err != nil {
						require.ErrorIs(t, err, s.err)
					}
					check(b, disk, err)
				})
			})
		}
	}
}

// halfDeleted leaves the offsets 10 to 19 in one batch of epoch 4. The deleted batch is that of producer 7 in epoch 3.
func halfDeleted(b *bench) {
	b.lead(3).add(3, idempotent(7, 0, 0, 10))
	b.lead(4).add(4, plain(10, 1, 1))
	require.NoError(b.tb, b.Flush())
	require.NoError(b.tb, b.Retention.DeleteRecordsBefore(10))
}

// halfInherited is like halfDeleted, but the log has never had the first batch.
func halfInherited(b *bench) {
	b.lead(1).add(1, idempotent(7, 0, 0, 10))
	require.NoError(b.tb, b.follow(3).StartOver(3, 10, 0, b.ProducersBelow(10), 3))
	b.lead(4).add(4, plain(10, 1, 1))
	require.NoError(b.tb, b.Flush())
}

func TestResetIsRepeatedAfterAShortage(t *testing.T) {
	startOver := func(b *bench) error { return b.StartOver(5, 40, 45, nil, 4) }
	for end, prepare := range map[int64]func(*bench){0: func(*bench) {}, 10: func(b *bench) { b.drain() }, 20: halfDeleted} {
		atEachStep(t, prepare, startOver, func(b *bench, disk *vfs.Mem, err error) {
			if err != nil {
				require.Equal(b.tb, end, b.LEO())
				require.NoError(b.tb, startOver(b))
			}

			require.NoError(b.tb, b.Checkpoint())
			_, err = b.AppendAsFollower(5, placed(40, 5, 1))
			require.NoError(b.tb, err)
			require.NoError(b.tb, b.Flush())
			b.crash(disk.CrashClone(rand.New(rand.NewPCG(1, 1))))
			require.Equal(b.tb, []int64{40, 41, 45, 4}, []int64{b.LogStart(), b.LEO(), b.Erased(), int64(b.EpochAt(39))})
		})
	}
}

// After a change of leader the reset may never be repeated.
func TestLogContinuesAfterARefusedReset(t *testing.T) {
	leader := newBench(t, vfs.NewMem(), nil).lead(1)
	leader.add(1, idempotent(8, 0, 0, 20))
	crash := func(b *bench, disk *vfs.Mem) {
		require.NoError(b.tb, b.Checkpoint())
		b.crash(disk.CrashClone(rand.New(rand.NewPCG(1, 1))))
	}
	restarts := map[string]func(*bench, *vfs.Mem){
		"closed":  func(b *bench, _ *vfs.Mem) { b.reopen() },
		"crashed": crash,
		"crashed after an append": func(b *bench, disk *vfs.Mem) {
			_, err := b.AppendAsFollower(5, placed(20, 5, 1))
			require.NoError(b.tb, err)
			require.NoError(b.tb, b.Flush())
			crash(b, disk)
			require.EqualValues(b.tb, 21, b.LEO())
		},
	}
	toItsEnd := func(b *bench) error { return b.StartOver(5, 20, 0, leader.ProducersBelow(20), 1) }
	downwards := func(b *bench) error { return b.StartOver(5, 2, 0, nil, 1) }
	withinTheBatch := func(b *bench) error {
		_, err := b.TruncateTo(5, 15)
		return err
	}

	for name, c := range map[string]struct {
		prepare func(*bench)
		reset   func(*bench) error
	}{
		"deleted, to its end":          {halfDeleted, toItsEnd},
		"deleted, downwards":           {halfDeleted, downwards},
		"inherited, to its end":        {halfInherited, toItsEnd},
		"inherited, downwards":         {halfInherited, downwards},
		"truncated in its first batch": {halfInherited, withinTheBatch},
	} {
		for next, restart := range restarts {
			t.Run(name+", "+next, func(t *testing.T) {
				refused := 0
				check := func(b *bench, disk *vfs.Mem, err error) {
					if err == nil {
						return
					}
					refused++
					records := b.all()
					restart(b, disk)
					require.Equal(b.tb, []int64{10, 3}, []int64{b.LogStart(), int64(b.EpochAt(9))})
					require.True(b.tb, bytes.HasPrefix(b.all(), records))
					require.Contains(b.tb, b.live.state.producers, int64(7))
					require.NotContains(b.tb, b.live.state.producers, int64(8))
				}
				atEachStep(t, c.prepare, c.reset, check)
				require.Positive(t, refused)
			})
		}
	}
}

func TestShrinkIsRepeatedOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		b := newBench(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && full.Load() {
				return syscall.ENOSPC
			}
			return nil
		}), func(cfg *Config) { cfg.Settings.SegmentBytes = 0 })
		b.lead(3).add(3, plain(1, 2*shrinkBytesMin, 1))
		b.add(3, plain(1, 1, 1))
		require.NoError(t, b.Flush())
		require.NoError(t, b.Retention.DeleteRecordsBefore(2))

		full.Store(true)
		require.ErrorIs(t, b.Retention.Shrink(), syscall.ENOSPC)
		require.NoError(t, b.Err())
		full.Store(false)
		require.NoError(t, b.Retention.Shrink())
		require.Less(t, b.Size(), int64(shrinkBytesMin))
	})
}
