package wal

import (
	"bytes"
	"io"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// TestAppendNextIsNext has two readers follow a log that grows and is truncated: one by Next, one mostly by AppendNext.
func TestAppendNextIsNext(t *testing.T) {
	for seed := range uint64(8) {
		rng := rand.New(rand.NewPCG(seed, 0))
		l := openT(t, vfs.NewMem(), Config{SegmentBytes: 600 << 10})
		model, r := l.NewReader(0), l.NewReader(0)
		for step := range 400 {
			switch n := rng.IntN(40); {
			case n < 15:
				size := rng.IntN([]int{3, 100, 3000, 30_000, 120_000}[rng.IntN(5)])
				require.NoError(t, l.Append(recs(step, size, l.Next()+rng.Uint64N(2))...))
				continue
			case n == 15:
				require.NoError(t, l.TruncateAfter(l.Next()-min(l.Next(), 3)))
			case n == 16:
				from := rng.Uint64N(l.Next() + 1)
				model.Seek(from)
				r.Seek(from)
			}
			want, wantErr := model.Next()
			if rng.IntN(8) == 0 {
				got, err := r.Next()
				require.Equal(t, wantErr, err)
				require.True(t, want.Key == got.Key && bytes.Equal(want.Payload, got.Payload), "seed %d step %d", seed, step)
				continue
			}
			if wantErr == nil && rng.IntN(2) == 0 {
				_, _, err := r.AppendNext(nil, len(want.Payload)-1)
				require.ErrorIs(t, err, io.ErrShortBuffer)
			}
			got, key, err := r.AppendNext([]byte("x"), len(want.Payload))
			require.Equal(t, wantErr, err)
			require.True(t, want.Key == key && "x"+string(want.Payload) == string(got), "seed %d step %d", seed, step)
		}
	}
}

// TestAppendNextChecks damages a long record in its header, in the part that is buffered, and in each piece that is
// read directly.
func TestAppendNextChecks(t *testing.T) {
	fs := vfs.NewMem()
	l := openT(t, fs, Config{})
	require.NoError(t, l.Append(recs(0, 200_000, 1)...))
	seg := l.Segments()[0]
	f, err := fs.OpenFile("d/log/"+seg.File, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	flip := func(at int64) {
		var b [1]byte
		_, err := f.ReadAt(b[:], at)
		require.NoError(t, err)
		_, err = f.WriteAt([]byte{b[0] ^ 1}, at)
		require.NoError(t, err)
	}
	for _, at := range []int64{segHeaderBytes + 8, 1000, 100_000, 400_000, seg.Bytes - 1} {
		flip(at)
		r := l.NewReader(0)
		for range 2 {
			out, _, err := r.AppendNext(nil, RecordBytesMax)
			require.ErrorIs(t, err, ErrCorrupt, "at %d", at)
			require.Empty(t, out)
		}
		flip(at)
	}
	r := l.NewReader(0)
	_, _, err = r.AppendNext(nil, RecordBytesMax)
	require.NoError(t, err)
	require.Nil(t, r.buf, "a reader at the end holds a buffer")
	require.NoError(t, f.Truncate(500_000))
	_, _, err = l.NewReader(0).AppendNext(nil, RecordBytesMax)
	require.ErrorIs(t, err, ErrCorrupt)
}
