package consumergroup

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// migrant is a member of a classic group that is being upgraded.
type migrant struct {
	*member
	// given is what the leader has assigned to it, owned what it had when it joined: a cooperative member may still
	// have that.
	given, owned []Partition
}

// dissent refuses a member with wire.ClassicRange, which goes on by the classic protocol.
var dissent = refused(kerr.InconsistentGroupProtocol, "A classic member of the group prefers another assignor than range.")

// open makes a group for the first member that joins by this protocol. If a classic group has the name, its members
// stay, with what they have. It returns nil and the reply to the heartbeat if they cannot.
func (g *Groups) open(name string, hb *Heartbeat) (*entry, HeartbeatReply) {
	h := g.Handover(name)
	migrants, refusal := g.migrants(name, &h, hb)
	if refusal.Code != kerr.None {
		return nil, refusal
	}
	g.Yield(g.now, name)
	e := g.byName[name]
	if e == nil {
		e = &entry{Group: newGroup(&g.cfg, name, g.topics, g.now)}
		g.byName[name] = e
		i, _ := g.search(name)
		g.ordered = slices.Insert(g.ordered, i, e)
	}
	e.gone, e.departing, e.arriving, e.former = false, false, len(migrants) > 0, true
	e.now, e.topics, e.assignAt = g.now, g.topics, 0
	e.changed(keyTargetEpoch, "")
	e.changed(keyGroup, "")
	if e.arriving {
		e.takeOver(h.Generation, migrants)
		if e.static[hb.InstanceID] != nil || e.members[hb.MemberID] != nil {
			e.bump() // as a newcomer does: the leader's assignment may have left partitions out
		}
	}
	return e, HeartbeatReply{}
}

// migrants reads the members of a classic group, or says why the sender of a heartbeat cannot join them.
func (g *Groups) migrants(name string, h *classicgroup.Handover, hb *Heartbeat) (out []migrant, refusal HeartbeatReply) {
	others := 0
	for i := range h.Members {
		m := &h.Members[i]
		p, owned, subscribes := classicProfile(g.topics, m)
		given, plain := decodeAssignment(g.topics, m)
		switch {
		case h.ProtocolType != protocolType || !subscribes:
			return nil, refused(kerr.GroupIDNotFound, fmt.Sprintf("Group %.100s stays classic: member %.100s has no usable subscription.", name, m.MemberID))
		case !plain:
			return nil, refused(kerr.GroupIDNotFound, fmt.Sprintf("Group %.100s stays classic: its assignor hands out more than partitions.", name))
		case p.dissents() && hb.classicRange():
			return nil, dissent
		case m.InstanceID == "" || m.InstanceID != hb.InstanceID:
			others++
		}
		out = append(out, migrant{&member{id: m.MemberID, profile: p, epoch: m.Generation, previous: m.Generation}, given, owned})
	}
	if g.cfg.full(others) {
		return nil, refused(kerr.GroupMaxSizeReached, g.cfg.fullMessage())
	}
	return out, HeartbeatReply{}
}

// takeOver makes the members of a classic group those of this one, which has none.
func (g *Group) takeOver(generation int32, migrants []migrant) {
	claim := func(m *member, list []Partition) (out []held) {
		slices.SortFunc(list, Partition.compare)
		for _, p := range list {
			if g.owners[p] == nil {
				g.owners[p] = m
				out = append(out, held{p, m.epoch})
			}
		}
		return out
	}
	for _, m := range migrants {
		m.assigned = claim(m.member, m.given)
		m.target = partitions(m.assigned)
	}
	for _, m := range migrants {
		if m.giving = claim(m.member, m.owned); len(m.giving) > 0 {
			m.state, m.givingDeadline = revoking, g.now+m.rebalanceTimeout
		}
		g.add(m.member)
		g.touch(m.member)
		g.memberChanged(m.id)
	}
	g.epoch = max(g.epoch, generation)
	g.target, g.hash = g.epoch, g.hashTopics()
}

// downgrade makes a classic group of one that has only classic members left, once its records say so: they stand for
// the classic group until that has a record of its own.
func (g *Groups) downgrade(e *entry) {
	if e.classic == 0 || e.classic < len(e.ordered) || !e.saved() || e.topics == nil {
		return
	}
	h := classicgroup.Handover{ProtocolType: protocolType, Generation: e.epoch}
	for _, m := range e.ordered {
		h.Members = append(h.Members, classicgroup.HandedMember{MemberSnapshot: e.snapshot(m), Generation: m.epoch, Protocols: m.protocols})
	}
	e.end()
	e.departing = true
	g.Adopt(g.now, e.name, h, func() { e.departing = false })
}

// DescribeAsClassic describes a group for a client that may know of no other kind. A group of this protocol is shown to
// it only if it was joined with wire.ClassicRange: no person chose the protocol then, and the tools that watch the
// group must go on working.
func (g *Groups) DescribeAsClassic(name string) classicgroup.Snapshot {
	e := g.consumer(name)
	if e == nil || e.topics == nil || !e.unchosen {
		return g.Describe(name)
	}
	s := classicgroup.Snapshot{Group: name, State: classicgroup.PreparingRebalance, ProtocolType: protocolType, Generation: e.epoch, Protocol: e.assignor()}
	switch e.state() {
	case "Empty":
		s.State = classicgroup.Empty
	case "Stable":
		s.State = classicgroup.Stable
	}
	for _, m := range e.ordered {
		s.Members = append(s.Members, e.snapshot(m))
	}
	return s
}
