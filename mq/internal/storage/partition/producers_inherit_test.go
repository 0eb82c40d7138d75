package partition

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func (b *bench) sortedProducers() []Producer {
	return slices.SortedFunc(slices.Values(b.Txns.Producers()), func(a, b Producer) int { return cmp.Compare(a.ID, b.ID) })
}

// comebacks are the ways in which a partition on a vfs.Mem comes back.
var comebacks = map[string]func(b *bench){
	"no restart": func(*bench) {},
	"clean":      (*bench).reopen,
	"power loss": func(b *bench) {
		require.NoError(b.tb, b.Flush())
		b.crash(b.fs.(*vfs.Mem).CrashClone(rand.New(rand.NewPCG(1, 1))))
	},
}

// leaderOfDeleted returns a log that starts at an offset from 0 to 12, and ends at 12. Producer 1 has the batches 0-1,
// 6-7 and 10-11; 2 has 2-3; 3 has committed offset 4; 4 has been in a transaction since 8.
func leaderOfDeleted(t *testing.T, start int64) *bench {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	b.add(0, idempotent(1, 0, 0, 2))
	b.add(0, idempotent(2, 3, 0, 2))
	_, err := b.produceTxn(0, 3, 0, 0, 1)
	require.NoError(t, err)
	_, err = b.AppendMarker(0, 3, 1, batch.Marker{Type: batch.Commit, CoordinatorEpoch: 5}, true)
	require.NoError(t, err)
	b.add(0, idempotent(1, 0, 2, 2))
	_, err = b.produceTxn(0, 4, 0, 0, 2)
	require.NoError(t, err)
	b.add(0, idempotent(1, 0, 4, 2))
	require.NoError(t, b.Retention.DeleteRecordsBefore(start))
	return b
}

// copyFrom copies a leader's log from its start, in leader epoch 0.
func (b *bench) copyFrom(leader *bench) error {
	start := leader.LogStart()
	if err := b.follow(0).TruncateFullyAndStartAt(0, start, 0, leader.ProducersBelow(start)); err != nil {
		return err
	}
	_, err := b.AppendAsFollower(0, leader.all())
	return err
}

// A copy knows the producers as its leader does, wherever the log starts, and serves them when it leads.
func TestCopyInheritsProducers(t *testing.T) {
	for name, restart := range comebacks {
		t.Run(name, func(t *testing.T) {
			for start := range int64(13) {
				leader, b := leaderOfDeleted(t, start), newBench(t, vfs.NewMem(), nil)
				require.NoError(t, b.copyFrom(leader))
				restart(b)
				require.Equal(t, leader.state().producers, b.state().producers, "from %d", start)
				require.Equal(t, leader.Txns.LastStable(12), b.Txns.LastStable(12))

				b.lead(1)
				require.Equal(t, Appended{BaseOffset: 2, NextOffset: 4, LogAppendTime: -1, LogStart: b.LogStart(), Duplicate: true}, b.add(1, idempotent(2, 3, 0, 2)))
				require.True(t, b.add(1, idempotent(1, 0, 0, 2)).Duplicate)
				_, err := b.produce(1, idempotent(2, 2, 0, 1), 0)
				require.ErrorIs(t, err, ErrInvalidProducerEpoch)
				require.EqualValues(t, 12, b.add(1, idempotent(2, 3, 2, 1)).BaseOffset)
				require.EqualValues(t, 13, b.add(1, inTxn(4, 0, 2, 1)).BaseOffset, "its transaction is open")
				_, err = b.AppendMarker(1, 4, 1, batch.Marker{Type: batch.Commit}, true)
				require.NoError(t, err)
				want := b.sortedProducers()
				restart(b)
				require.Equal(t, want, b.sortedProducers())
				require.EqualValues(t, 15, b.Txns.LastStable(15))
			}
		})
	}
}

// A follower that drops its tail keeps the producers of its deleted batches.
func TestTruncationKeepsProducersOfDeletedBatches(t *testing.T) {
	for name, restart := range comebacks {
		t.Run(name, func(t *testing.T) {
			for _, cut := range []int64{6, 8} {
				b := newBench(t, vfs.NewMem(), nil)
				require.NoError(t, b.copyFrom(leaderOfDeleted(t, 4)))
				require.NoError(t, b.Retention.DeleteRecordsBefore(6))
				_, err := b.follow(1).TruncateTo(1, cut)
				require.NoError(t, err)
				restart(b)
				b.lead(2)
				require.True(t, b.add(2, idempotent(2, 3, 0, 2)).Duplicate)
				require.True(t, b.add(2, idempotent(1, 0, 0, 2)).Duplicate)
				require.Equal(t, cut == 8, b.add(2, idempotent(1, 0, 2, 2)).Duplicate)
				require.False(t, b.add(2, idempotent(1, 0, 4, 2)).Duplicate, "it was cut off")
			}
		})
	}
}

