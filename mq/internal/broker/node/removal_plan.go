package node

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/zk"
)

// removal is the plan for removing some nodes: where their replicas go, and whether the other nodes keep a quorum. It
// is not stored. Each step of a removal computes the plan anew from the metadata.
type removal struct {
	img          *metadata.Image
	leaving      []int32
	staying      []int32 // the other members
	live         []int32 // the staying members that run
	voters       []int32 // the staying members that will have votes
	racks        map[int32]string
	replicaCount map[int32]int // replicas, by broker

	moves        []controller.Move // the reassignments to begin now
	replicasLeft map[int32]int     // the replicas that each leaving node still has
	blocked      string            // why some partition cannot move now; may be empty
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
	r := &removal{img: img, leaving: leaving, racks: map[int32]string{}, replicaCount: map[int32]int{}, replicasLeft: map[int32]int{}}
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
			r.racks[id] = img.Brokers[id].Rack
		}
	}
	if len(r.voters) == 0 && len(r.live) > 0 {
		r.voters = r.live[:1] // an observer takes over
	}
	affected := r.countReplicas()
	r.planMoves(affected)
	return r
}

// countReplicas fills in replicaCount and replicasLeft, and returns the partitions that must move.
func (r *removal) countReplicas() (affected []controller.TopicPartition) {
	for _, name := range r.img.TopicNames() {
		for i, p := range r.img.Topics.Get(name).Partitions {
			for _, id := range p.Replicas {
				r.replicaCount[id]++
				r.replicasLeft[id] += oneIf(r.leaves(id))
			}
			if !r.img.Deleting[name] && slices.ContainsFunc(p.Replicas, r.leaves) {
				affected = append(affected, controller.TopicPartition{Topic: name, Partition: int32(i)})
			}
		}
	}
	return affected
}

// planMoves finds new replicas for the affected partitions, movesMax at a time.
func (r *removal) planMoves(affected []controller.TopicPartition) {
	copying := 0 // the partitions whose reassignment off the leaving nodes is already under way
	for _, tp := range affected {
		t := r.img.Topics.Get(tp.Topic)
		p := &t.Partitions[tp.Partition]
		removing := t.Removing[tp.Partition]
		// target is the replicas that the partition has once its current reassignment, if any, ends.
		target := slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool { return slices.Contains(removing, id) })
		next, blocked := r.replace(target)
		hasState := p.Version >= 0 // the version of its state znode
		if hasState && !slices.ContainsFunc(p.State.ISR, r.runs) {
			blocked = fmt.Sprintf("has its last copy on the nodes %v, which are down: start one of them, elect an unclean leader, or delete the topic", p.State.ISR)
		}
		switch {
		case blocked != "":
			r.blocked = cmp.Or(r.blocked, fmt.Sprintf("partition %s-%d %s", tp.Topic, tp.Partition, blocked))
		case slices.Equal(next, target):
			copying++
		default:
			r.moves = append(r.moves, controller.Move{TopicPartition: tp, Replicas: next})
		}
	}
	r.moves = r.moves[:min(len(r.moves), max(movesMax-copying, 0))]
}

// replace returns a partition's replicas with other nodes in place of the leaving ones, or else why that is impossible.
// A reassignment ends only when all its replicas are in sync, so nodes that are down are replaced too. The partition
// may end up with fewer replicas only if it keeps at least three (votersMin), or one on every staying node.
func (r *removal) replace(replicas []int32) (next []int32, blocked string) {
	const vacant = -1
	next = slices.Clone(replicas)
	for i, id := range replicas {
		if !r.leaves(id) && r.runs(id) {
			continue
		}
		next[i] = vacant
		if other, ok := placement.LeastLoaded(r.live, next, r.racks, r.replicaCount); ok {
			next[i] = other
			r.replicaCount[other]++
		}
	}
	next = slices.DeleteFunc(next, func(id int32) bool { return id == vacant })
	replicasMin := max(min(len(replicas), len(r.staying), votersMin), 1)
	if len(next) < replicasMin {
		return nil, fmt.Sprintf("needs a replica on the nodes %v, which are down: start or remove those first", slices.DeleteFunc(slices.Clone(r.staying), r.runs))
	}
	return next, ""
}
