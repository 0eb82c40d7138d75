package partition

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// logOf returns an open log with these batches.
func logOf(t *testing.T, fsys vfs.FS, dir string, batches ...[]byte) *Partition {
	p, err := Open(Config{FS: fsys, Dir: dir, TopicID: [16]byte{1}})
	require.NoError(t, err)
	t.Cleanup(p.Abort)
	require.NoError(t, p.Follow(9))
	_, err = p.AppendAsFollower(9, slices.Concat(batches...))
	require.NoError(t, err)
	require.NoError(t, p.Flush())
	return p
}

func TestRemnant(t *testing.T) {
	mem := vfs.NewMem()
	old := [][]byte{placed(0, 1, 2), placed(2, 1, 2), placed(4, 3, 2), placed(8, 3, 2)}
	logOf(t, mem, "old", old...).Abort()
	r := OpenRemnant(mem, "old")
	defer r.Close()
	for _, c := range []struct {
		why       string
		end       int64
		lastEpoch int32
		want      [][]byte
	}{
		{"the batch before has the last epoch", 4, 1, old[2:3]},
		{"it has that epoch itself, and a gap ends it", 2, 1, old[1:3]},
		{"the logs may differ below", 4, 2, nil},
		{"an empty log starts inside a batch", 3, -1, old[1:3]},
		{"inside a batch", 3, 1, nil},
		{"at a gap", 6, 3, nil},
		{"at the end", 10, 3, nil},
	} {
		records, err := r.Continuation(c.end, c.lastEpoch, 1<<20)
		require.NoError(t, err)
		require.True(t, slices.Equal(slices.Concat(c.want...), records), c.why)
	}

	for dir, c := range map[string]struct {
		log       [][]byte
		from, end int64
	}{
		"equal":    {old, 0, 0},
		"gap":      {[][]byte{old[0], old[2], old[3]}, 2, 4},
		"thinned":  {[][]byte{old[0], emptyBatch(2, 1, 0), old[2], old[3]}, 2, 4},
		"shorter":  {old[:3], 8, 10},
		"diverged": {[][]byte{old[0], old[1], placed(4, 4, 20)}, 4, 10},
	} {
		var lack Lack
		next, err := r.Lacking(logOf(t, mem, dir, c.log...), &lack, 0, 1<<20, true)
		require.NoError(t, err)
		require.Equal(t, []int64{c.from, c.end, math.MaxInt64}, []int64{lack.From, lack.End, next}, dir)
		require.Equal(t, c.from == 2, lack.Gaps, dir)
	}
}
