package wal

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Preallocated zeros never overwrite a record. The lengths lie on both sides of the threshold for writing a payload
// without a copy, with and without padding.
func TestPreallocationKeepsRecords(t *testing.T) {
	for _, base := range []int{100, directBytes - 8, directBytes, directBytes + 8, 144504, preallocAppendMax - 16} {
		for extra := range 9 {
			fs := vfs.NewMem()
			l := openT(t, fs, Config{PreallocateBytes: 1 << 20, SegmentBytes: 2 << 20})
			require.NoError(t, l.Append(Record{1, []byte("first")}))
			require.NoError(t, l.Sync()) // from now on zeros are written ahead
			var want [][]byte
			for k := range uint64(12) {
				want = append(want, bytes.Repeat([]byte{byte(k + 1)}, base+extra))
				require.NoError(t, l.Append(Record{k + 2, want[k]}))
				require.NoError(t, l.Sync())
			}
			for range 2 {
				r := l.NewReader(2)
				for k := range want {
					rec, err := r.Next()
					require.NoError(t, err, "length %d, record %d", base+extra, k)
					require.True(t, bytes.Equal(want[k], rec.Payload))
				}
				_, err := r.Next()
				require.ErrorIs(t, err, io.EOF)
				require.NoError(t, r.Close())
				require.NoError(t, l.Close())
				l = openT(t, fs, Config{})
			}
			require.NoError(t, l.Close())
		}
	}
}

// Preallocation is also safe in a log that is never synced. After a crash before any write, recovery finds at least the
// records that a roll had synced.
func TestZerosAhead(t *testing.T) {
	rng := rand.New(rand.NewPCG(4, 4))
	zeroed, images := 0, 0
	for _, most := range []int{200, 9000, longWriteBytes + 500, directBytes + aheadStepLong} {
		mem := vfs.NewMem()
		cfg := Config{PreallocateBytes: preallocDefault, SegmentBytes: 700_000}
		var want []Record
		l := openT(t, vfs.Inject(mem, func(op vfs.Op) error {
			if op.Kind != vfs.OpWrite || op.Off < aheadFromOffset {
				return nil
			}
			if op.Off%aheadStep == 0 && op.Len%aheadStep == 0 {
				zeroed++
			}
			if rng.IntN(6) > 0 {
				return nil
			}
			images++
			r, got, err := recovered(cfg, mem.CrashClone(rng))
			if err != nil {
				return err
			}
			defer abandon(r)
			if !slices.EqualFunc(got, want[:len(got)], sameRecord) {
				return fmt.Errorf("recovered %d records, other ones than were appended", len(got))
			}
			return nil
		}), cfg)
		for bytes := 0; bytes < 1_500_000; {
			n := len(want)
			for range 1 + rng.IntN(1000)*100/most {
				payload := make([]byte, rng.IntN(most))
				for i := range payload {
					payload[i] = byte(len(want) + i | 1)
				}
				bytes += len(payload)
				want = append(want, Record{uint64(len(want)), payload})
			}
			require.NoError(t, l.Append(want[n:]...))
		}
		require.True(t, slices.EqualFunc(want, contents(t, l), sameRecord))
		require.NoError(t, l.Close())
		l, got, err := recovered(cfg, mem)
		require.NoError(t, err)
		require.True(t, slices.EqualFunc(want, got, sameRecord))
		require.NoError(t, l.Close())
	}
	require.Positive(t, zeroed)
	require.Positive(t, images)
}

// Zeros double what is written, so they go only with writes and syncs that they make cheaper.
func TestZerosOnlyWhereTheyPay(t *testing.T) {
	var written atomic.Int64
	l := openT(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite {
			written.Add(int64(op.Len))
		}
		return nil
	}), Config{PreallocateBytes: preallocMin})
	defer l.Close()
	for _, c := range []struct {
		bytes, appends int
		sync           bool
		factor         float64
	}{
		{aheadStepLong, 1, false, 1},
		{40_000, 1, false, 2},
		{40_000, 4, true, 1},
		{10_000, 1, true, 2},
		{150_000, 1, true, 1},
	} {
		const rounds = 3 * syncsAveraged
		payload := make([]byte, c.bytes)
		for i := range 2 * rounds {
			if i == rounds { // the average has settled
				written.Store(0)
			}
			for range c.appends {
				require.NoError(t, l.Append(Record{l.Next(), payload}))
			}
			if c.sync {
				require.NoError(t, l.Sync())
			}
		}
		require.InDelta(t, c.factor, float64(written.Load())/float64(rounds*c.appends*c.bytes), 0.3, "%+v", c)
	}
}

// A log of a few large appends gets no zeros, which a start after a kill would have to read.
func TestNoZerosBehindTheFirstLargeAppend(t *testing.T) {
	fsys := vfs.NewMem()
	l := openT(t, fsys, Config{PreallocateBytes: preallocDefault})
	defer l.Close()
	require.NoError(t, l.Sync()) // from now on zeros are written ahead
	zerosAfter := func(bytes int) int64 {
		require.NoError(t, l.Append(Record{l.Next(), make([]byte, bytes)}))
		require.NoError(t, l.Sync())
		return l.segs[0].fileSize - l.segs[0].end
	}
	require.EqualValues(t, preallocMin, zerosAfter(100))
	require.Zero(t, zerosAfter(preallocMin+100))
	require.Positive(t, zerosAfter(preallocMin))
}

// Recovery verifies a record that is longer than its buffer, at every place, and reads each byte once.
func TestRecoveryOfLongRecords(t *testing.T) {
	const long = 3*scanBufBytes + 5
	mem := vfs.NewMem()
	l := openT(t, mem, Config{})
	defer l.Close()
	require.NoError(t, l.Append(Record{0, []byte("first")}))
	require.NoError(t, l.Sync())
	from, name := l.segs[0].end, l.segs[0].file.name
	require.NoError(t, l.Append(Record{1, bytes.Repeat([]byte{1}, long)}))
	require.NoError(t, l.Sync())
	for _, flipped := range []int64{-1, recHeaderBytes, scanBufBytes - 1, scanBufBytes, 2 * scanBufBytes, recordBytes(long) - 1} {
		disk, want := mem.Clone(), uint64(2)
		if flipped >= 0 {
			f, err := disk.OpenFile(name, os.O_RDWR, 0)
			require.NoError(t, err)
			_, err = f.WriteAt([]byte{2}, from+flipped)
			require.NoError(t, errors.Join(err, f.Close()))
			want = 1
		}
		read := 0
		r := openT(t, vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && op.Name == name {
				read += op.Len
			}
			return nil
		}), Config{})
		require.Equal(t, want, r.Next(), "byte %d", flipped)
		if flipped < 0 {
			require.EqualValues(t, segHeaderBytes+recordBytes(long), read)
		}
		require.NoError(t, r.Close())
	}
}
