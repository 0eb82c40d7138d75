package delay

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

func TestCancellationFormat(t *testing.T) {
	key, value := (&Cancellation{"q", []int64{3, 4, 200}}).Encode()
	require.Equal(t, "strike.v1 \x01q\x03\x00\xc3\x01", string(key)+" "+string(value))
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		want, offset := Cancellation{Queue: []string{"", "mail\xff"}[r.IntN(2)]}, int64(-1)
		for range r.IntN(20) {
			offset += 1 + r.Int64N(1<<r.IntN(40))
			want.Offsets = append(want.Offsets, offset)
		}
		key, value := want.Encode()
		got, ok := CancellationOf(&batch.Record{Key: key, Value: value})
		require.True(t, ok)
		require.Equal(t, want, got)
	}
}

func FuzzCancellationOf(f *testing.F) {
	f.Add([]byte("\x01q\x03\x00\xc3\x01"))
	f.Fuzz(func(t *testing.T, value []byte) {
		s, ok := CancellationOf(&batch.Record{Key: []byte(cancellationKey), Value: value})
		require.True(t, !ok || (slices.IsSorted(s.Offsets) && (len(s.Offsets) == 0 || s.Offsets[0] >= 0)))
	})
}
