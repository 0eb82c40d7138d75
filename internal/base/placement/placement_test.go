package placement

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// requireValid requires n replicas on n different brokers.
func requireValid(t *testing.T, replicas []int32, n int, brokers []int32) {
	t.Helper()
	require.Len(t, replicas, n)
	require.Len(t, slices.Compact(slices.Sorted(slices.Values(replicas))), n)
	require.Subset(t, brokers, replicas)
}

// The assignments that Kafka's AdminUtils makes, from its own test (AdminTest, testReplicaAssignment): 5 brokers, 10
// partitions, start and shift 0.
func TestAssign(t *testing.T) {
	want := [][]int32{
		{0, 1, 2},
		{1, 2, 3},
		{2, 3, 4},
		{3, 4, 0},
		{4, 0, 1},
		{0, 2, 3},
		{1, 3, 4},
		{2, 4, 0},
		{3, 0, 1},
		{4, 1, 2},
	}
	require.Equal(t, want, RoundRobin(Spec{Brokers: []int32{0, 1, 2, 3, 4}, Partitions: 10, Replicas: 3}, nil))
	require.Equal(t, [][]int32{{7}, {7}}, RoundRobin(Spec{Brokers: []int32{7}, Partitions: 2, Replicas: 1, Start: -1}, rand.New(rand.NewPCG(1, 1))))
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 1))
		leads := map[int32]int{}
		for _, r := range RoundRobin(Spec{Brokers: []int32{1, 2, 3, 4}, Partitions: 8, Replicas: 1 + int(seed%4), Start: -1}, rng) {
			requireValid(t, r, 1+int(seed%4), []int32{1, 2, 3, 4})
			leads[r[0]]++
		}
		require.Equal(t, map[int32]int{1: 2, 2: 2, 3: 2, 4: 2}, leads)
	}
}

// As in Kafka's RackAwareTest, racks alternate, and no partition has two replicas in one rack and none in another.
func TestAssignToRacks(t *testing.T) {
	racks := map[int32]string{0: "rack1", 1: "rack3", 2: "rack3", 3: "rack2", 4: "rack2", 5: "rack1"}
	want := [][]int32{
		{0, 3, 1},
		{3, 1, 5},
		{1, 5, 4},
		{5, 4, 2},
		{4, 2, 0},
		{2, 0, 3},
		{0, 4, 2},
	}
	require.Equal(t, want, RoundRobin(Spec{Brokers: []int32{0, 1, 2, 3, 4, 5}, Racks: racks, Partitions: 7, Replicas: 3}, nil))
	racks[6], racks[7] = "rack1", "rack4"
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		for _, r := range RoundRobin(Spec{Brokers: []int32{0, 1, 2, 3, 4, 5, 6, 7}, Racks: racks, Partitions: 20, Replicas: 1 + int(seed%8), Start: -1}, rng) {
			requireValid(t, r, 1+int(seed%8), []int32{0, 1, 2, 3, 4, 5, 6, 7})
			used := map[string]bool{}
			for _, b := range r {
				used[racks[b]] = true
			}
			require.Len(t, used, min(len(r), 4))
		}
	}
}

func TestDeadBrokersTakeTheRestInTurn(t *testing.T) {
	spec := Spec{Brokers: []int32{1, 2}, Dead: []int32{3, 4}, Partitions: 2, Replicas: 3, First: 1}
	require.Equal(t, [][]int32{{2, 1, 4}, {1, 2, 3}}, RoundRobin(spec, nil))
}

func TestLeastLoadedPrefersRackThenLoadThenOrder(t *testing.T) {
	racks := map[int32]string{1: "a", 2: "b", 3: "b", 4: "a", 5: "a"}
	require.EqualValues(t, 5, LeastLoaded([]int32{2, 3, 4, 5}, []int32{2}, racks, map[int32]int{4: 9, 5: 8}))
	require.EqualValues(t, 3, LeastLoaded([]int32{4, 3, 2}, []int32{4}, nil, nil))
}

// Topics that were placed on some brokers end up even over all, in as many racks as before.
func TestSpread(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		brokers, racks := []int32{1, 2, 3, 4, 5, 6}, map[int32]string(nil)
		if seed%2 == 1 {
			racks = map[int32]string{1: "a", 2: "b", 3: "c", 4: "a", 5: "b", 6: "c"}
		}
		topics := [][][]int32{{{1, 9}}} // broker 9 is down
		for range 1 + rng.IntN(5) {
			topics = append(topics, RoundRobin(Spec{Brokers: brokers[:3], Partitions: 1 + rng.IntN(20), Replicas: 3, Start: -1}, rng))
		}
		Spread(topics, brokers, racks)
		require.Equal(t, [][]int32{{1, 9}}, topics[0])
		for _, partitions := range topics[1:] {
			held := make([]int, len(brokers))
			for _, replicas := range partitions {
				places := map[string]bool{}
				for _, b := range replicas {
					held[b-1]++
					places[cmp.Or(racks[b], fmt.Sprint(b))] = true
				}
				require.Len(t, places, 3, "seed %d: %v", seed, replicas)
			}
			require.LessOrEqual(t, slices.Max(held)-slices.Min(held), 1, "seed %d: %v", seed, held)
		}
	}
}
