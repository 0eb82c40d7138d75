package classicgroup

import (
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// SyncGroup is the second half of a rebalance. All members have joined, and one of them, the leader, computes the
// assignment. No member gets its part before that is replicated.
//
//  1. Each member's SyncGroup waits. The leader's brings the assignment, and assign has it written.
//  2. completeSync responds to the waiting members, or starts another rebalance if the write has failed.
//  3. expireSync removes the members that have sent no SyncGroup by the deadline.
//
// A Group does no I/O. It puts responses and writes into g.ready, for its caller to carry out. A token tells the caller
// which request a response belongs to.

// Sync handles a SyncGroup request; the response comes from Ready.
func (g *Group) Sync(s Sync) {
	m, code := g.checkSync(&s)
	if code != kerr.None {
		g.ready.Syncs = append(g.ready.Syncs, SyncReply{Token: s.Token, Code: code})
		return
	}

	g.restartSession(m)
	m.owesSync = false
	switch g.state {
	case PreparingRebalance:
		g.ready.Syncs = append(g.ready.Syncs, SyncReply{Token: s.Token, Code: kerr.RebalanceInProgress})
	case Stable:
		g.ready.Syncs = append(g.ready.Syncs, g.syncReply(m, s.Token))
	case CompletingRebalance:
		if m.awaitsSyncReply { // the new request replaces one that still waits
			g.ready.Syncs = append(g.ready.Syncs, SyncReply{Token: m.syncToken, Code: kerr.UnknownMemberID})
		}
		m.awaitsSyncReply = true
		m.syncToken = s.Token
		if m.id == g.leader && !g.writingAssignment {
			g.assign(s.Assignments)
		}
	}
}

// checkSync returns the member that syncs, or why it may not.
func (g *Group) checkSync(s *Sync) (*member, kerr.Code) {
	if g.state == Dead {
		return nil, kerr.CoordinatorNotAvailable
	}
	m, code := g.identify(s.MemberID, s.InstanceID)
	if code != kerr.None {
		return nil, code
	}

	if s.Generation != g.generationOf(m) {
		return nil, kerr.IllegalGeneration
	}
	wrongType := s.ProtocolType != "" && s.ProtocolType != g.protocolType
	wrongProtocol := s.Protocol != "" && s.Protocol != g.protocol
	if wrongType || wrongProtocol {
		return nil, kerr.InconsistentGroupProtocol
	}
	return m, kerr.None
}

// assign persists the leader's assignments; an omitted member gets an empty one. Until then Snapshot shows the old
// ones.
func (g *Group) assign(assignments []Assignment) {
	for _, a := range assignments {
		if m := g.findMember(a.MemberID); m != nil {
			m.pendingAssignment = a.Data
		}
	}
	g.persist()
	g.writingAssignment = true
	// persist has put a snapshot with the old assignments into g.ready. The write must have the new ones.
	for i, m := range g.members {
		g.ready.Persist.Snapshot.Members[i].Assignment = m.pendingAssignment
	}
}

// completeSync ends the rebalance: the assignment is replicated, or it failed and all must join again.
func (g *Group) completeSync(code kerr.Code) {
	if code != kerr.None {
		for _, m := range g.members {
			g.failWaiting(m, code)
			g.restartSession(m)
		}
		g.prepareRebalance()
		return
	}

	g.setState(Stable)
	for _, m := range g.members {
		m.assignment = m.pendingAssignment
		m.pendingAssignment = nil
		if m.awaitsSyncReply {
			m.awaitsSyncReply = false
			g.restartSession(m)
			g.ready.Syncs = append(g.ready.Syncs, g.syncReply(m, m.syncToken))
		}
	}
}

// expireSync removes members that did not sync in time, even from a stable group, since nobody consumes their
// partitions. The rest rebalance.
func (g *Group) expireSync() {
	if !slices.ContainsFunc(g.members, func(m *member) bool { return m.owesSync }) {
		g.syncDeadline = math.MaxInt64
		return
	}
	for _, m := range g.members {
		if m.owesSync {
			g.failWaiting(m, kerr.UnknownMemberID)
		}
	}
	g.members = slices.DeleteFunc(g.members, func(m *member) bool { return m.owesSync })

	if g.findMember(g.leader) == nil {
		g.leader = ""
		if len(g.members) > 0 {
			g.leader = g.members[0].id
		}
	}
	g.prepareRebalance()
	g.maybeCompleteJoin()
}

// syncReply returns the response with m's assignment.
func (g *Group) syncReply(m *member, t fsm.Token) SyncReply {
	return SyncReply{Token: t, ProtocolType: g.protocolType, Protocol: g.protocol, Assignment: m.assignment}
}
