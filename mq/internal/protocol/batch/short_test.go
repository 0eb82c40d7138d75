package batch

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReadShortIsRead gives both ways of reading the same records, whole and damaged.
func TestReadShortIsRead(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	number := func() int64 { return rng.Int64N(1 << rng.IntN(16)) }
	bytes := func() []byte {
		if rng.IntN(3) == 0 {
			return nil
		}
		return make([]byte, number())
	}
	taken := 0
	for range 20_000 {
		b := appendRecord(nil, number()-1, number(), bytes(), bytes(), make([]RecordHeader, rng.IntN(8)/7))
		b = append(b, make([]byte, rng.IntN(3))...)
		switch rng.IntN(4) {
		case 0:
			b[rng.IntN(min(len(b), 12))] ^= 1 << rng.IntN(8)
		case 1:
			b = b[:rng.IntN(len(b))]
		}
		short := NewReader(Header{LastOffsetDelta: 20_000, BaseTimestamp: math.MaxInt64 - 5000, Attributes: Attributes(rng.IntN(2)) * LogAppendTime}, b)
		short.last = rng.Int64N(3) - 1
		long := short
		if short.readShort() {
			taken++
			require.True(t, long.read(), "%x", b)
		}
		require.Equal(t, long, short)
	}
	require.Greater(t, taken, 2000)
}
