package placement

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
)

// Spec describes the partitions that [RoundRobin] lays out.
type Spec struct {
	Brokers    []int32          // the live brokers, ascending; at least one
	Dead       []int32          // brokers that are down; they get replicas only if Replicas exceeds len(Brokers)
	Racks      map[int32]string // the rack of each of Brokers, or nil
	Partitions int
	Replicas   int // for each partition; at most len(Brokers)+len(Dead)
	Start      int // index of the broker that leads partition 0; if negative, it and the followers' shift are random
	First      int // number of the first partition
}

// RoundRobin returns the replicas of each partition, as Kafka's AdminUtils assigns them: the brokers lead in turn, and
// the followers come after the leader at a shift that grows each time that all brokers have led. Racks alternate in the
// order of the brokers, and a partition gets a second replica in a rack only when it has one in every rack.
func RoundRobin(spec Spec, rng *rand.Rand) [][]int32 {
	order, racks := alternateRacks(spec.Brokers, spec.Racks)
	n := len(order)
	start, shift := spec.Start, spec.Start
	if start < 0 {
		start = rng.IntN(n)
		shift = rng.IntN(n)
	}

	all := make([][]int32, 0, spec.Partitions)
	for p := spec.First; p < spec.First+spec.Partitions; p++ {
		if p > 0 && p%n == 0 {
			shift++
		}
		lead := (p + start) % n
		replicas := append(make([]int32, 0, spec.Replicas), order[lead])
		used := map[string]bool{spec.Racks[order[lead]]: true}
		for k := 0; len(replicas) < min(spec.Replicas, n); k++ {
			distance := 1 + (shift*racks+k)%(n-1) // from 1 to n-1, so never the leader itself
			broker := order[(lead+distance)%n]
			rack := spec.Racks[broker]
			otherRackFirst := used[rack] && len(used) < racks
			if otherRackFirst || slices.Contains(replicas, broker) {
				continue
			}
			replicas = append(replicas, broker)
			used[rack] = true
		}
		for k := range spec.Replicas - n {
			replicas = append(replicas, spec.Dead[(p+k)%len(spec.Dead)])
		}
		all = append(all, replicas)
	}
	return all
}

// alternateRacks orders the brokers so that their racks alternate, and counts the racks: one if racks is nil.
func alternateRacks(brokers []int32, racks map[int32]string) (order []int32, n int) {
	members := make(map[string][]int32)
	for _, b := range brokers {
		members[racks[b]] = append(members[racks[b]], b)
	}
	names := slices.Sorted(maps.Keys(members))
	for i := 0; len(order) < len(brokers); i++ {
		for _, name := range names {
			if i < len(members[name]) {
				order = append(order, members[name][i])
			}
		}
	}
	return order, len(names)
}

// LeastLoaded chooses one of brokers for one more replica of a partition: a broker in the rack with the fewest of the
// partition's replicas, there the one with the lowest load, and among equals the first. racks may be nil. One of
// brokers must be without a replica.
func LeastLoaded(brokers, replicas []int32, racks map[int32]string, load map[int32]int) int32 {
	return slices.MinFunc(without(brokers, replicas), func(a, b int32) int {
		return cmp.Or(inRackOf(a, replicas, racks)-inRackOf(b, replicas, racks), load[a]-load[b])
	})
}

// inRackOf counts the replicas that are known to be in a broker's rack.
func inRackOf(broker int32, replicas []int32, racks map[int32]string) (n int) {
	for _, id := range replicas {
		if rack, known := racks[id]; known && rack == racks[broker] {
			n++
		}
	}
	return n
}
