package partition

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func emptyDirectory(t *testing.T) *directory {
	cfg := &Config{FS: vfs.NewMem(), Dir: "dir"}
	require.NoError(t, errors.Join(cfg.setDefaults(), vfs.MakeDir(cfg.FS, cfg.Dir)))
	return &directory{cfg: cfg}
}

func TestOlderCheckpointServesAfterATruncation(t *testing.T) {
	files := checkpointFiles{dir: emptyDirectory(t), newestEnd: noCheckpoint}
	for _, end := range []int64{10, 20, 30, 30} {
		require.NoError(t, files.write(newState(end, 0).encode(), end))
	}
	for _, c := range []struct{ end, left int64 }{{30, 30}, {29, 20}, {19, -1}} {
		require.NoError(t, files.dropAbove(c.end))
		require.Equal(t, c.left, files.newestEnd)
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

// bareStore returns the store of an empty log, without a Partition.
func bareStore(t *testing.T) *logStore {
	store := newLogStore(*emptyDirectory(t).cfg, &liveState{state: newState(0, indexBytes)})
	t.Cleanup(func() {
		if l := store.log.Load(); l != nil {
			require.NoError(t, l.Close())
		}
	})
	return store
}

func TestStoreIsDirtyOnDiskBeforeAChange(t *testing.T) {
	store := bareStore(t)
	store.live.leo.Store(7)
	l, err := store.prepareWrite(0)
	require.NoError(t, err)
	require.EqualValues(t, 7, l.Next())

	b, err := vfs.ReadFile(store.cfg.FS, store.dir.path(metaFile), smallFileMax)
	require.NoError(t, err)
	m, err := decodeMeta(b)
	require.NoError(t, err)
	require.True(t, m.dirty)
}

func TestStoreReportsOnlyItsFirstFailure(t *testing.T) {
	store, reports := bareStore(t), 0
	store.cfg.OnError = func(error) { reports++ }
	require.ErrorIs(t, store.fail(io.ErrShortWrite), io.ErrShortWrite)
	require.ErrorIs(t, store.fail(io.EOF), io.ErrShortWrite)
	require.ErrorIs(t, store.usable(), io.ErrShortWrite)
	require.Equal(t, 1, reports)
}

func TestCheckpointWaitsForEnoughBytes(t *testing.T) {
	store := bareStore(t)
	cp := Checkpointer{store: store, live: store.live, files: checkpointFiles{dir: &store.dir, newestEnd: noCheckpoint}}
	for _, newest := range []int64{-1, 2, 2, 4} {
		store.live.state.end++
		cp.appended(50)
		require.NoError(t, cp.writeIfGrownBy(100))
		require.Equal(t, newest, cp.files.newestEnd)
	}
}

func TestMarkerAfterATruncationIsNotYetStable(t *testing.T) {
	tx := Transactions{live: &liveState{state: newState(0, indexBytes)}}
	require.EqualValues(t, 100, tx.LastStable(100))
	tx.truncatedLocked(10)

	tx.live.state.txns.begin(10)
	tx.live.state.txns.end(1, 10, 20, batch.Commit)
	tx.forgetReplicatedLocked()
	require.EqualValues(t, 10, tx.LastStable(20))
	require.EqualValues(t, 21, tx.LastStable(21))
}

func TestRetentionFreesSegmentsOnceTheyAreUnpinned(t *testing.T) {
	store := bareStore(t)
	l, err := store.prepareWrite(0)
	require.NoError(t, err)
	for offset := range int64(4) {
		require.NoError(t, errors.Join(l.Append(wal.Record{Key: uint64(offset), Payload: placed(offset, 0, 1)}), l.Roll(), l.Sync()))
	}
	store.live.leo.Store(4)

	pins := &pinSet{live: store.live, all: []*Pin{{from: 1}}}
	ret := Retention{store: store, live: store.live, checkpoints: &Checkpointer{store: store, live: store.live}, cursors: new(cursorCache), pins: pins}
	require.NoError(t, ret.DeleteRecordsBefore(3))
	require.EqualValues(t, 3, store.meta.logStart)
	require.EqualValues(t, 1, l.Segments()[0].First)

	pins.all = nil
	ret.freeUnpinned()
	require.EqualValues(t, 3, l.Segments()[0].First)
}

func TestOnlyBatchesAheadOfTheClockAreClamped(t *testing.T) {
	now := time.Now().UnixMilli()
	headers := []batch.Header{{BaseOffset: 1, MaxTimestamp: now}, {BaseOffset: 2, MaxTimestamp: 2 * now}}
	for _, callersTime := range []int64{timeUnknown, now} {
		store := ageStore{dir: emptyDirectory(t)}
		require.NoError(t, store.clampFuture(headers, callersTime))
		require.EqualValues(t, 2, store.cached.Load().clampFrom)
	}

	withoutClock := ageStore{}
	require.NoError(t, withoutClock.clampFuture(headers[:1], now), "the caller's time is enough")
}
