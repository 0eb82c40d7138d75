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
	standalone := c.Generation < 0 && len(g.sortedMembers) == 0
	namesNoMember := c.Generation == -1 && c.Member == "" && c.Instance == "" // as producers before KIP-447 do
	if standalone || (inTxn && namesNoMember) {
		return kerr.None
	}

	m := g.members[c.Member]
	if m == nil {
		return kerr.UnknownMemberID
	}
	oldProducer := inTxn && !c.KnowsMemberEpochs // before Kafka 4.4
	// A client that predates member epochs understands only the error codes of classic groups. Old producers and
	// classic members get those codes, and any other such client is refused.
	expectsClassicCodes := oldProducer || m.classic()
	switch {
	case !c.KnowsMemberEpochs && !expectsClassicCodes:
		return kerr.UnsupportedVersion
	case c.Generation == m.epoch || g.ownedSince(m, c.Generation, c.Offsets):
		return kerr.None
	case expectsClassicCodes:
		return kerr.IllegalGeneration
	}
	return kerr.StaleMemberEpoch
}

// ownedSince reports whether a member has owned the partitions of all offsets since an earlier epoch.
func (g *Group) ownedSince(m *member, epoch int32, offsets []classicgroup.OffsetCommit) bool {
	if epoch > m.epoch || g.topics == nil { // a group that was just loaded does not know the topics' ids yet
		return false
	}
	for i := range offsets {
		id, _, _ := g.topics.Topic(offsets[i].Topic)
		p := Partition{id, offsets[i].Partition}
		list := m.assigned
		at, ok := find(list, p)
		if !ok {
			list = m.toRevoke
			at, ok = find(list, p)
		}
		if !ok || epoch < list[at].assignedEpoch {
			return false
		}
	}
	return true
}

// Subscribed implements classicgroup.Keeper. It returns the subscribed topics or, for an empty group, nil and the date
// when the last member left.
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

// EachPosition calls keep with the committed offsets that the groups of both protocols have in topics, which maps names
// to partition counts. A subscribed partition without a commit is reported at offset 0.
func (g *Groups) EachPosition(topics map[string]int32, keep func(group string, _ classicgroup.TopicPartition, offset int64)) {
	g.Groups.EachPosition(topics, keep)
	for _, e := range g.sortedGroups {
		subscribed, _ := e.Subscribed()
		if !e.deleted {
			g.EachUncommitted(e.name, subscribed, topics, keep)
		}
	}
}
