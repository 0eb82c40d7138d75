package controller

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// assignSpec says how replicas are spread over brokers.
type assignSpec struct {
	brokers    []int32          // ascending
	racks      map[int32]string // of all brokers, or nil
	partitions int
	replicas   int
	start      int // index of the broker that leads the first partition; negative: drawn, and the shift as well
	first      int // number of the first partition
}

// assign spreads replicas round robin as Kafka's AdminUtils does: the first replica of each partition goes from broker to broker, the others follow at a
// shift that grows with each round. With racks, brokers of one rack stand apart in that order, and a partition has a second replica in a rack only when
// it has one in each.
func assign(spec assignSpec, rng *rand.Rand) [][]int32 {
	order, racks := byRack(spec.brokers, spec.racks)
	n := len(order)
	start, shift := spec.start, spec.start
	if start < 0 {
		start, shift = rng.IntN(n), rng.IntN(n)
	}
	all := make([][]int32, 0, spec.partitions)
	for p := spec.first; p < spec.first+spec.partitions; p++ {
		if p > 0 && p%n == 0 {
			shift++
		}
		lead := (p + start) % n
		replicas := append(make([]int32, 0, spec.replicas), order[lead])
		used := map[string]bool{spec.racks[order[lead]]: true}
		for k := 0; len(replicas) < spec.replicas; k++ {
			broker := order[(lead+1+(shift*racks+k)%(n-1))%n]
			rack := spec.racks[broker]
			if used[rack] && len(used) < racks || slices.Contains(replicas, broker) {
				continue
			}
			replicas, used[rack] = append(replicas, broker), true
		}
		all = append(all, replicas)
	}
	return all
}

// assignBeyond spreads more replicas than there are live brokers: each partition has one on every live broker, whose turn it is to lead as in assign,
// and the others, in turn, on brokers that are dead for now. They catch up when they return.
func assignBeyond(spec assignSpec, dead []int32, rng *rand.Rand) [][]int32 {
	more := spec.replicas - len(spec.brokers)
	spec.replicas = len(spec.brokers)
	all := assign(spec, rng)
	for i := range all {
		for k := range more {
			all[i] = append(all[i], dead[(spec.first+i+k)%len(dead)])
		}
	}
	return all
}

// byRack returns the brokers in an order in which racks take turns, and how many racks there are: one if the brokers say nothing.
func byRack(brokers []int32, racks map[int32]string) (order []int32, n int) {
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

// checkAssignment checks an assignment given by a client, of partitions that follow one another from first on. Brokers that are known may be dead, but not
// all of a partition's.
func checkAssignment(assignment [][]int32, replicas int, known, live func(int32) bool) (kerr.Code, string) {
	for p, r := range assignment {
		if text := checkBrokers(p, r, known); text != "" {
			return kerr.InvalidReplicaAssignment, text
		}
		if len(r) != replicas {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d has %d replicas, another %d", p, len(r), replicas)
		}
		if !slices.ContainsFunc(r, live) {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d names brokers %v, none of which is there", p, r)
		}
	}
	return kerr.None, ""
}

// checkBrokers says what is wrong with the replicas of one partition.
func checkBrokers(p int, replicas []int32, known func(int32) bool) string {
	if len(replicas) == 0 {
		return fmt.Sprintf("partition %d has no replica", p)
	}
	for i, b := range replicas {
		if slices.Contains(replicas[:i], b) {
			return fmt.Sprintf("partition %d names broker %d twice", p, b)
		}
		if !known(b) {
			return fmt.Sprintf("partition %d names broker %d, which has never been there", p, b)
		}
	}
	return ""
}

// checkName checks a topic's name as Kafka's Topic.validate does.
func checkName(name string) string {
	switch {
	case name == "":
		return "topic name is empty"
	case name == "." || name == "..":
		return fmt.Sprintf("topic name %q is a directory's", name)
	case len(name) > 249:
		return fmt.Sprintf("topic name %.40q… has %d characters, more than 249", name, len(name))
	}
	for i := range len(name) {
		switch b := name[i]; {
		case 'a' <= b && b <= 'z', 'A' <= b && b <= 'Z', '0' <= b && b <= '9', b == '.', b == '_', b == '-':
		default:
			return fmt.Sprintf("topic name %.80q has a character outside [a-zA-Z0-9._-]", name)
		}
	}
	return ""
}
