package partition

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func emptyDirectory(t *testing.T) *directory {
	cfg := &Config{FS: vfs.NewMem(), Dir: "dir"}
	require.NoError(t, errors.Join(cfg.setDefaults(), vfs.MakeDir(cfg.FS, cfg.Dir)))
	return &directory{cfg: cfg}
}

func TestOlderCheckpointServesAfterATruncation(t *testing.T) {
	files := checkpointFiles{dir: emptyDirectory(t), newest: -1}
	for _, end := range []int64{10, 20, 30, 30} {
		require.NoError(t, files.write(newState(end, 0).encode(), end))
	}
	for _, c := range []struct{ end, left int64 }{{30, 30}, {29, 20}, {19, -1}} {
		require.NoError(t, files.dropAbove(c.end))
		require.Equal(t, c.left, files.newest)
	}
}

func TestTruncatedAgesAreStored(t *testing.T) {
	store := ageStore{dir: emptyDirectory(t)}
	require.NoError(t, store.update(func(a *ages) { a.stamps = []stamp{{10, 1}, {20, 2}, {30, 3}} }))
	require.NoError(t, store.truncate(15))

	reopened := ageStore{dir: store.dir}
	a, err := reopened.load()
	require.NoError(t, err)
	require.Equal(t, []stamp{{10, 1}, {15, 2}}, a.stamps)
}

func TestPendingSyncsKeepTheirOrderAndFollowATruncation(t *testing.T) {
	var q pendingSyncs
	for end := range int64(200) {
		q.push(end)
	}
	q.truncate(150)
	for end := range int64(200) {
		require.Equal(t, min(end, 150), q.pop())
	}
	require.Empty(t, q.ends)
}

func TestFullCursorCacheGivesUpItsOldest(t *testing.T) {
	var cache cursorCache
	for offset := range int64(cursorsMax + 1) {
		require.Equal(t, offset < cursorsMax, cache.put(&cursor{next: offset}))
	}
	oldest, _ := cache.take(99)
	require.Zero(t, oldest.next)
	none, _ := cache.take(99)
	require.Nil(t, none)
	exact, _ := cache.take(2)
	require.EqualValues(t, 2, exact.next)

	require.Len(t, cache.invalidate(), cursorsMax-2)
	require.False(t, cache.put(exact), "it was in use during a truncation")
	_, gen := cache.take(0)
	cache.close()
	require.False(t, cache.put(&cursor{gen: gen}))
}

func TestSegmentDatedAheadAgesFromNow(t *testing.T) {
	var times segmentTimes
	segments := []wal.SegmentInfo{{ID: 1, FirstAppend: 9000}}
	require.False(t, times.rollDue(segments, 100, 1000, 0))
	require.False(t, times.rollDue(segments, 100, 1099, 0))
	require.True(t, times.rollDue(segments, 100, 1100, 0))
}
