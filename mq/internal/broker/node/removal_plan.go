package node

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/zk"
)

// removal is the plan for removing some nodes: where their replicas go, and whether the other nodes keep a quorum. It
// is not stored. Each step of a removal computes the plan anew from the metadata.
type removal struct {
	img     *metadata.Image
	leaving []int32
	staying []int32 // the other members
	live    []int32 // the staying members that run
	voters  []int32 // the staying members that will have votes

	moves        []placement.Partition // the reassignments to begin now
	replicasLeft map[int32]int         // the replicas that each leaving node still has
	blocked      string                // why some partition cannot move now; may be empty
}

// runs reports whether a node's broker is registered, and not presumed dead.
func (r *removal) runs(id int32) bool { return r.img.Brokers[id] != nil && !r.img.Suspected(id) }

func (r *removal) leaves(id int32) bool { return slices.Contains(r.leaving, id) }

// whyNoQuorum returns why the staying nodes would have no quorum, or "".
func (r *removal) whyNoQuorum() string {
	down := slices.DeleteFunc(slices.Clone(r.voters), r.runs)
	switch {
	case len(r.staying) == 0:
		return "no other node would be left"
	case len(r.voters) == 0:
		return fmt.Sprintf("none of the nodes %v that would be left is running", r.staying)
	case 2*len(down) >= len(r.voters):
		return fmt.Sprintf("the voters %v would be left without a quorum, since %v are down: start or remove those first", r.voters, down)
	}
	return ""
}

func (n *Node) planRemoval(members zk.Membership, img *metadata.Image, leaving []int32) *removal {
	r := &removal{img: img, leaving: leaving, replicasLeft: map[int32]int{}}
	for _, s := range members.Servers {
		id := n.brokerOf(s)
		if r.leaves(id) {
			continue
		}
		r.staying = append(r.staying, id)
		if !s.Observer {
			r.voters = append(r.voters, id)
		}
		if r.runs(id) {
			r.live = append(r.live, id)
		}
	}
	if len(r.voters) == 0 && len(r.live) > 0 {
		r.voters = r.live[:1] // an observer takes over
	}
	r.planMoves()
	return r
}

// planMoves fills in moves, replicasLeft and blocked. A partition may end up with fewer replicas only if it keeps at
// least three (votersMin), or one on every staying node.
func (r *removal) planMoves() {
	// A move off a running node ends only when all its replicas are in sync, so it also replaces nodes that are down.
	mustGo := func(id int32) bool { return r.leaves(id) || !r.runs(id) }
	known := slices.AppendSeq(slices.Concat(r.leaving, r.staying), maps.Keys(r.img.Features))
	brokers := placement.Brokers{Live: r.live, LastResort: r.img.Drained, Racks: r.img.Racks()}
	brokers.Leaving = slices.DeleteFunc(known, func(id int32) bool { return !mustGo(id) })

	partitions := r.img.Targets(r.img.TopicNames())
	copying := 0
	for i, target := range partitions {
		p := r.img.Partition(target.Topic, target.Index)
		for _, id := range p.Replicas {
			r.replicasLeft[id] += oneIf(r.leaves(id))
		}
		if r.img.Deleting[target.Topic] || !slices.ContainsFunc(p.Replicas, r.leaves) {
			continue
		}
		if p.HasState() && !slices.ContainsFunc(p.State.ISR, r.runs) {
			r.block(target, fmt.Sprintf("has its last copy on the nodes %v, which are down: start one of them, elect an unclean leader, or delete the topic", p.State.ISR))
			continue
		}
		copying += oneIf(!slices.ContainsFunc(target.Replicas, mustGo))
		partitions[i].Wanted = len(target.Replicas)
		partitions[i].Least = min(len(target.Replicas), len(r.staying), votersMin)
	}

	moves, blocked := placement.Plan(brokers, partitions, metadata.MovesMax-copying)
	r.moves = moves
	if len(blocked) > 0 {
		down := slices.DeleteFunc(slices.Clone(r.staying), r.runs)
		r.block(blocked[0], fmt.Sprintf("needs a replica on the nodes %v, which are down: start or remove those first", down))
	}
}

func (r *removal) block(p placement.Partition, why string) {
	r.blocked = cmp.Or(r.blocked, fmt.Sprintf("partition %s-%d %s", p.Topic, p.Index, why))
}
