package consumergroup

import (
	"container/heap"
	"slices"
)

// The uniform assignor is the default of KIP-848. It works on pools: sets of topics with the same subscribers, within
// which any partition can go to any of those members. Members are identified by their index in the input.

// passesMax bounds the balancing passes over all pools. One pass is enough if all members have the same subscription.
// If subscriptions overlap in a chain, each pass moves partitions one pool further along the chain.
const passesMax = 16

// uniformAssignor is the state of the uniform assignor, which evens out the members' partition counts as far as their
// subscriptions allow, and moves few partitions.
type uniformAssignor struct {
	*assignorInput
	// assigned holds the assigned partitions by pool and member. load is each member's total over all pools.
	assigned map[*pool]map[int][]Partition
	load     []int
}

// assignUniform keeps the current targets and gives unassigned partitions to the least loaded members. It then moves
// partitions from the most loaded members to the least loaded, until no move improves the balance.
func assignUniform(p *assignorInput) [][]Partition {
	u := uniformAssignor{assignorInput: p, assigned: map[*pool]map[int][]Partition{}, load: make([]int, len(p.members))}
	for _, pool := range p.pools {
		u.assigned[pool] = map[int][]Partition{}
	}

	u.keep()
	for _, pool := range p.pools {
		u.assignFree(pool)
	}
	for range passesMax {
		moved := false
		for _, pool := range p.pools {
			moved = u.rebalancePool(pool) || moved
		}
		if !moved {
			break
		}
	}

	out := make([][]Partition, len(p.members))
	for _, pool := range p.pools {
		for _, i := range pool.members {
			out[i] = append(out[i], u.assigned[pool][i]...)
		}
	}
	return out
}

func (u *uniformAssignor) give(pool *pool, i int, p Partition) {
	u.assigned[pool][i] = append(u.assigned[pool][i], p)
	u.load[i]++
}

// keep leaves each member the partitions of its current target whose topics it still subscribes to.
func (u *uniformAssignor) keep() {
	for i, m := range u.members {
		for _, p := range m.target {
			t := u.topics[p.Topic]
			if t == nil || int(p.Index) >= t.partitions || t.keptByOwner[p.Index] {
				continue
			}
			if _, subscribes := slices.BinarySearch(t.pool.members, i); subscribes {
				t.keptByOwner[p.Index] = true
				u.give(t.pool, i, p)
			}
		}
	}
}

// assignFree gives the unassigned partitions of a pool to the least loaded members.
func (u *uniformAssignor) assignFree(pool *pool) {
	least := byLoad{load: u.load, members: slices.Clone(pool.members)}
	heap.Init(&least)
	for _, t := range pool.topics {
		for index, taken := range t.keptByOwner {
			if !taken {
				u.give(pool, least.members[0], Partition{t.id, int32(index)})
				heap.Fix(&least, 0)
			}
		}
	}
}

// rebalancePool moves partitions of a pool from the most loaded members to the least loaded. A move repairs only the
// top of each heap, so the order below may be stale and another pass may be needed. Each move is decided on current
// loads.
func (u *uniformAssignor) rebalancePool(pool *pool) (moved bool) {
	least := byLoad{load: u.load, members: slices.Clone(pool.members)}
	most := byLoad{load: u.load, mostFirst: true, all: u.members}
	for _, i := range pool.members {
		if len(u.assigned[pool][i]) > 0 {
			most.members = append(most.members, i)
		}
	}
	heap.Init(&least)
	heap.Init(&most)

	for len(most.members) > 0 {
		from, to := most.members[0], least.members[0]
		if u.load[from]-u.load[to] < 2 { // a move would not narrow the difference
			break
		}
		has := u.assigned[pool][from]
		u.give(pool, to, has[len(has)-1])
		u.assigned[pool][from] = has[:len(has)-1]
		u.load[from]--
		if len(has) == 1 {
			heap.Pop(&most)
		} else {
			heap.Fix(&most, 0)
		}
		heap.Fix(&least, 0)
		moved = true
	}
	return moved
}

// byLoad is a heap of members with the least loaded on top, unless mostFirst is set.
type byLoad struct {
	load      []int
	members   []int
	mostFirst bool
	all       []*member // by index; needed only with mostFirst
}

func (h *byLoad) Len() int { return len(h.members) }

func (h *byLoad) Less(a, b int) bool {
	i, j := h.members[a], h.members[b]
	if h.load[i] != h.load[j] {
		if h.mostFirst {
			return h.load[i] > h.load[j]
		}
		return h.load[i] < h.load[j]
	}
	// The member whose heartbeat is due next can revoke a partition soonest.
	if h.mostFirst && h.all[i].nextHeartbeatAt != h.all[j].nextHeartbeatAt {
		return h.all[i].nextHeartbeatAt < h.all[j].nextHeartbeatAt
	}
	return i < j
}

func (h *byLoad) Swap(a, b int) { h.members[a], h.members[b] = h.members[b], h.members[a] }
func (h *byLoad) Push(v any)    { h.members = append(h.members, v.(int)) }

func (h *byLoad) Pop() any {
	last := h.members[len(h.members)-1]
	h.members = h.members[:len(h.members)-1]
	return last
}
