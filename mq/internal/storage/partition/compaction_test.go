package partition

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/superseded"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestCompactionRulesForARecord(t *testing.T) {
	key, value, hasher := []byte("key"), []byte("value"), superseded.NewHasher()
	for name, r := range map[string]struct {
		record batch.Record
		stays  bool
		erased int64
	}{
		"superseded":           {batch.Record{Offset: 1, Key: key, Value: value}, false, 0},
		"the last of its key":  {batch.Record{Offset: 2, Key: key, Value: value}, true, 0},
		"without a key":        {batch.Record{Offset: 1}, true, 0},
		"an expired tombstone": {batch.Record{Offset: 4, Key: key}, false, 5},
		"a recent tombstone":   {batch.Record{Offset: 5, Key: key}, true, 0},
	} {
		c := compaction{
			settings: &Settings{}, expiredBelow: 5, keysScannedTo: 10, end: 10,
			hasher: hasher, lastOffsetOfKey: map[superseded.Hash]int64{hasher.Hash(key): 2},
		}
		require.Equal(t, r.stays, c.keeps(&r.record), name)
		require.Equal(t, r.erased, c.erased, name)
	}
}

// A run needs only a wal. Of the emptied batches it keeps those that begin a leader epoch.
func TestCompactionOfABareLog(t *testing.T) {
	l, err := wal.Open("log", wal.Config{FS: vfs.NewMem()})
	require.NoError(t, err)
	defer l.Close()
	for offset, epoch := range []int32{1, 1, 2, 2, 2} {
		require.NoError(t, l.Append(wal.Record{Key: uint64(offset), Payload: placed(int64(offset), epoch, 1)}))
	}
	require.NoError(t, errors.Join(l.Roll(), l.Sync()))

	c := compaction{log: l, settings: &Settings{}, closed: func() bool { return false }, pace: free, lastBase: 4, end: 5}
	require.False(t, c.plan(l.Segments(), nil, 4, false), "the segment reaches above the high watermark")
	require.True(t, c.plan(l.Segments(), nil, 5, false))
	r, err := l.NewTailReplacement(0, 4)
	require.NoError(t, err)
	require.NoError(t, errors.Join(c.findSupersededInMemory(), c.copyTo(r), r.Commit()))

	counts := map[int64]int32{}
	require.NoError(t, c.each(0, func(h *batch.Header, _ []byte) (bool, error) {
		counts[h.BaseOffset] = h.Count
		return true, nil
	}))
	require.Equal(t, map[int64]int32{0: 0, 2: 0, 4: 1}, counts)
}
