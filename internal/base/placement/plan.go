package placement

import "slices"

// Brokers describes a cluster to [Plan]. A broker that is neither live nor leaving is down: it gets no replica, but
// keeps those that it has, and they count.
type Brokers struct {
	Live       []int32
	Leaving    []int32          // they lose their replicas, even if they are also in Live
	LastResort map[int32]bool   // these get a replica only if no other live broker can take it
	Racks      map[int32]string // of the live brokers, and of others if known
}

// Partition is a partition with its replicas, the preferred leader first.
type Partition struct {
	Topic    string
	Index    int32
	Replicas []int32
	// Wanted is how many replicas it gets if there are enough brokers. With 0 it only counts as load.
	Wanted int
	// Least is the lowest number of replicas that a move may give it.
	Least int
}

// Plan takes partitions off the leaving brokers, and fills them up to their wanted number of replicas with
// [LeastLoaded]. A partition that grows, or loses its preferred leader, then prefers the live replica that leads the
// fewest partitions.
//
// moves has the first movesMax partitions that change, with their new replicas. blocked has all partitions that stay as
// they are because the live brokers are too few.
func Plan(brokers Brokers, partitions []Partition, movesMax int) (moves, blocked []Partition) {
	live := without(brokers.Live, brokers.Leaving)
	held, led := map[int32]int{}, map[int32]int{}
	for _, p := range partitions {
		kept := without(p.Replicas, brokers.Leaving)
		for _, id := range kept {
			held[id]++
		}
		size := max(len(kept), min(p.Wanted, len(kept)+len(without(live, kept))))
		changes := len(kept) < len(p.Replicas) || len(kept) < size
		if p.Wanted > 0 && (size < p.Least || len(live) == 0) {
			blocked = append(blocked, p)
		} else if p.Wanted > 0 && changes {
			p.Wanted = size
			moves = append(moves, p)
			if needsLeader(p, brokers) {
				continue // counted below, so that the brokers lead each topic's partitions in turn
			}
		}
		if len(p.Replicas) > 0 {
			led[p.Replicas[0]]++
		}
	}

	preferred := slices.DeleteFunc(slices.Clone(live), func(id int32) bool { return brokers.LastResort[id] })
	moves = moves[:min(len(moves), max(movesMax, 0))]
	for i, p := range moves {
		next := without(p.Replicas, brokers.Leaving)
		for len(next) < p.Wanted {
			candidates := without(preferred, next)
			if len(candidates) == 0 {
				candidates = live
			}
			id := LeastLoaded(candidates, next, brokers.Racks, held)
			next = append(next, id)
			held[id]++
		}
		if needsLeader(p, brokers) {
			slices.SortStableFunc(next, func(a, b int32) int { return led[a] - led[b] })
			down := without(next, live)
			next = append(without(next, down), down...)
			led[next[0]]++
		}
		moves[i].Replicas = next
	}
	return moves, blocked
}

func needsLeader(p Partition, brokers Brokers) bool {
	return p.Wanted > len(p.Replicas) || slices.Contains(brokers.Leaving, p.Replicas[0])
}

func without(all, some []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(all), func(id int32) bool { return slices.Contains(some, id) })
}
