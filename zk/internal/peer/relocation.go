package peer

import (
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// With Config.Relocate a server knows two addresses for a member: one from its history, and one from the list that it
// was started with (the address book). A member has moved if the two differ. A server at a new address may be a copy,
// which must never talk to the original ensemble. So whom a server accepts depends on its membership.View.Relocation:
//
//   - InPlace: it trusts its history, and refuses a confined member that dials from another address.
//   - MayMove: it also hears a moved member at the address in the book. That member invites it to the move.
//   - Confined: it talks only to the addresses in the book.
//
// The transport only reports what it sees, by EventInvited and EventReached. The server's event loop changes the state.
//
// The dialer is the peer that has connected to this server. Its hello gives its id and address, and says whether it is
// confined. An Info describes a server's history, with these flags: InfoCommitted (its ensemble id is committed),
// InfoConfigured (its history names the voters) and InfoMoving (it may join a move). A completed move gives the
// ensemble a new id. errPeerMustRedial turns a dialer away until the event loop has handled the invitation.

// lookUpDialer returns the dialer's entry in the history or, during a move, in the address book. known is false for a
// server that is new to the ensemble.
func (t *Transport) lookUpDialer(h *hello) (spec membership.ServerSpec, known bool, err error) {
	relocation := t.host.Members.Relocation.Load()
	book := t.host.Members.AddressBook.Load()
	spec, isMember := t.host.Members.Member(int64(h.from))
	dialerConfined := h.isConfined()
	dialerMoved := isMember && !t.host.Members.IsAt(h.from, h.address)
	selfConfined := relocation == membership.Confined

	bookApplies := selfConfined || (relocation == membership.MayMove && dialerMoved)
	if bookApplies && book.HasAddress(int64(h.from), h.address) {
		inBook, _ := book.Member(int64(h.from))
		return inBook, true, nil
	}
	if dialerConfined && dialerMoved { // it may be a copy of the member
		return spec, true, fmt.Errorf("%w: server %d has come to %s, and belongs at %s", errPeerRefused, h.from, h.address, spec.Peer)
	}
	if !selfConfined {
		return spec, isMember, nil
	}

	// This server must refuse the dialer, whose address is not in the book. For an unconfined member it leaves that to
	// checkMove, which first reports that the member has reached this server.
	if active, ok := t.host.Members.Active.Load().Member(int64(h.from)); ok && !dialerConfined {
		return active, true, nil
	}
	return spec, true, t.checkAddress(h.from, h.address)
}

// checkMove tells the event loop if an authenticated dialer invites this server to a move, or has reached this server
// at its new address. It refuses a dialer that a confined server must not talk to.
func (t *Transport) checkMove(h *hello, theirs *Info) error {
	mine := t.info.Load()
	relocation := t.host.Members.Relocation.Load()
	sameEnsemble := theirs.Has(InfoCommitted) && theirs.Ensemble == mine.Ensemble

	if relocation == membership.Confined {
		dialerInPlace := theirs.Has(InfoConfigured) && !theirs.Has(InfoMoving)
		if sameEnsemble && dialerInPlace {
			t.deliver(Event{Kind: EventReached})
		}
		return t.checkAddress(h.from, h.address)
	}

	atBookAddress := t.host.Members.AddressBook.Load().HasAddress(int64(h.from), h.address)
	movedToBookAddress := atBookAddress && !t.host.Members.IsAt(h.from, h.address)
	hasOrHadOurID := sameEnsemble || theirs.MovedFrom(mine.Ensemble) != 0
	if relocation == membership.MayMove && movedToBookAddress && hasOrHadOurID {
		t.deliver(Event{Kind: EventInvited})
	}
	if movedToBookAddress && h.isConfined() {
		return errPeerMustRedial // lookUpDialer let the dialer in only as a possible invitation
	}
	return t.checkAddress(h.from, h.address) // the event loop may have confined this server meanwhile
}

// checkAddress refuses a peer at an address that is not in a confined server's address book.
func (t *Transport) checkAddress(id zab.ServerID, address string) error {
	if t.host.Members.Relocation.Load() == membership.Confined && !t.host.Members.AddressBook.Load().HasAddress(int64(id), address) {
		return fmt.Errorf("%w: server %d is at %s, and this server was started with another address for it", errPeerRefused, id, address)
	}
	return nil
}

// checkFollowsMove handles a peer with another ensemble id. It reports whether a move has replaced one side's id, and
// the side with the former id may follow that move.
func (t *Transport) checkFollowsMove(mine, theirs *Info) (follows bool, err error) {
	if theirs.Has(InfoMoving) && mine.MovedFrom(theirs.Ensemble) != 0 {
		return true, nil // the peer has the former id, and decides for itself
	}
	movedAt := theirs.MovedFrom(mine.Ensemble)
	if movedAt == 0 {
		return false, nil // the peer's ensemble never had this server's id
	}

	moveEpochMin := t.host.Members.MoveEpochMin.Load() // the earliest epoch whose move this server may join; -1: none
	mayJoinMoves := moveEpochMin >= 0
	if !mayJoinMoves && mine.Has(InfoMoving) {
		return false, errPeerMustRedial // this server follows the move only after an invitation
	}
	return mayJoinMoves && moveEpochMin <= int64(movedAt.Epoch()), nil
}
