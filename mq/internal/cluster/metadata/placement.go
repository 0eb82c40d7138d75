package metadata

import (
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
)

// MovesMax is how many partitions the brokers copy at a time of their own accord.
const MovesMax = 128

// Moving reports whether a partition is being reassigned.
func (t *Topic) Moving(partition int32) bool {
	return len(t.Adding[partition])+len(t.Removing[partition]) > 0
}

// Target returns the replicas that a partition has once its reassignment, if any, has ended.
func (t *Topic) Target(partition int32) []int32 {
	isRemoved := func(id int32) bool { return slices.Contains(t.Removing[partition], id) }
	return slices.DeleteFunc(slices.Clone(t.Partitions[partition].Replicas), isRemoved)
}

// Targets returns the partitions of the named topics, each with its Target.
func (img *Image) Targets(topics []string) (partitions []placement.Partition) {
	for _, name := range topics {
		t := img.Topics.Get(name)
		for i := range int32(len(t.Partitions)) {
			partitions = append(partitions, placement.Partition{Topic: name, Index: i, Replicas: t.Target(i)})
		}
	}
	return partitions
}

// Racks returns the rack of each live broker.
func (img *Image) Racks() map[int32]string {
	racks := map[int32]string{}
	for id, b := range img.Brokers {
		racks[id] = b.Rack
	}
	return racks
}

// PlanGrowth returns the moves that can begin now to give the named topics more replicas on the live brokers. wanted
// returns how many replicas a partition should have. lacking counts all partitions that have fewer, including those
// that are being copied or wait their turn.
func (img *Image) PlanGrowth(topics []string, live []int32, wanted func(*Topic, int32) int) (moves []placement.Partition, lacking int) {
	copying := 0
	for _, name := range topics {
		t := img.Topics.Get(name)
		for i := range int32(len(t.Partitions)) {
			if t.Factor(i) >= wanted(t, i) {
				continue
			}
			lacking++
			if t.Moving(i) {
				copying++
			}
		}
	}
	if lacking == copying { // the usual case, which must stay cheap
		return nil, lacking
	}

	partitions := img.Targets(topics)
	for i, p := range partitions {
		if t := img.Topics.Get(p.Topic); !t.Moving(p.Index) && img.Leader(&t.Partitions[p.Index]) >= 0 {
			partitions[i].Wanted = wanted(t, p.Index)
		}
	}
	moves, _ = placement.Plan(placement.Brokers{Live: live, LastResort: img.Drained, Racks: img.Racks()}, partitions, MovesMax-copying)
	return moves, lacking
}
