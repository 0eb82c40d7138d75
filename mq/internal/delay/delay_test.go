package delay

import (
	"encoding/hex"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// Package mqsim/queuesim runs schedules under faults.

func message(t *testing.T, wait, partition string) batch.Record {
	var b batch.Builder
	require.NoError(t, b.Append(1000, nil, nil, []batch.RecordHeader{
		{Key: HeaderTopic, Value: []byte("t")}, {Key: HeaderWait, Value: []byte(wait)}, {Key: HeaderPartition, Value: []byte(partition)},
	}))
	h, whole, _, _ := batch.Cut(b.Build(batch.NewSpec()))
	r := batch.NewReader(h, batch.Section(whole))
	require.True(t, r.Next())
	return r.Record()
}

func FuzzAddress(f *testing.F) {
	f.Add("5", "0")
	f.Add("9223372036854775807", "0")
	f.Add("-5", "2147483648")
	f.Fuzz(func(t *testing.T, wait, partition string) {
		r := message(t, wait, partition)
		a, ok := AddressOf(&r)
		require.True(t, !ok || a.Due > r.Timestamp && a.Partition >= 0)
	})
}

func TestStoredFormat(t *testing.T) {
	p := Progress{1, Cut{2, 3}, Cut{4, 5}, 6}
	require.Equal(t, strings.ReplaceAll("_1_2_3_4_5_6", "_", "000000000000000"), hex.EncodeToString(p.Encode()))
}

func TestAMillionWaitInFewSpans(t *testing.T) {
	s, r := New(Limits{Spans: 1000}, Progress{}), message(t, "5", "0")
	g := &share.Page{Records: make([]share.Record, 1000)}
	for g.To < 1_000_000 {
		for i := range g.Records {
			r.Offset = g.To
			g.Records[i].Record = r
			g.To++
		}
		s.Index(g)
	}
	require.LessOrEqual(t, len(s.spans), 1000)
	waiting := int64(0)
	for _, span := range s.spans {
		require.LessOrEqual(t, span.count, int64(4096))
		waiting += span.count
	}
	require.Equal(t, g.To, waiting)
}
