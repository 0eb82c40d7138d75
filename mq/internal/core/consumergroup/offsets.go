package consumergroup

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Package classicgroup stores the committed offsets of all groups. For a group of the consumer protocol it asks these
// methods whether a member may commit, and which topics' offsets must not expire.

// ValidateCommit implements classicgroup.Keeper. A member may commit in its current epoch. It may also commit in an
// older epoch, but only for partitions that it has owned since that epoch (KIP-1251).
func (g *Group) ValidateCommit(c *classicgroup.Commit, inTxn bool) kerr.Code {
	stale := kerr.StaleMemberEpoch
	standalone := c.Generation < 0 && len(g.sortedMembers) == 0
	namesNoMember := c.Generation == -1 && c.Member == "" && c.Instance == ""
	switch m := g.members[c.Member]; {
	case standalone, inTxn && namesNoMember:
		return kerr.None
	case inTxn && !c.KnowsMemberEpochs, m != nil && m.classic():
		stale = kerr.IllegalGeneration // the code that producers before Kafka 4.4 and classic members know
	case !c.KnowsMemberEpochs && m != nil:
		return kerr.UnsupportedVersion
	}

	m, code := g.checkEpoch(c.Member, c.Generation)
	if code != kerr.StaleMemberEpoch {
		return code
	}

	if c.Generation > m.epoch || g.topics == nil {
		return stale
	}
	for i := range c.Offsets {
		id, _, _ := g.topics.Topic(c.Offsets[i].Topic)
		list := m.assigned
		p := Partition{id, c.Offsets[i].Partition}
		at, ok := find(list, p)
		if !ok {
			list = m.toRevoke
			at, ok = find(list, p)
		}
		if !ok || c.Generation < list[at].assignedEpoch {
			return stale
		}
	}
	return kerr.None
}

// Subscribed implements classicgroup.Keeper.
func (g *Group) Subscribed() (topics map[string]bool, since int64) {
	if len(g.sortedMembers) == 0 {
		return nil, g.emptySince
	}
	topics = map[string]bool{}
	for name := range g.subscribersByTopic {
		topics[name] = true
	}
	for _, p := range g.patterns {
		for _, name := range p.topics {
			topics[name] = true
		}
	}
	return topics, 0
}

// EachPosition is classicgroup.Groups.EachPosition for the groups of both protocols.
func (g *Groups) EachPosition(topics map[string]int32, keep func(classicgroup.TopicPartition, int64)) {
	g.Groups.EachPosition(topics, keep)
	for _, e := range g.sortedGroups {
		subscribed, _ := e.Subscribed()
		if !e.deleted {
			g.EachUncommitted(e.name, subscribed, topics, keep)
		}
	}
}
