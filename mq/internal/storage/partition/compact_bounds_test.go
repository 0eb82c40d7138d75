package partition

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// seal ends the segment, so that all records so far can be compacted.
func (b *bench) seal() {
	require.NoError(b.tb, b.store.log.Load().Roll())
	b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"last", "value"}))
	require.NoError(b.tb, b.Flush())
}

// A log with more keys than one run remembers takes several runs, with the same result.
func TestCompactionRemembersFewKeys(t *testing.T) {
	const keys, keysMax = 100, 25
	b := newBench(t, vfs.NewMem(), func(c *Config) {
		compacting(c)
		c.Settings.Compaction.DirtyRatio, c.Settings.Compaction.keysMax, c.Settings.Compaction.recordsMax = 0, keysMax, keysMax
	}).lead(1)
	b.fill(2*keys, keys)
	b.seal()
	want, _ := b.entries(t, keys)
	for range 2 * keys / keysMax {
		require.Positive(t, b.Compactor.DirtyBytes())
		c, err := b.Compactor.plan(0, b.LEO())
		require.NoError(t, err)
		c.pace = free
		require.NoError(t, c.scanKeys(compactKeysMax))
		require.Len(t, c.lastOffsetOfKey, keysMax)
		b.clean(0)
	}
	require.Zero(t, b.Compactor.DirtyBytes())
	got, _ := b.entries(t, 0)
	require.Equal(t, want, got)
}

// A reader has fewer bytes and fewer files to get through afterwards, even where a compressed batch loses only one
// record.
func TestCompactionLeavesLessToRead(t *testing.T) {
	b := newBench(t, vfs.NewMem(), compacting).lead(1)
	for i := range 20 {
		b.add(1, keyed(batch.NewSpec(), batch.LZ4, [2]string{"same", "value"}, [2]string{fmt.Sprint(i), strings.Repeat("v", 2000)}))
		b.fill(10, 1)
	}
	b.seal()
	bytes, segments := len(b.all()), len(b.store.log.Load().Segments())
	require.Positive(t, b.clean(0))
	require.Less(t, len(b.all()), bytes/2)
	require.Less(t, len(b.store.log.Load().Segments()), segments/2)
}

// A coordinator loads its log while it is compacted: wherever the reader stands, it arrives at the same values.
func TestCompactionUnderAReader(t *testing.T) {
	for at := int64(0); at < 100; at += 7 {
		b := newBench(t, vfs.NewMem(), compacting).lead(1)
		b.fill(100, 30)
		b.seal()
		want, _ := b.entries(t, 0)
		var got []entry
		for next := int64(0); next < b.LEO(); {
			if next == at {
				require.Positive(t, b.clean(0))
			}
			one, err := b.Read(nil, next, 1, b.LEO())
			require.NoError(t, err)
			require.NotEmpty(t, one, "the reader would take offset %d for the end", next)
			next, err = codec.EachRecord(one, next, func(offset int64, key, value []byte) { got = append(got, entry{offset, string(key), string(value)}) })
			require.NoError(t, err)
		}
		require.Equal(t, values(want, math.MaxInt64), values(got, math.MaxInt64))
	}
}

// A log with more keys than the table holds takes one run if they can be sorted, and several if the disk is too full.
func TestCompactionSortsManyKeys(t *testing.T) {
	const keys, keysMax = 100, 25
	for _, full := range []bool{false, true} {
		writes := 0
		b := newBench(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, keysFile) {
				writes++
				if full {
					return syscall.ENOSPC
				}
			}
			return nil
		}), func(c *Config) {
			compacting(c)
			c.Settings.Compaction.DirtyRatio, c.Settings.Compaction.keysMax = 0, keysMax
		}).lead(1)
		b.fill(2*keys, keys)
		b.add(1, keyed(batch.NewSpec(), batch.LZ4, slices.Repeat([][2]string{{"k0", "v"}}, 1100)...)) // overflows its bucket
		b.seal()
		all, _ := b.entries(t, 0)
		runs := 0
		for ; b.Compactor.DirtyBytes() > 0; runs++ {
			b.clean(0)
		}
		require.Positive(t, writes)
		require.Equal(t, full, runs > 1)
		got, _ := b.entries(t, 0)
		require.Len(t, got, keys+1)
		require.Equal(t, values(all, math.MaxInt64), values(got, math.MaxInt64))
	}
}

// A compaction that sorts knows records by their position, which shifts when retention frees segments between passes.
func TestRetentionDuringACompactionThatSorts(t *testing.T) {
	const keys, start = 40, 30
	for at, reached := 0, true; reached; at++ {
		b := newBench(t, vfs.NewMem(), func(c *Config) {
			compacting(c)
			c.Settings.Compaction.DirtyRatio, c.Settings.Compaction.keysMax = 0, 2
		}).lead(1)
		b.fill(keys, keys)
		b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{fmt.Sprint("k", keys-1), "newer"}))
		b.seal()
		want, _ := b.entries(t, start)
		want = slices.DeleteFunc(want, func(e entry) bool { return e.offset == keys-1 })
		left := at
		_, err := b.Compactor.Compact(0, b.LEO(), func(bytes int) error {
			left -= min(bytes, 1)
			if left < 0 {
				return b.Retention.DeleteRecordsBefore(start)
			}
			return nil
		})
		if !errors.Is(err, wal.ErrGone) {
			require.NoError(t, err)
		}
		reached = left < 0
		b.clean(0)
		got, _ := b.entries(t, start)
		require.Equal(t, want, got, "retention at step %d", at)
	}
}
