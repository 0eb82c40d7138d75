package classicgroup

import "github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"

// A running group can switch between the classic protocol and the consumer protocol (KIP-848), whose groups this
// package knows as Keepers. An upgrade copies the members with Handover, and then drops them here with Yield. A
// downgrade brings them back with Adopt. The committed offsets stay here throughout.

// Handover is the membership that moves between a classic group and a Keeper when a group changes protocol.
type Handover struct {
	ProtocolType string
	// Generation is at least that of every member.
	Generation int32
	Members    []HandedMember
}

// HandedMember is a member of a Handover.
type HandedMember struct {
	MemberSnapshot
	// Generation is the one that the member names in its requests.
	Generation int32
	Protocols  []Protocol
}

// Handover returns what a Keeper needs to take a group's members over. It changes nothing.
func (g *Groups) Handover(name string) Handover {
	e := g.byName[name]
	if e == nil {
		return Handover{}
	}
	h := Handover{ProtocolType: e.group.protocolType, Generation: e.group.generation}
	for i, s := range e.group.Snapshot().Members {
		m := e.group.members[i]
		h.Members = append(h.Members, HandedMember{s, e.group.generationOf(m), m.protocols})
	}
	return h
}

// Yield drops a classic group's members, because a Keeper takes them over. The Keeper must delete the group's record.
// Members that wait for a response are told to join again. The offsets stay.
func (g *Groups) Yield(now int64, name string) {
	e := g.advanceAndFind(now, name)
	if e == nil {
		return
	}
	e.group.Fail(kerr.RebalanceInProgress)
	g.forwardOutput(e)
	e.group = New(g.cfg, name, now)
	if e.hasNoOffsets() {
		g.forget(e)
	}
}

// Adopt takes members back from a Keeper and begins a rebalance. Until the rebalance completes, each member may commit
// in the generation that it knows, and nothing is written. recorded is called when the group's first record is
// replicated.
func (g *Groups) Adopt(now int64, name string, h Handover, recorded func()) {
	s := Snapshot{Group: name, ProtocolType: h.ProtocolType, Generation: h.Generation, Leader: h.Members[0].MemberID}
	for i := range h.Members {
		s.Members = append(s.Members, h.Members[i].MemberSnapshot)
	}
	g.now = now
	e := g.findOrAdd(name)
	e.group = Restore(g.cfg, s, now)
	e.onFirstRecord = recorded
	for i, m := range e.group.members {
		m.protocols = h.Members[i].Protocols
		m.generationLag = h.Generation - h.Members[i].Generation
	}
	e.group.protocol = e.group.chooseProtocol()
	e.group.prepareRebalance()
}

// generationOf returns the generation that a member's requests must carry.
func (g *Group) generationOf(m *member) int32 { return g.generation - m.generationLag }
