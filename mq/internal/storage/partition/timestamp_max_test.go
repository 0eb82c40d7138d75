package partition

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestOffsetOfMaxTimestamp(t *testing.T) {
	for _, drift := range []int64{10, 0, -10} { // times rise, stay about the same, or fall
		rng := rand.New(rand.NewPCG(5, uint64(drift)))
		b := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings.SegmentBytes = 16 << 10 }).lead(0)
		var times []int64
		for i := range int64(60) {
			n, ts := 1+rng.IntN(5), 1000+i*drift+rng.Int64N(40)
			for j := range n {
				times = append(times, ts+int64(j))
			}
			b.add(0, build(batch.NewSpec(), n, 200, ts, batch.None))
		}
		require.Greater(t, len(b.state().timeIndex), 5)
		for start := int64(0); start < b.LEO(); start += 23 {
			require.NoError(t, b.Retention.DeleteRecordsBefore(start))
			var want Found
			for upTo := start; upTo <= b.LEO(); upTo++ {
				got, ok, err := b.Reader.OffsetOfMaxTimestamp(upTo)
				require.NoError(t, err)
				require.Equal(t, upTo > start, ok)
				if ok {
					require.Equal(t, want, got, "from %d to %d", start, upTo)
				}
				if upTo < b.LEO() && times[upTo] > want.Timestamp {
					want = Found{Offset: upTo, Timestamp: times[upTo]}
				}
			}
		}
	}
}
