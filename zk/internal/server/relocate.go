package server

import (
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// With Config.Relocate a server can start with its data at a new address. Suppose that the directories of servers on
// the hosts a, b and c turn up on x, y and z. Each server then has two lists of addresses:
//
//   - the stored ones (a, b, c), from the configuration in its data: members.Active;
//   - the given ones (x, y, z), from Config.Servers: members.AddressBook.
//
// The server cannot tell whether its directory was moved or copied. The originals may still run on a, b and c, and a
// copy must never disturb them. So members.Relocation limits whom the server talks to:
//
//   - InPlace, the normal state: it goes by the stored addresses.
//   - Confined: it talks only to the given addresses, and serves no client. The servers on x, y and z start so.
//   - MayMove: it dials the stored addresses, but a moved member may invite it to go along. If only a and b have moved,
//     the server on c starts so, and is Confined once it is invited.
//
// Confinement ends in one of two ways:
//
//  1. A minority has moved. The members that stayed are reconfigured with the server's new address, and dial it there.
//  2. A majority has moved, and elects a leader. That leader commits a "move": a new ensemble id, which shuts out any
//     originals. Then it commits the given addresses as the stored ones (relocate).
//
// A server has settled once it is synchronized with a leader, is not confined, and its own two addresses agree. It
// then stays InPlace.

// moveState is the loop's state for Config.Relocate.
type moveState struct {
	moveSettled         bool // the server has joined a leader at its stored address, so relocation is over
	noStoredConfig      bool // the server began without a configuration, so those that it replays may be outdated
	reachedAtNewAddress bool // a member that has not moved has dialed this server, so the members know its address
	invitedToMove       bool // a member has dialed from the new address that Config.Servers gives it
}

// recoverRelocation decides whom the server may dial, before it dials anybody.
func (s *loop) recoverRelocation() {
	if !s.cfg.Relocate {
		return
	}
	stored := s.zab.Memberships().Active
	s.moveState = moveState{noStoredConfig: stored.Version == 0} // version 0 was never committed
	if m, err := membership.ParseMembership(stored.Spec); err == nil && !s.noStoredConfig {
		s.members.Active.Store(&m)
	}
	s.updateRelocation()
	s.updateAddressSources()
}

// updateRelocation compares the stored addresses with the given ones, sets members.Relocation, and reports a change.
func (s *loop) updateRelocation() bool {
	if !s.cfg.Relocate {
		return false
	}
	active := s.members.Active.Load()
	book := s.members.AddressBook.Load()
	selfMoved, majorityMoved := active.MovedIn(book, s.cfg.ID)
	confined := s.mustBeConfined(active, selfMoved, majorityMoved)
	caughtUp := s.role.Established && s.hasApplied(active) && s.pendingConfig == nil
	if caughtUp && !selfMoved && !confined {
		s.moveSettled = true
	}

	relocation := membership.InPlace
	switch {
	case s.moveSettled:
		s.members.AddressBook.Store(book.OverlaidWith(active)) // from now on the stored addresses override the given ones
	case confined:
		relocation = membership.Confined
	case selfMoved || majorityMoved || s.noStoredConfig: // not confined, but the lists differ or none was stored
		relocation = membership.MayMove
	}
	previous := s.members.Relocation.Swap(relocation)
	if relocation == membership.Confined && previous != membership.Confined && !s.noStoredConfig {
		s.log.Info("addresses have changed: this server dials only those that it was given, until it has joined a quorum",
			"stored", active.DescribePeers(), "given", book.DescribePeers())
	}
	return previous != relocation
}

// hasApplied reports whether the entry of a configuration is applied. Its version is that entry's zxid.
func (s *loop) hasApplied(m *membership.Membership) bool { return int64(s.applied) >= m.Version }

// mustBeConfined reports whether the server may talk only to the given addresses.
func (s *loop) mustBeConfined(active *membership.Membership, selfMoved, majorityMoved bool) bool {
	if selfMoved {
		return !s.reachedAtNewAddress // a moved minority is free once a member that stayed has dialed it
	}
	if majorityMoved && s.joinsMove(active) {
		return true
	}

	// A majority's move is two log entries: the new ensemble id, then the new addresses. Addresses take effect before
	// they are applied, so nobody seems moved now. But the server may still have the old id, and so stays confined.
	wasConfined := s.members.Relocation.Load() == membership.Confined
	return wasConfined && !s.reachedAtNewAddress && !s.hasApplied(active)
}

// joinsMove decides for a server that has kept its own address, while Config.Servers gives a majority new ones. That
// list may simply be wrong. So the server takes part in the move only if a moved member has invited it, or if it is a
// newcomer that no member of the unmoved ensemble has dialed. It never does while it has a leader that is not moving.
func (s *loop) joinsMove(active *membership.Membership) bool {
	leader := s.peerInfos[s.role.Leader]
	if s.role.Established && leader != nil && !leader.Has(peer.InfoMoving) {
		return false // no move is under way, so Config.Servers is out of date
	}
	if s.invitedToMove {
		return true
	}
	_, member := active.Member(s.cfg.ID)
	newcomer := s.noStoredConfig || !member
	return newcomer && !s.reachedAtNewAddress
}

// updateMoveEpoch tells the transport which moves this server may still join, for when it meets a peer that has the new
// ensemble id already. Suppose that the move was made in epoch 7. A server in epoch 6 has merely missed it, and may
// join. A server in epoch 9 has gone on with the original ensemble since, and must stay there.
func (s *loop) updateMoveEpoch(currentEpoch uint32) {
	const noMove, anyMove = -1, 0                  // in place of the earliest epoch whose move the server may join
	moveInOwnLog := s.identity.PendingMoves != nil // it may not be committed
	switch relocation := s.members.Relocation.Load(); {
	case relocation == membership.InPlace, relocation == membership.MayMove && !s.noStoredConfig:
		s.members.MoveEpochMin.Store(noMove) // it has stored addresses, and is not confined
	case s.noStoredConfig || moveInOwnLog:
		s.members.MoveEpochMin.Store(anyMove) // it began without a history, or its history has a move
	default:
		s.members.MoveEpochMin.Store(int64(currentEpoch)) // it is confined: the example above
	}
}

// advanceMove updates the state of a server that has not settled, and lets a confined leader propose the move. The
// event loop calls it at each tick, after each Ready of Zab, and when the server is reached or invited.
func (s *loop) advanceMove() {
	if !s.cfg.Relocate || s.moveSettled {
		return
	}
	if changed := s.updateRelocation(); changed {
		s.connectMembers()
		s.announceInfo()
		s.publishStatus()
	}
	// A move replaces the ensemble id, so the leader waits until the old id is committed, and nothing is in flight.
	leadsMove := s.lead != nil && s.members.Relocation.Load() == membership.Confined && s.identity.Committed
	if leadsMove && s.pendingConfig == nil && s.applied >= s.zab.Status().LastZxid {
		s.relocate()
	}
}

// relocate commits a majority's move. The first call proposes the new ensemble id. A later call, which finds
// that id applied, proposes the new addresses. The server must be a confined leader that has applied all its proposals.
func (s *loop) relocate() {
	if !s.lead.moveProposed {
		s.lead.moveProposed = true
		newID := identity.EnsembleID(identity.RandomBytes(len(identity.EnsembleID{})))
		value := s.identity.WithMove(newID, s.zab.NextZxid())
		s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: identity.MovesProperty, Value: value})
	}
	ownMoveApplied := s.identity.MovedAt() > s.lead.inheritedZxid // the move follows all earlier leaders' entries
	if !ownMoveApplied {
		return
	}

	m := membership.Membership{Servers: slices.Clone(s.members.Active.Load().Servers)}
	for i := range m.Servers {
		spec := &m.Servers[i]
		if given, ok := s.members.AddressBook.Load().Member(spec.ID); ok {
			spec.Peer = given.Peer
			spec.Election = given.Election
			spec.More = given.More
			spec.Client = given.Client
		}
	}
	m.AssignElectionPorts()
	const decidesQuorum = true // a real reconfiguration, not one that is only published for reading
	if err := s.proposeMembership(&m, logentry.Envelope{Origin: zab.ServerID(s.cfg.ID)}, decidesQuorum); err != nil {
		s.log.Debug("new addresses not proposed yet", "err", err)
		return
	}
	s.log.Info("a majority has moved: the ensemble has a new identity, and servers that were not started with the new list stay out", "servers", m.DescribePeers())
}