// A leader of an earlier release sends no producers. The copy then forgets its outdated ones, as it does for bad bytes.
func TestCopyWithoutProducers(t *testing.T) {
	leader := leaderOfDeleted(t, 12)
	for _, sent := range [][]byte{nil, []byte("nonsense"), leader.ProducersBelow(11)} {
		b := newBench(t, vfs.NewMem(), nil)
		require.NoError(t, b.copyFrom(leaderOfDeleted(t, 6)))
		require.NoError(t, b.TruncateFullyAndStartAt(0, 12, 0, sent))
		comebacks["power loss"](b)
		require.Empty(t, b.Txns.Producers())
		require.EqualValues(t, 12, b.lead(1).add(1, idempotent(1, 0, 20, 1)).BaseOffset)
	}
}

// Whichever disk operation a crash interrupts, a log that has moved to its leader's start has the leader's producers.
func TestCopyOfProducersIsCrashSafe(t *testing.T) {
	leader := leaderOfDeleted(t, 12)
	mem, rng := vfs.NewMem(), rand.New(rand.NewPCG(2, 2))
	var (
		mu     sync.Mutex // the flusher works too
		images []*vfs.Mem
	)
	b := newBench(t, vfs.Inject(mem, func(op vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Changes() {
			images = append(images, mem.CrashClone(rng))
		}
		return nil
	}), nil).follow(0)
	_, err := b.AppendAsFollower(0, placed(0, 0, 2))
	require.NoError(t, err)
	require.NoError(t, b.copyFrom(leader))
	b.Abort()
	moved := 0
	for _, image := range append(images, mem.CrashClone(rng)) {
		if b := newBench(t, image, nil); b.LEO() == 12 {
			moved++
			require.Equal(t, leader.sortedProducers(), b.sortedProducers())
		} else {
			require.Empty(t, b.Txns.Producers())
			require.Empty(t, b.store.dir.loadInherited().producers)
		}
	}
	require.Greater(t, moved, 1)
}

// The oldest producers are left out if not all fit.
func TestInheritedProducersAreBounded(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	for id := range int64(100) {
		b.add(0, idempotent(id, 0, 0, 1))
	}
	encoded := b.state().producersBelow(100).encode(500)
	require.Less(t, len(encoded), 550)
	in, err := decodeInherited(encoded)
	require.NoError(t, err)
	require.Contains(t, in.producers, int64(99))
	require.NotContains(t, in.producers, int64(0))
}

// FuzzInherited decodes any body with a valid checksum. What is accepted survives another encoding.
func FuzzInherited(f *testing.F) {
	sample := inherited{9, map[int64]*producer{7: {batchCount: 1, window: [windowLen]sequenceRange{{End: 4}}, txnStart: 3, markerOffset: 1}}}.encode(math.MaxInt)
	f.Add(sample[5 : len(sample)-4])
	f.Fuzz(func(t *testing.T, body []byte) {
		in, err := decodeInherited(frameFile(inheritedMagic, formatV1, func(b []byte) []byte { return append(b, body...) }))
		if err != nil {
			return
		}
		again, err := decodeInherited(in.encode(math.MaxInt))
		require.NoError(t, err)
		require.Equal(t, in, again)
		newState(in.below, indexBytes).inherit(in)
	})
}

// Compaction removes the markers of transactions that were open when the log was copied, and in an old checkpoint. They
// stay ended, and the other inherited producers stay known.
func TestCompactionOfInheritedTransactions(t *testing.T) {
	for _, how := range []batch.ControlType{batch.Commit, batch.Abort} {
		for _, lost := range [][]string{{stateFile}, {stateFile, oldStateFile}} {
			disk := vfs.NewMem()
			b := newBench(t, disk, func(c *Config) { c.Settings = deadline(0, hour) }).follow(3)
			require.NoError(t, b.TruncateFullyAndStartAt(3, 53, 0, mixedLog(t, vfs.NewMem(), 1<<20).ProducersBelow(53)))
			b.lead(4).add(4, dated("a", "value", 1))
			require.NoError(t, b.Checkpoints.AdvanceRecoveryPoint())
			b.end(4, 2, 0, how)
			b.end(4, 4, 0, how)
			b.add(4, dated("b", "value", 1))
			delete(b.state().producers, 2)
			delete(b.state().producers, 4)
			later := millis() + 2*hour
			require.Zero(t, b.clean(later))
			require.Equal(t, 2, b.clean(later+hour))
			for _, name := range lost {
				_ = disk.Remove(b.store.dir.path(name)) // compaction may have removed it
			}
			b.crash(disk.Clone())
			require.EqualValues(t, 57, b.Txns.LastStable(57), "%v without %v", how, lost)
			require.Contains(t, b.state().producers, int64(1), "%v without %v", how, lost)
		}
	}
}
