package consumergroup

import (
	"container/heap"
	"slices"
)

// roundsMax bounds how often all pools are looked at for partitions to move. One is enough where members subscribe to
// the same; where subscriptions overlap in a chain, partitions move along it by a pool a round.
const roundsMax = 16

// uniformly gives members as many partitions as others, as far as their subscriptions allow, and moves few.
type uniformly struct {
	*problem
	// given are the partitions of each pool by member, load how many a member has in all.
	given map[*pool]map[int][]Partition
	load  []int
}

// assignUniform leaves members what they have, gives what is free to those that have least, and then moves partitions
// from those that have most to those that have least, until a move would change nothing.
func assignUniform(p *problem) [][]Partition {
	u := uniformly{problem: p, given: map[*pool]map[int][]Partition{}, load: make([]int, len(p.members))}
	for _, pool := range p.pools {
		u.given[pool] = map[int][]Partition{}
	}
	u.keep()
	for _, pool := range p.pools {
		u.deal(pool)
	}
	for range roundsMax {
		moved := false
		for _, pool := range p.pools {
			moved = u.level(pool) || moved
		}
		if !moved {
			break
		}
	}
	out := make([][]Partition, len(p.members))
	for _, pool := range p.pools {
		for _, i := range pool.members {
			out[i] = append(out[i], u.given[pool][i]...)
		}
	}
	return out
}

func (u *uniformly) give(pool *pool, i int, p Partition) {
	u.given[pool][i] = append(u.given[pool][i], p)
	u.load[i]++
}

// keep leaves members what they have of topics that they subscribe to.
func (u *uniformly) keep() {
	for i, m := range u.members {
		for _, p := range m.target {
			t := u.topics[p.Topic]
			if t == nil || int(p.Index) >= t.partitions || t.taken[p.Index] {
				continue
			}
			if _, subscribes := slices.BinarySearch(t.pool.members, i); subscribes {
				t.taken[p.Index] = true
				u.give(t.pool, i, p)
			}
		}
	}
}

// deal gives the free partitions of a pool to the members that have least.
func (u *uniformly) deal(pool *pool) {
	least := byLoad{load: u.load, members: append([]int(nil), pool.members...), sign: 1}
	heap.Init(&least)
	for _, t := range pool.topics {
		for index, taken := range t.taken {
			if !taken {
				u.give(pool, least.members[0], Partition{t.id, int32(index)})
				heap.Fix(&least, 0)
			}
		}
	}
}

// level moves partitions of a pool from members that have most to those that have least. Places in the heaps may be old
// ones, so that another round is needed at times, but what is at the top is looked at anew.
func (u *uniformly) level(pool *pool) (moved bool) {
	least := byLoad{load: u.load, members: append([]int(nil), pool.members...), sign: 1}
	most := byLoad{load: u.load, sign: -1, soonest: u.members}
	for _, i := range pool.members {
		if len(u.given[pool][i]) > 0 {
			most.members = append(most.members, i)
		}
	}
	heap.Init(&least)
	heap.Init(&most)
	for len(most.members) > 0 {
		from, to := most.members[0], least.members[0]
		if u.load[from]-u.load[to] < 2 {
			break
		}
		has := u.given[pool][from]
		u.give(pool, to, has[len(has)-1])
		u.given[pool][from] = has[:len(has)-1]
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

// byLoad is a heap of members: those that have least first, or with sign -1 those that have most.
type byLoad struct {
	load    []int
	members []int
	sign    int
	// soonest, if set, has all members: among equals the one whose heartbeat comes next is first, since it can give a
	// partition back first.
	soonest []*member
}

func (h *byLoad) Len() int { return len(h.members) }

func (h *byLoad) Less(a, b int) bool {
	i, j := h.members[a], h.members[b]
	if h.load[i] != h.load[j] {
		return h.load[i]*h.sign < h.load[j]*h.sign
	}
	if h.soonest != nil && h.soonest[i].expected != h.soonest[j].expected {
		return h.soonest[i].expected < h.soonest[j].expected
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
