package transfer

import (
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
		m, twin := offsetMap{start: start, end: start}, offsetMap{start: start, end: start}
		var list []int64
		for range 10 {
			from := max(m.end-rng.Int64N(4), start)
			m.cut(from)
			list = list[:from-start]
			for range rng.IntN(8) {
				list = append(list, m.sourceEnd()+rng.Int64N(5)/3*2)
				m.add(list[len(list)-1], 1)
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
	require.Equal(t, &partition{TopicPartition: tp, offsetMap: offsetMap{3, 6, []run{{5, 3, 2}, {9, 5, 1}}}, sourceID: "a", targetID: "b", sure: 4}, j.partitions[tp])
	require.ErrorContains(t, j.apply([]byte(`{"version":2}`)), "its version is 2")
}

func FuzzOffsetMap(f *testing.F) {
	f.Add(int64(1), []byte{5, 2, 2, 1})
	f.Fuzz(func(t *testing.T, from int64, runs []byte) {
		var m, again offsetMap
		m.add(1, 2)
		if m.decode(from, runs) == nil && m.sourceEnd() < offsetMax {
			require.NoError(t, again.decode(0, m.encode(0)))
			require.True(t, slices.Equal(m.runs, again.runs))
		}
	})
}
