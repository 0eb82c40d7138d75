package placement

import (
	"cmp"
	"slices"
)

// Spread evens out replicas and preferred leaders over the brokers, within each topic and over all topics, and moves no
// more than that takes. It changes topics in place: each has the replicas of each partition, the preferred leader
// first. A replica never moves to a rack that has more of its partition's replicas, and a partition with a replica
// outside brokers stays as it is. racks may be nil. If every broker has a rack, Spread first evens out each partition
// over the racks.
func Spread(topics [][][]int32, brokers []int32, racks map[int32]string) {
	if !slices.ContainsFunc(brokers, func(id int32) bool { return racks[id] == "" }) {
		repairRacks(slices.Concat(topics...), brokers, racks)
	}

	replicaBalancer := balancer{
		brokers: brokers,
		counted: func(replicas []int32) []int32 { return replicas },
		mayMove: func(replicas []int32, at int, to int32) bool {
			return !slices.Contains(replicas, to) && rackGain(replicas, at, to, racks) >= 0
		},
	}
	replicaBalancer.balance(topics)

	leaderBalancer := balancer{
		brokers: brokers,
		counted: func(replicas []int32) []int32 { return replicas[:min(1, len(replicas))] },
		mayMove: func(replicas []int32, _ int, to int32) bool { return slices.Contains(replicas, to) },
	}
	leaderBalancer.balance(topics)
}

// repairRacks moves each replica that would share another rack with fewer replicas. It leaves the load to the balancer.
func repairRacks(partitions [][]int32, brokers []int32, racks map[int32]string) {
	added := map[int32]int{}
	for _, replicas := range partitions {
		if len(without(replicas, brokers)) > 0 || len(replicas) >= len(brokers) {
			continue
		}
		for at := range slices.Backward(replicas) { // followers move first
			if to := LeastLoaded(brokers, replicas, racks, added); rackGain(replicas, at, to, racks) > 0 {
				replicas[at] = to
				added[to]++
			}
		}
	}
}

// rackGain returns with how many fewer replicas replicas[at] would share its rack after a move to the broker to.
func rackGain(replicas []int32, at int, to int32, racks map[int32]string) int {
	others := without(replicas, replicas[at:at+1])
	return inRackOf(replicas[at], others, racks) - inRackOf(to, others, racks)
}

// balancer evens out one kind of load over the brokers: replicas, or preferred leaders.
type balancer struct {
	brokers []int32
	// counted returns the prefix of a partition's replicas that counts as load.
	counted func(replicas []int32) []int32
	// mayMove reports whether the broker to may take the position at in a partition's replicas.
	mayMove func(replicas []int32, at int, to int32) bool
}

// balance moves load until no single move improves the balance.
func (b balancer) balance(topics [][][]int32) {
	inCluster := map[int32]int{}
	inTopics := make([]map[int32]int, len(topics))
	for i, partitions := range topics {
		inTopics[i] = map[int32]int{}
		for _, replicas := range partitions {
			for _, broker := range b.counted(replicas) {
				inCluster[broker]++
				inTopics[i][broker]++
			}
		}
	}

	isOutside := func(broker int32) bool { return !slices.Contains(b.brokers, broker) }
	for changed := true; changed; {
		changed = false
		for i, partitions := range topics {
			for _, replicas := range partitions {
				if slices.ContainsFunc(replicas, isOutside) {
					continue
				}
				for at := range b.counted(replicas) {
					changed = b.tryMove(replicas, at, inTopics[i], inCluster) || changed
				}
			}
		}
	}
}

// tryMove gives the position at to the least loaded broker that may take it, if that evens out the topic, or evens out
// the cluster without harming the topic. If that broker is already in the partition, the two swap positions. inTopic
// and inCluster have each broker's load, and tryMove updates them.
func (b balancer) tryMove(replicas []int32, at int, inTopic, inCluster map[int32]int) bool {
	from := replicas[at]
	to := from
	for _, broker := range b.brokers {
		lessLoaded := cmp.Or(inTopic[broker]-inTopic[to], inCluster[broker]-inCluster[to]) < 0
		if lessLoaded && b.mayMove(replicas, at, broker) {
			to = broker
		}
	}

	// A move between brokers whose loads differ by one only exchanges their loads.
	topicGap := inTopic[from] - inTopic[to]
	helpsTopic := topicGap > 1
	helpsCluster := topicGap == 1 && inCluster[from]-inCluster[to] > 1
	if !helpsTopic && !helpsCluster {
		return false
	}

	if other := slices.Index(replicas, to); other >= 0 {
		replicas[other] = from
	}
	replicas[at] = to
	inTopic[from]--
	inTopic[to]++
	inCluster[from]--
	inCluster[to]++
	return true
}
