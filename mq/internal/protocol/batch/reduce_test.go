package batch

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReduce(t *testing.T) {
	var b Builder
	for i, ts := range []int64{50, 90, 70} {
		require.NoError(t, b.Append(ts, []byte{byte(i)}, []byte("value"), []RecordHeader{{Key: "h", Value: []byte{byte(i)}}}))
	}
	s := Spec{BaseOffset: 10, LeaderEpoch: 3, ProducerID: 7, ProducerEpoch: 1, BaseSequence: 20}
	whole := b.Build(s)
	h, err := Check(whole)
	require.NoError(t, err)

	out, n, latest, err := Retain(nil, &h, Section(whole), func(r *Record) bool { return r.Offset != 11 })
	require.NoError(t, err)
	require.EqualValues(t, 2, n)
	require.EqualValues(t, 70, latest)
	reduced := AppendReduced([]byte("before"), h, out, None, n, latest)[6:]
	got, err := Check(reduced)
	require.NoError(t, err)
	require.EqualValues(t, 2, got.Count)
	require.EqualValues(t, 70, got.MaxTimestamp)
	require.Equal(t, h.NextOffset(), got.NextOffset())
	require.Equal(t, h.LastSequence(), got.LastSequence())
	var offsets []int64
	r := NewReader(got, Section(reduced))
	for r.Next() {
		rec := r.Record()
		offsets = append(offsets, rec.Offset, rec.Timestamp, int64(rec.Key[0]))
	}
	require.NoError(t, r.Err())
	require.Equal(t, []int64{10, 50, 0, 12, 70, 2}, offsets)

	out, n, latest, err = Retain(nil, &h, Section(whole), func(*Record) bool { return false })
	require.NoError(t, err)
	empty := AppendReduced(nil, h, out, None, n, latest)
	require.Len(t, empty, HeaderLen)
	got, err = Check(empty)
	require.NoError(t, err)
	require.Zero(t, got.Count)
	require.Equal(t, h.NextOffset(), got.NextOffset())
	require.Equal(t, h.LastSequence(), got.LastSequence())
	require.Equal(t, h.LeaderEpoch, got.LeaderEpoch)
	require.Equal(t, h.MaxTimestamp, got.MaxTimestamp)

	_, _, _, err = Retain(nil, &h, Section(whole)[:20], func(*Record) bool { return true })
	require.ErrorIs(t, err, ErrCorrupt)
}
