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

// With Config.Relocate a server can start with its data at a new address. It cannot tell whether its directory was
// moved or copied, and a copy must never disturb an original that still runs.
//
// So while its history names other addresses than Config.Servers, the server is confined: it talks only to the
// addresses in Config.Servers, and serves no client (updateRelocation). That ends in one of two ways:
//
//  1. The members that stayed are reconfigured with its new address, and dial it there.
//  2. A confined majority elects a leader. That leader commits a new ensemble id, which shuts out any originals, and
//     then the new addresses (relocate).
//
// members.Relocation holds the state: Confined; MayMove while the server is not confined but its addresses are not
// final; otherwise InPlace. Once the server has settled at its stored address, the state stays InPlace.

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
	s.moveState = moveState{noStoredConfig: stored.Version == 0}
	if m, err := membership.ParseMembership(stored.Spec); err == nil && !s.noStoredConfig {
		s.members.Active.Store(&m)
	}
	s.updateRelocation()
	s.updateAddressSources()
}

// updateRelocation sets members.Relocation by comparing the configuration in force with the addresses that the server
// was started with (members.AddressBook). It reports whether the value has changed.
func (s *loop) updateRelocation() bool {
	if !s.cfg.Relocate {
		return false
	}
	active := s.members.Active.Load()
	book := s.members.AddressBook.Load()
	selfMoved, majorityMoved := active.MovedIn(book, s.cfg.ID)
	applied := int64(s.applied) >= active.Version

	// New addresses take effect before their entry is applied, but the new ensemble id only once it is. So a confined
	// server stays confined until it has applied both.
	staysConfined := s.members.Relocation.Load() == membership.Confined && !s.reachedAtNewAddress && !applied
	awaitsMembers := selfMoved && !s.reachedAtNewAddress
	movesWithMajority := !selfMoved && majorityMoved && s.joinsMove(active)
	confined := staysConfined || awaitsMembers || movesWithMajority

	inPlace := !selfMoved && !confined && s.pendingConfig == nil // pendingConfig is a reconfiguration that is not committed yet
	caughtUp := s.role.Established && applied
	s.moveSettled = s.moveSettled || (caughtUp && inPlace)

	relocation := membership.InPlace
	switch {
	case s.moveSettled:
		s.members.AddressBook.Store(book.OverlaidWith(active))
	case confined:
		relocation = membership.Confined
	case selfMoved || majorityMoved || s.noStoredConfig:
		relocation = membership.MayMove
	}
	was := s.members.Relocation.Swap(relocation)
	if relocation == membership.Confined && was != membership.Confined && !s.noStoredConfig {
		s.log.Info("addresses have changed: this server dials only those that it was given, until it has joined a quorum",
			"stored", active.DescribePeers(), "given", book.DescribePeers())
	}
	return was != relocation
}

// joinsMove reports whether a server that has kept its own address takes part in the move of a majority.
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

// updateMoveEpoch records the earliest epoch of a move that the server may still join. If the server's own epoch is
// later than a move, it has continued with the original ensemble, and must stay there.
func (s *loop) updateMoveEpoch(currentEpoch uint32) {
	switch relocation := s.members.Relocation.Load(); {
	case relocation == membership.InPlace, relocation == membership.MayMove && !s.noStoredConfig:
		s.members.MoveEpochMin.Store(-1) // no move
	// PendingMoves is a move in the server's own log that may not be committed.
	case s.noStoredConfig || s.identity.PendingMoves != nil:
		s.members.MoveEpochMin.Store(0) // any move
	default:
		s.members.MoveEpochMin.Store(int64(currentEpoch))
	}
}

// advanceMove takes the next step of a server that has not settled.
func (s *loop) advanceMove() {
	if !s.cfg.Relocate || s.moveSettled {
		return
	}
	if s.updateRelocation() {
		s.connectMembers()
		s.announceInfo()
		s.publishStatus()
	}
	leadsMove := s.lead != nil && s.members.Relocation.Load() == membership.Confined && s.identity.Committed
	if leadsMove && s.pendingConfig == nil && s.applied >= s.zab.Status().LastZxid {
		s.relocate()
	}
}

// relocate proposes the new ensemble id and, once that is applied, the new addresses. The server must be a confined
// leader that has applied all its proposals.
func (s *loop) relocate() {
	if !s.lead.moveProposed {
		s.lead.moveProposed = true
		newID := identity.EnsembleID(identity.RandomBytes(len(identity.EnsembleID{})))
		value := s.identity.WithMove(newID, s.zab.NextZxid())
		s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: identity.MovesProperty, Value: value})
	}
	if s.identity.MovedAt() <= s.lead.inheritedZxid { // inheritedZxid is the last entry of earlier leaders
		return // this leader's new ensemble id is not applied yet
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
	const decidesQuorum = true
	if err := s.proposeMembership(&m, logentry.Envelope{Origin: zab.ServerID(s.cfg.ID)}, decidesQuorum); err != nil {
		s.log.Debug("new addresses not proposed yet", "err", err)
		return
	}
	s.log.Info("a majority has moved: the ensemble has a new identity, and servers that were not started with the new list stay out", "servers", m.DescribePeers())
}
