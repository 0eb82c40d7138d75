package consumergroup

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Under KIP-848 the coordinator divides the partitions. The result is a target for each member, which the member then
// reaches in steps (reconcile.go). This file decides when to compute the targets, prepares the assignors' input, and
// has the range assignor.

// uniform is the assignor that is used where members do not ask for one.
const uniform = "uniform"

// rangeAssignor names both the server-side range assignor and its counterpart in classic clients.
const rangeAssignor = "range"

// assignorNamed returns the assignor with this name, or nil. An assignor returns each member's target assignment, in
// the order of assignorInput.members.
func assignorNamed(name string) func(p *assignorInput) [][]Partition {
	switch name {
	case uniform:
		return assignUniform
	case rangeAssignor:
		return assignRange
	}
	return nil
}

// assignor returns the name of the assignor that most members ask for.
func (g *Group) assignor() string {
	votes := map[string]int{}
	for _, m := range g.sortedMembers {
		if m.assignor == wire.ClassicRange { // range, from a member that could also join a classic group
			votes[rangeAssignor]++
		} else if m.assignor != "" {
			votes[m.assignor]++
		}
	}
	best := uniform
	for _, name := range slices.Sorted(maps.Keys(votes)) {
		if votes[name] > votes[best] && assignorNamed(name) != nil {
			best = name
		}
	}
	return best
}

// runAssignor returns new targets, in the order of sortedMembers.
func (g *Group) runAssignor() [][]Partition { return assignorNamed(g.assignor())(g.assignorInput()) }

// computeTargets computes the target assignment for the group's epoch. For N members that takes about N microseconds,
// so it runs at most once in N milliseconds. When a thousand members join at once, most of them share one computation.
func (g *Group) computeTargets() {
	if g.targetEpoch >= g.epoch || g.topics == nil {
		return
	}
	if g.now < g.assignAt {
		g.scheduleTick(g.assignAt)
		return
	}
	for i, next := range g.runAssignor() {
		m := g.sortedMembers[i]
		slices.SortFunc(next, Partition.compare)
		if !slices.Equal(next, m.target) {
			m.target = next
			g.markUnsaved(keyTarget, m.id)
		}
	}
	g.targetEpoch = g.epoch
	g.assignAt = g.now + int64(len(g.sortedMembers))
	g.markUnsaved(keyTargetEpoch, "")
}

// targetIncomplete reports whether the loaded targets are incomplete although the target epoch is current. That happens
// when one write fails, a later write succeeds, and the coordinator ends before it retries the first. The check runs
// the assignor again, which leaves a complete target unchanged.
func (g *Group) targetIncomplete() bool {
	if g.targetEpoch < g.epoch {
		return false
	}
	for i, next := range g.runAssignor() {
		m := g.sortedMembers[i]
		slices.SortFunc(next, Partition.compare)
		reconciled := m.state == stable && m.epoch == g.targetEpoch
		if !slices.Equal(next, m.target) || (reconciled && !slices.Equal(next, partitions(m.assigned))) {
			return true
		}
	}
	return false
}

// assignorInput is an assignor's input: the members and the topics that they subscribe to.
type assignorInput struct {
	members []*member
	pools   []*pool
	// topics holds every topic with at least one subscriber.
	topics map[zklayout.ID]*subscribedTopic
}

// pool is a set of topics that have the same subscribers. Most groups have one pool.
type pool struct {
	// members are indexes into assignorInput.members, ascending.
	members []int
	topics  []*subscribedTopic
}

// subscribedTopic is a topic to be assigned.
type subscribedTopic struct {
	id         zklayout.ID
	partitions int
	pool       *pool
	// classes numbers the classes that subscribe to the topic, ascending. A class is the members with one subscription.
	classes []int
	// keptByOwner marks the partitions that stay with their current member.
	keptByOwner []bool
}

// assignorInput builds the assignor's input. Members with equal subscriptions form a class, so that each distinct
// subscription is resolved only once.
func (g *Group) assignorInput() *assignorInput {
	p := &assignorInput{members: g.sortedMembers, topics: map[zklayout.ID]*subscribedTopic{}}
	classByKey := map[string]int{}
	var classMembers [][]int // for each class, indexes into p.members
	for i, m := range g.sortedMembers {
		key := m.subscriptionKey()
		class, seen := classByKey[key]
		if !seen {
			class = len(classMembers)
			classByKey[key] = class
			classMembers = append(classMembers, nil)
			g.eachSubscribedTopic(&m.profile, func(name string) { p.subscribe(g.topics, name, class) })
		}
		classMembers[class] = append(classMembers[class], i)
	}
	p.buildPools(classMembers)
	return p
}

// buildPools groups the topics by the classes that subscribe to them. Pools with fewer members come first, because
// their partitions leave an assignor the least choice.
func (p *assignorInput) buildPools(classMembers [][]int) {
	topics := slices.SortedFunc(maps.Values(p.topics), func(a, b *subscribedTopic) int {
		return Partition{Topic: a.id}.compare(Partition{Topic: b.id})
	})
	poolByClasses := map[string]*pool{}
	var key []byte
	for _, t := range topics {
		key = key[:0]
		for _, class := range t.classes {
			key = binary.BigEndian.AppendUint32(key, uint32(class))
		}
		t.pool = poolByClasses[string(key)]
		if t.pool == nil {
			t.pool = &pool{}
			for _, class := range t.classes {
				t.pool.members = append(t.pool.members, classMembers[class]...)
			}
			slices.Sort(t.pool.members)
			poolByClasses[string(key)] = t.pool
			p.pools = append(p.pools, t.pool)
		}
		t.pool.topics = append(t.pool.topics, t)
	}

	slices.SortStableFunc(p.pools, func(a, b *pool) int { return cmp.Compare(len(a.members), len(b.members)) })
}

// subscribe records that a class subscribes to a topic.
func (p *assignorInput) subscribe(topics Topics, name string, class int) {
	id, n, ok := topics.Topic(name)
	if !ok {
		return
	}
	t := p.topics[id]
	if t == nil {
		t = &subscribedTopic{id: id, partitions: n, keptByOwner: make([]bool, n)}
		p.topics[id] = t
	}
	repeated := len(t.classes) > 0 && t.classes[len(t.classes)-1] == class // by name and by regular expression
	if !repeated {
		t.classes = append(t.classes, class)
	}
}

// assignRange gives each member a range of every topic that it subscribes to. Topics with equal partition counts and
// the same subscribers are divided alike.
func assignRange(p *assignorInput) [][]Partition {
	out := make([][]Partition, len(p.members))
	for _, pool := range p.pools {
		order := slices.Clone(pool.members)
		slices.SortFunc(order, func(a, b int) int {
			x, y := p.members[a], p.members[b]
			if (x.instance == "") != (y.instance == "") {
				return cmp.Compare(y.instance, x.instance) // static members come first
			}
			return cmp.Or(cmp.Compare(x.instance, y.instance), cmp.Compare(x.id, y.id))
		})
		for _, t := range pool.topics {
			perMember := t.partitions / len(order)
			remainder := t.partitions % len(order)
			next := int32(0)
			for i, memberIndex := range order {
				n := perMember
				if i < remainder {
					n++
				}
				for range n {
					out[memberIndex] = append(out[memberIndex], Partition{t.id, next})
					next++
				}
			}
		}
	}
	return out
}
