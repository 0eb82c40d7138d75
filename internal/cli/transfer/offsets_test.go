//go:build integration

package transfer

import (
	"encoding/base64"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// The map, and one that is kept up to date by its encoding, say what a plain list of offsets says.
func TestOffsetMap(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		start := rng.Int64N(3)
		m, twin := offsetMap{targetStart: start, targetEnd: start}, offsetMap{targetStart: start, targetEnd: start}
		var list []int64
		for range 10 {
			from := max(m.targetEnd-rng.Int64N(4), start)
			m.truncate(from)
			list = list[:from-start]
			for range rng.IntN(8) {
				list = append(list, m.sourceEnd()+rng.Int64N(5)/3*2)
				m.addCopies(list[len(list)-1], 1)
			}
			require.NoError(t, twin.decode(from, m.encode(from)), "seed %d", seed)
		}
		for source := range m.sourceEnd() + 2 {
			i, there := slices.BinarySearch(list, source)
			target, exact := twin.toTarget(source)
			require.True(t, target == start+int64(i) && exact == there && (!there || twin.toSource(target) == source), "seed %d, offset %d", seed, source)
		}
	}
}

// goldenEntry has the source's offsets 5, 6 and 9 at 3, 4 and 5.
const goldenEntry = `{"source":"a","target":"b","topic":"t","partition":1,"whole":true,"from":3,"runs":"BQICAQ==","sure":4}`

func TestJournalFormat(t *testing.T) {
	j := journal{partitions: map[mq.TopicPartition]*partition{}}
	require.NoError(t, j.apply([]byte(goldenEntry)))
	tp := mq.TopicPartition{Topic: "t", Partition: 1}
	require.Equal(t, &partition{TopicPartition: tp, offsetMap: offsetMap{3, 6, []run{{5, 3, 2}, {9, 5, 1}}}, sourceID: "a", targetID: "b", confirmedEnd: 4}, j.partitions[tp])
	require.ErrorContains(t, j.apply([]byte(`{"version":2}`)), "its version is 2")
}

// The target has delivered messages of its own at offsets 1 and 3.
func TestJournalFormatWithHandovers(t *testing.T) {
	j := journal{partitions: map[mq.TopicPartition]*partition{}}
	const runs = "AAEBAAEBAQA="
	require.NoError(t, j.apply([]byte(`{"version":2,"handovers":[{"id":"0/7","topic":"t","digest":"d","due":9,"sure":true,"source":-1,"target":1}]}`)))
	require.NoError(t, j.apply([]byte(`{"topic":"t","whole":true,"runs":"`+runs+`","sure":4}`)))
	tp := mq.TopicPartition{Topic: "t"}
	require.Equal(t, offsetMap{0, 4, []run{{0, 0, 1}, {2, 2, 1}}}, j.partitions[tp].offsetMap)
	require.Equal(t, runs, base64.StdEncoding.EncodeToString(j.partitions[tp].encode(0)))
	require.Equal(t, &handover{ID: "0/7", Topic: "t", Digest: "d", Due: 9, Confirmed: true, Source: undelivered, Target: 1}, j.handovers.inPartition(tp).target.deliveredAt[1])
	require.Equal(t, "GbECRve1SjUYYDByOC9vew", digestOf(&mq.Record{Value: []byte("v"), Headers: []mq.Header{{Key: "h"}, {Key: headerWait}}}))
}

func FuzzOffsetMap(f *testing.F) {
	f.Add(int64(1), []byte{5, 2, 2, 1})
	f.Fuzz(func(t *testing.T, from int64, runs []byte) {
		var m, again offsetMap
		m.addCopies(1, 2)
		if m.decode(from, runs) == nil && max(m.sourceEnd(), m.targetEnd) < offsetMax {
			require.NoError(t, again.decode(0, m.encode(0)))
			require.True(t, slices.Equal(m.runs, again.runs) && m.targetEnd == again.targetEnd)
		}
	})
}
