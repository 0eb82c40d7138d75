package batch_test

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// readAll reads the records as a consumer does. It is the reference for Inspect.
func readAll(h batch.Header, section []byte) (earliest, latest int64, ok bool) {
	earliest, latest = math.MaxInt64, math.MinInt64
	want := h.BaseOffset
	r := batch.NewReader(h, section)
	for ; r.Next(); want++ {
		if r.Record().Offset != want {
			return 0, 0, false
		}
		earliest, latest = min(earliest, r.Record().Timestamp), max(latest, r.Record().Timestamp)
	}
	return earliest, latest, r.Err() == nil && want > h.BaseOffset && want == h.NextOffset()
}

func agree(t *testing.T, h batch.Header, section []byte) bool {
	t.Helper()
	wantEarliest, wantLatest, ok := readAll(h, section)
	earliest, latest, err := batch.Inspect(&h, section)
	if !ok {
		require.ErrorIs(t, err, batch.ErrCorrupt, "%x", section)
		return false
	}
	require.NoError(t, err, "%x", section)
	require.Equal(t, wantEarliest, earliest)
	require.Equal(t, wantLatest, latest)
	return true
}

// TestInspect checks that the timestamps in the header do not affect the result.
func TestInspect(t *testing.T) {
	var b batch.Builder
	three(t, &b)
	out := b.Build(spec())
	batch.SetMaxTimestamp(out, batch.NoTimestamp)
	h, err := batch.Check(out)
	require.NoError(t, err)
	earliest, latest, err := batch.Inspect(&h, batch.Section(out))
	require.NoError(t, err)
	require.EqualValues(t, int64(1700000000100), earliest)
	require.EqualValues(t, int64(1700000000999), latest)

	batch.SetLogAppendTime(out, 5)
	h, err = batch.Check(out)
	require.NoError(t, err)
	earliest, latest, err = batch.Inspect(&h, batch.Section(out))
	require.NoError(t, err)
	require.EqualValues(t, 5, earliest)
	require.EqualValues(t, 5, latest)
}

// TestInspectRefuses checks that each error names the defect.
func TestInspectRefuses(t *testing.T) {
	var b batch.Builder
	three(t, &b)
	good := b.Build(batch.NewSpec())
	h, err := batch.Check(good)
	require.NoError(t, err)
	for want, c := range map[string]func(h *batch.Header, section []byte) []byte{
		"2 records, last offset delta 2": func(h *batch.Header, s []byte) []byte { h.Count = 2; return s },
		"0 records":                      func(h *batch.Header, s []byte) []byte { h.Count, h.LastOffsetDelta = 0, -1; return s },
		"record length":                  func(h *batch.Header, s []byte) []byte { h.Count, h.LastOffsetDelta = 4, 3; return s },
		"bytes after the last record":    func(h *batch.Header, s []byte) []byte { h.Count, h.LastOffsetDelta = 2, 1; return s },
		"record of length":               func(_ *batch.Header, s []byte) []byte { s[4] = 100; return s }, // the first key's
		"offset delta 1, want 0":         func(_ *batch.Header, s []byte) []byte { s[3] = 2; return s },
		"timestamp delta":                func(h *batch.Header, s []byte) []byte { h.BaseTimestamp = math.MaxInt64; return s },
	} {
		h := h
		section := c(&h, bytes.Clone(batch.Section(good)))
		_, _, err := batch.Inspect(&h, section)
		require.ErrorIs(t, err, batch.ErrCorrupt)
		require.ErrorContains(t, err, want)
	}
}

// TestInspectAgrees changes bytes of good batches: Inspect takes what a Reader
// reads, and nothing else.
func TestInspectAgrees(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	var b batch.Builder
	taken, refused := 0, 0
	for range 20_000 {
		b.Reset()
		for range 1 + rng.IntN(4) {
			var hs []batch.RecordHeader
			for range rng.IntN(3) {
				hs = append(hs, batch.RecordHeader{Key: "key"[:rng.IntN(4)], Value: make([]byte, rng.IntN(3))})
			}
			value := make([]byte, rng.IntN(3)*rng.IntN(100))
			require.NoError(t, b.Append(rng.Int64N(1<<uint(1+rng.IntN(40))), nil, value, hs))
		}
		out := b.Build(spec())
		h, err := batch.Check(out)
		require.NoError(t, err)
		section := bytes.Clone(batch.Section(out))
		for range rng.IntN(3) {
			section[rng.IntN(len(section))] = byte(rng.Uint32()) >> rng.IntN(8)
		}
		if agree(t, h, section) {
			taken++
		} else {
			refused++
		}
	}
	require.Greater(t, taken, 1000)
	require.Greater(t, refused, 1000)
}

func FuzzInspect(f *testing.F) {
	var b batch.Builder
	three(f, &b)
	f.Add(int32(3), int64(0), batch.Section(b.Build(spec())))
	f.Add(int32(1), int64(math.MaxInt64), []byte{12, 0, 2, 0, 1, 1, 0})
	f.Add(int32(1), int64(0), append([]byte{60, 0, 0, 0, 1, 1, 2}, binary.AppendVarint(nil, math.MinInt64)...))
	f.Fuzz(func(t *testing.T, count int32, base int64, section []byte) {
		// A guard behind the section: nothing beyond its end is looked at.
		room := append(bytes.Clone(section), 0, 0, 0, 0, 0, 0, 0, 0)[:len(section)]
		agree(t, batch.Header{Count: count, LastOffsetDelta: count - 1, BaseTimestamp: base}, room)
		if count > 0 {
			agree(t, batch.Header{Count: count, LastOffsetDelta: count, BaseTimestamp: base}, room)
		}
	})
}

func BenchmarkInspect(b *testing.B) {
	out := filled(b, 1<<20)
	h, err := batch.Check(out)
	require.NoError(b, err)
	b.SetBytes(int64(len(out)))
	b.ReportAllocs()
	for b.Loop() {
		if _, _, err := batch.Inspect(&h, batch.Section(out)); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(h.Count), "ns/record")
}
