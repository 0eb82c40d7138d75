package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// randomCluster returns up to eight brokers in any state, and partitions that were placed without regard to racks.
func randomCluster(rng *rand.Rand) (brokers Brokers, partitions []Partition) {
	size, racks := 1+rng.IntN(8), 1+rng.IntN(4)
	brokers.Racks = map[int32]string{}
	for id := range int32(size) {
		brokers.Racks[id] = fmt.Sprint("rack-", rng.IntN(racks))
		if rng.IntN(4) > 0 {
			brokers.Live = append(brokers.Live, id)
		}
		if rng.IntN(4) == 0 {
			brokers.Leaving = append(brokers.Leaving, id)
		}
	}

	for i := range int32(30) {
		p := Partition{Index: i, Wanted: rng.IntN(5)}
		p.Least = rng.IntN(p.Wanted + 1)
		for _, id := range rng.Perm(size)[:1+rng.IntN(min(size, 4))] {
			p.Replicas = append(p.Replicas, int32(id))
		}
		partitions = append(partitions, p)
	}
	return brokers, partitions
}

func TestPlansConverge(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-1000", "1-200") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			brokers, partitions := randomCluster(rng)
			movesMax := 1 + rng.IntN(40)
			moved := map[int32]bool{}
			moves, blocked := Plan(brokers, partitions, movesMax)
			for len(moves) > 0 {
				require.LessOrEqual(t, len(moves), movesMax)
				for _, m := range moves {
					require.False(t, moved[m.Index], "one move is enough")
					moved[m.Index] = true
					requireGoodMove(t, brokers, partitions[m.Index], m.Replicas)
					partitions[m.Index].Replicas = m.Replicas
				}
				moves, blocked = Plan(brokers, partitions, movesMax)
			}

			live := without(brokers.Live, brokers.Leaving)
			for _, p := range partitions {
				kept, free := without(p.Replicas, brokers.Leaving), without(live, p.Replicas)
				if slices.ContainsFunc(blocked, func(b Partition) bool { return b.Index == p.Index }) {
					require.True(t, len(kept)+len(free) < p.Least || len(live) == 0, "%v is blocked needlessly", p)
				} else if p.Wanted > 0 {
					require.Equal(t, kept, p.Replicas)
					require.True(t, len(kept) >= p.Wanted || len(free) == 0, "%v lacks a replica", p)
				}
			}
		})
	}
}

func requireGoodMove(t *testing.T, brokers Brokers, p Partition, next []int32) {
	live, kept := without(brokers.Live, brokers.Leaving), without(p.Replicas, brokers.Leaving)
	require.Positive(t, p.Wanted)
	requireValid(t, next, len(next), slices.Concat(kept, live))
	require.Subset(t, next, kept, "only leaving brokers lose replicas")
	require.NotElementsMatch(t, p.Replicas, next)
	require.GreaterOrEqual(t, len(next), max(p.Least, 1))
	require.LessOrEqual(t, len(next), max(p.Wanted, len(kept)))
	if len(next) <= len(p.Replicas) && slices.Contains(kept, p.Replicas[0]) {
		require.Equal(t, p.Replicas[0], next[0], "the preferred leader stays")
	}
	requireNoEmptierRack(t, without(next, kept), next, live, brokers.Racks)
}

// requireNoEmptierRack requires that none of some replicas would be better off in another broker's rack.
func requireNoEmptierRack(t *testing.T, some, replicas, brokers []int32, racks map[int32]string) {
	inRack := map[string]int{}
	for _, id := range replicas {
		inRack[racks[id]]++
	}
	for _, id := range some {
		for _, other := range without(brokers, replicas) {
			require.LessOrEqual(t, inRack[racks[id]], inRack[racks[other]]+1, "%v in %v", replicas, racks)
		}
	}
}

func TestGrowthEvensOutReplicasAndLeaders(t *testing.T) {
	partitions := slices.Repeat([]Partition{{Replicas: []int32{1}, Wanted: 3}}, 12)
	moves, _ := Plan(Brokers{Live: []int32{1, 2, 3, 4}}, partitions, len(partitions))
	held, led := map[int32]int{}, map[int32]int{}
	for _, m := range moves {
		led[m.Replicas[0]]++
		for _, id := range m.Replicas {
			held[id]++
		}
	}
	require.Equal(t, map[int32]int{1: 12, 2: 8, 3: 8, 4: 8}, held)
	for id := range held {
		require.InDelta(t, 3, led[id], 1)
	}
}

func TestSpreadRepairsRacks(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-1000", "1-200") {
		brokers, partitions := randomCluster(rand.New(rand.NewPCG(seed, 0)))
		var topic [][]int32
		for _, p := range partitions {
			topic = append(topic, slices.Clone(p.Replicas))
		}
		Spread([][][]int32{topic}, brokers.Live, brokers.Racks)
		for i, p := range partitions {
			if len(without(p.Replicas, brokers.Live)) > 0 {
				require.Equal(t, p.Replicas, topic[i], "seed %d", seed)
				continue
			}
			requireValid(t, topic[i], len(p.Replicas), brokers.Live)
			requireNoEmptierRack(t, topic[i], topic[i], brokers.Live, brokers.Racks)
		}

		once := fmt.Sprint(topic)
		Spread([][][]int32{topic}, brokers.Live, brokers.Racks)
		require.Equal(t, once, fmt.Sprint(topic), "seed %d", seed)
	}
}

func TestSpreadRepairsNoRacksIfABrokerHasNone(t *testing.T) {
	topic := [][]int32{{1, 2}, {3, 4}}
	Spread([][][]int32{topic}, []int32{1, 2, 3, 4}, map[int32]string{1: "a", 2: "a", 3: "b", 4: ""})
	require.Equal(t, [][]int32{{1, 2}, {3, 4}}, topic)
}
