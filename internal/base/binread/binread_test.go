package binread_test

import (
	"encoding/binary"
	"errors"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/binread"
)

var errMalformed = errors.New("malformed")

// The fields come back as they were written, and every shorter input is an error.
func FuzzRoundTrip(f *testing.F) {
	for _, n := range []int64{0, -1, 300, math.MinInt64, math.MaxInt64} {
		f.Add(n, "text")
	}
	f.Fuzz(func(t *testing.T, n int64, text string) {
		b := binary.BigEndian.AppendUint16([]byte{byte(n)}, uint16(n))
		b = binary.BigEndian.AppendUint32(b, uint32(n))
		b = binary.BigEndian.AppendUint64(b, uint64(n))
		b = binary.AppendVarint(b, n)
		b = append(binary.AppendUvarint(b, uint64(len(text))), text...)

		for size := range len(b) + 1 {
			r := binread.New(b[:size], errMalformed)
			got := []any{r.Uint8(), r.Uint16(), r.Uint32(), r.Uint64(), r.Varint(), string(r.Bytes(r.Count(1)))}
			require.Zero(t, r.Len())
			if size < len(b) {
				require.ErrorIs(t, r.Err(), errMalformed)
				continue
			}
			require.NoError(t, r.Err())
			require.Equal(t, []any{uint8(n), uint16(n), uint32(n), uint64(n), n, text}, got)
		}
	})
}

func TestFirstErrorEndsTheReading(t *testing.T) {
	for name, read := range map[string]func(*binread.Reader) int64{
		"negative size":   func(r *binread.Reader) int64 { return int64(len(r.Bytes(-1))) },
		"above the limit": func(r *binread.Reader) int64 { return r.UpTo(1) },
		"negative limit":  func(r *binread.Reader) int64 { return r.UpTo(-1) },
		"list too long":   func(r *binread.Reader) int64 { return r.Count(2) },
	} {
		r := binread.New([]byte{2, 7, 7, 7}, errMalformed)
		require.Zero(t, read(&r), name)
		require.Zero(t, r.Uint8(), name)
		r.Fail(errors.New("later"))
		require.ErrorIs(t, r.Err(), errMalformed, name)
	}
}
