package damagedlog

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// placed returns a batch of n records as a leader stores it.
func placed(t *testing.T, offset int64, epoch int32, n int) []byte {
	var b batch.Builder
	for range n {
		require.NoError(t, b.Append(1000, []byte("key"), []byte("value"), nil))
	}
	spec := batch.NewSpec()
	spec.BaseOffset, spec.LeaderEpoch = offset, epoch
	return b.Build(spec)
}

// logOf returns an open log with these batches.
func logOf(t *testing.T, fsys vfs.FS, dir string, batches ...[]byte) *partition.Partition {
	p, err := partition.Open(partition.Config{FS: fsys, Dir: dir, TopicID: [16]byte{1}})
	require.NoError(t, err)
	t.Cleanup(p.Abort)
	require.NoError(t, p.Follow(9))
	_, err = p.AppendAsFollower(9, slices.Concat(batches...))
	require.NoError(t, err)
	require.NoError(t, p.Flush())
	return p
}

func TestReader(t *testing.T) {
	mem := vfs.NewMem()
	old := [][]byte{placed(t, 0, 1, 2), placed(t, 2, 1, 2), placed(t, 4, 3, 2), placed(t, 8, 3, 2)}
	logOf(t, mem, "old", old...).Abort()
	r := Open(mem, "old")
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

	records, err := r.Read(nil, 2, 1<<20, 3)
	require.NoError(t, err)
	require.Equal(t, old[1], records, "the batch of a single record that a compacted log lacks")

	for dir, c := range map[string]struct {
		log       [][]byte
		from, end int64
	}{
		"equal":    {old, 0, 0},
		"gap":      {[][]byte{old[0], old[2], old[3]}, 2, 4},
		"thinned":  {[][]byte{old[0], batch.AppendReduced(nil, headerOf(t, placed(t, 2, 1, 1)), nil, batch.None, 0, 0), old[2], old[3]}, 2, 4},
		"shorter":  {old[:3], 8, 10},
		"diverged": {[][]byte{old[0], old[1], placed(t, 4, 4, 20)}, 4, 10},
	} {
		var missing Missing
		next, err := r.Compare(logOf(t, mem, dir, c.log...), &missing, 0, 1<<20, false)
		require.NoError(t, err)
		require.Equal(t, []int64{c.from, c.end, math.MaxInt64}, []int64{missing.From, missing.End, next}, dir)
		require.Equal(t, c.from == 2, missing.Gaps, dir)
	}
}

// A record whose absence compaction explains is not missing. A key's last record or a marker is, since only a salvage
// removes those.
func TestCompareTellsASalvageFromCompaction(t *testing.T) {
	record := func(offset int64, key string, producer int64) []byte {
		var b batch.Builder
		require.NoError(t, b.Append(0, []byte(key), []byte("value"), nil))
		spec := batch.NewSpec()
		spec.BaseOffset, spec.LeaderEpoch = offset, 1
		if producer > 0 {
			spec.ProducerID, spec.ProducerEpoch, spec.BaseSequence, spec.Attributes = producer, 0, 0, batch.Transactional
		}
		return b.Build(spec)
	}
	marker := func(offset, producer int64, how batch.ControlType) []byte {
		return batch.AppendMarker(nil, batch.Spec{BaseOffset: offset, LeaderEpoch: 1, ProducerID: producer}, batch.Marker{Type: how})
	}
	old := [][]byte{
		record(0, "first", 0), record(1, "a", 0), record(2, "b", 0), record(3, "c", 7), marker(4, 7, batch.Commit),
		record(5, "b", 8), marker(6, 8, batch.Abort), record(7, "a", 0),
	}
	with := func(offset int, b []byte) [][]byte { return slices.Replace(slices.Clone(old), offset, offset+1, b) }
	mem := vfs.NewMem()
	logOf(t, mem, "old", old...).Abort()
	r := Open(mem, "old")
	defer r.Close()
	for dir, c := range map[string]struct {
		log     [][]byte
		missing partition.Range
	}{
		"superseded":                 {with(1, nil), partition.Range{}},
		"superseded later":           {append(with(2, nil), record(8, "b", 0)), partition.Range{}},
		"aborted":                    {with(5, batch.AppendReduced(nil, headerOf(t, old[5]), nil, batch.None, 0, 0)), partition.Range{}},
		"followed by an aborted one": {with(2, nil), partition.Range{From: 2, End: 3}},
		"followed by an open one":    {append(with(2, nil), record(8, "b", 9)), partition.Range{From: 2, End: 3}},
		"a marker is missing":        {with(4, nil), partition.Range{From: 4, End: 5}},
		"a marker is another":        {with(4, marker(4, 7, batch.Abort)), partition.Range{From: 4, End: 5}},
	} {
		log, missing, next := logOf(t, mem, dir, c.log...), Missing{}, int64(0)
		for next < math.MaxInt64 {
			var err error
			next, err = r.Compare(log, &missing, next, 1, true)
			require.NoError(t, err)
		}
		require.Equal(t, c.missing, missing.Range, dir)
		require.Equal(t, c.missing.End > 0, missing.Gaps, dir)
	}
}

func headerOf(t *testing.T, b []byte) batch.Header {
	h, err := batch.ParseHeader(b)
	require.NoError(t, err)
	return h
}
