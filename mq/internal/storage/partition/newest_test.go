package partition

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// addForReader appends batches of two records, and reads each at once.
func (b *bench) addForReader(batches int) {
	for range batches {
		base := b.add(b.epoch, numbered(batch.NewSpec(), b.LEO(), 2)).BaseOffset
		_, err := b.Read(nil, base, math.MaxInt32, math.MaxInt64)
		require.NoError(b.tb, err)
	}
}

// readsOfRanges returns what a read brings for each pair of offsets.
func (b *bench) readsOfRanges(maxBytes int) (all [][]byte) {
	for from := b.LogStart(); from < b.LEO(); from++ {
		for upTo := from + 1; upTo <= b.LEO(); upTo++ {
			out, err := b.Read(nil, from, maxBytes, upTo)
			require.NoError(b.tb, err)
			all = append(all, out)
		}
	}
	return all
}

// After any change of the log, a read brings what the files have.
func TestNewestBatchesFollowTheLog(t *testing.T) {
	const batches = 12
	changes := map[string]func(t *testing.T, b *bench){
		"none": func(*testing.T, *bench) {},
		"truncation": func(t *testing.T, b *bench) {
			_, err := b.follow(1).TruncateTo(1, 10)
			require.NoError(t, err)
			b.lead(2).add(2, plain(2, 5000, 1)) // too large for a copy
		},
		"new start": func(t *testing.T, b *bench) {
			require.NoError(t, b.follow(1).TruncateFullyAndStartAt(1, 10, 0, nil))
			b.lead(2).add(2, plain(2, 5000, 1))
		},
		"thinning": func(t *testing.T, b *bench) {
			require.NotZero(t, b.thin(intervals.From(1)))
		},
		"erasure": func(t *testing.T, b *bench) {
			require.NoError(t, b.Retention.DeleteRecordsBefore(b.LEO()-1))
			b.eraseAll()
			require.Empty(t, b.cursors.newest.bytes, "erased records must leave the memory too")
		},
		"compaction": func(t *testing.T, b *bench) {
			b.Configure(Settings{Compacts: true})
			require.NoError(t, b.store.log.Load().Roll())
			b.addForReader(1)
			require.NoError(t, b.Flush())
			removed, err := b.Compactor.Compact(5000, b.LEO(), free)
			require.NoError(t, err)
			require.NotZero(t, removed)
		},
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			b := newBench(t, vfs.NewMem(), nil).lead(0)
			for range 4 { // so that thinning is worthwhile
				b.add(0, plain(1, 2500, 1))
			}
			b.addForReader(batches)
			require.NoError(t, b.Flush())
			require.Len(t, b.cursors.newest.starts, batches, "all but the first batch are copied")

			change(t, b)
			whole, short := b.readsOfRanges(math.MaxInt32), b.readsOfRanges(200)
			b.reopen()
			require.Equal(t, b.readsOfRanges(math.MaxInt32), whole)
			require.Equal(t, b.readsOfRanges(200), short)
		})
	}
}

// A broker may have 10,000 partitions.
func TestNewestBatchesTakeLittleMemory(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	b.add(0, plain(1, 10, 1))
	require.Zero(t, b.cursors.newest, "no reader")

	b.addForReader(200)
	require.NotEmpty(t, b.cursors.newest.bytes)
	require.LessOrEqual(t, cap(b.cursors.newest.bytes), newestBytesMax*3/2)

	require.NoError(t, b.Checkpoint())
	b.add(0, plain(1, 10, 1))
	require.Zero(t, b.cursors.newest, "no reader since the checkpoint")
}
