package consumergroup

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A group changes protocol while its members keep consuming, so no partition may get a second owner on the way.
//   - Upgrade: when the first consumer protocol member joins, createOrUpgrade converts each classic member. Its
//     assignment becomes its target, and it must revoke any other partition that it still owns.
//   - Downgrade: when only classic members remain, they are handed to a classic group, which rebalances.
//
// A single record switches the protocol in the log. Two flags make Groups.save order the writes around it:
//   - upgrading: the members' records go first, and then the group's own record, which is the switch.
//   - downgrading: the classic group's record, which is the switch, goes first, and then this group's tombstones.

// migrant is a member of a classic group that is being upgraded.
type migrant struct {
	*member
	// leaderAssigned is the assignment from the classic leader. owned holds the partitions that the member had when it
	// joined, which a cooperative member may not have revoked yet.
	leaderAssigned, owned []Partition
}

// fallBackToClassic is the reply that sends our own client to the classic protocol. The client allows that, by asking
// for the assignor wire.ClassicRange, when its user has chosen no protocol.
var fallBackToClassic = refused(kerr.InconsistentGroupProtocol, "A classic member of the group prefers another assignor than range.")

// createOrUpgrade creates a group for the first member that joins by this protocol. A classic group of the same name is
// upgraded, and its members keep their partitions. If that is impossible, it returns nil and the refusal.
func (g *Groups) createOrUpgrade(name string, hb *Heartbeat) (*entry, HeartbeatReply) {
	h := g.Handover(name) // lists the classic group's members
	migrants, refusal := g.migrants(name, &h, hb)
	if refusal.Code != kerr.None {
		return nil, refusal
	}

	g.Yield(g.now, name) // the classic group drops its members
	e := g.byName[name]
	if e == nil {
		e = &entry{Group: newGroup(&g.cfg, name, g.topics, g.now)}
		g.byName[name] = e
		i, _ := g.search(name)
		g.sortedGroups = slices.Insert(g.sortedGroups, i, e)
	}

	// The entry may be left from a deletion or a downgrade whose tombstones are not replicated yet.
	e.deleted = false
	e.downgrading = false
	e.upgrading = len(migrants) > 0
	e.classicRecordLeft = true // the classic group's record is still to be deleted
	e.now = g.now
	e.topics = g.topics
	e.assignAt = 0 // the assignor may run at once
	e.markUnsaved(keyTargetEpoch, "")
	e.markUnsaved(keyGroup, "")
	if e.upgrading {
		e.takeOver(h.Generation, migrants)
		joinerIsMigrant := e.byInstanceID[hb.InstanceID] != nil || e.members[hb.MemberID] != nil
		if joinerIsMigrant {
			e.bumpEpoch() // no new member will bump the epoch, and the classic assignment may have left partitions out
		}
	}
	return e, HeartbeatReply{}
}

// migrants converts the members of a classic group, or returns the reason why the sender of hb cannot join them.
func (g *Groups) migrants(name string, h *classicgroup.Handover, hb *Heartbeat) (out []migrant, refusal HeartbeatReply) {
	staying := 0
	for i := range h.Members {
		m := &h.Members[i]
		p, owned, subscribes := classicProfile(g.topics, m)
		given, onlyPartitions := decodeAssignment(g.topics, m)
		switch {
		case h.ProtocolType != protocolType || !subscribes:
			return nil, refused(kerr.GroupIDNotFound, fmt.Sprintf("Group %.100s stays classic: member %.100s has no usable subscription.", name, m.MemberID))
		case !onlyPartitions:
			return nil, refused(kerr.GroupIDNotFound, fmt.Sprintf("Group %.100s stays classic: its assignor hands out more than partitions.", name))
		case p.forcesFallback() && hb.canFallBack():
			return nil, fallBackToClassic
		}
		replacedByJoiner := m.InstanceID != "" && m.InstanceID == hb.InstanceID
		if !replacedByJoiner {
			staying++
		}
		converted := &member{id: m.MemberID, profile: p, epoch: m.Generation, previousEpoch: m.Generation}
		out = append(out, migrant{member: converted, leaderAssigned: given, owned: owned})
	}
	if g.cfg.full(staying) {
		return nil, refused(kerr.GroupMaxSizeReached, g.cfg.fullMessage())
	}
	return out, HeartbeatReply{}
}

// takeOver adds the members of a classic group to g, which must be empty.
func (g *Group) takeOver(generation int32, migrants []migrant) {
	// claim gives a member those of the listed partitions that have no owner yet. The leader's assignments go first.
	claim := func(m *member, list []Partition) (out []ownedPartition) {
		slices.SortFunc(list, Partition.compare)
		for _, p := range list {
			if g.owners[p] == nil {
				g.owners[p] = m
				out = append(out, ownedPartition{p, m.epoch})
			}
		}
		return out
	}

	for _, m := range migrants {
		m.assigned = claim(m.member, m.leaderAssigned)
		m.target = partitions(m.assigned)
	}
	for _, m := range migrants {
		m.toRevoke = claim(m.member, m.owned)
		if len(m.toRevoke) > 0 {
			m.state = revoking
			m.revokeDeadline = g.now + m.rebalanceTimeout
		}
		g.add(m.member)
		g.restartSession(m.member)
		g.markMemberUnsaved(m.id)
	}

	g.epoch = max(g.epoch, generation)
	g.targetEpoch = g.epoch
	g.topicsHash = g.hashTopics()
}

// downgradeIfAllClassic converts a group with only classic members into a classic group. It waits until the group's
// records are saved, because a new coordinator relies on them until the classic group has written its own record.
func (g *Groups) downgradeIfAllClassic(e *entry) {
	onlyClassic := e.classicMembers != 0 && e.classicMembers >= len(e.sortedMembers)
	if !onlyClassic || !e.saved() || e.topics == nil { // topics is nil until the cluster's metadata has arrived
		return
	}
	h := classicgroup.Handover{ProtocolType: protocolType, Generation: e.epoch}
	for _, m := range e.sortedMembers {
		h.Members = append(h.Members, classicgroup.HandedMember{MemberSnapshot: e.snapshot(m), Generation: m.epoch, Protocols: m.protocols})
	}
	e.markDeleted()
	e.downgrading = true
	g.Adopt(g.now, e.name, h, func() { e.downgrading = false }) // a classic group takes the members
}

// DescribeAsClassic describes a group for a client that may know only classic groups. A consumer protocol group is
// shown only if it was joined with wire.ClassicRange. In that case the user did not choose the protocol, so existing
// monitoring tools must keep working.
func (g *Groups) DescribeAsClassic(name string) classicgroup.Snapshot {
	e := g.consumer(name)
	if e == nil || e.topics == nil || !e.autoUpgraded {
		return g.Describe(name)
	}
	s := classicgroup.Snapshot{Group: name, State: classicgroup.PreparingRebalance, ProtocolType: protocolType, Generation: e.epoch, Protocol: e.assignor()}
	switch e.state() {
	case "Empty":
		s.State = classicgroup.Empty
	case "Stable":
		s.State = classicgroup.Stable
	}
	for _, m := range e.sortedMembers {
		s.Members = append(s.Members, e.snapshot(m))
	}
	return s
}
