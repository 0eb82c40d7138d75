package peer

import (
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Say that servers with Config.Relocate have run on the hosts a, b and c, and are started on x, y and c. Their history
// still says a, b, c, and their address book (Config.Servers) says x, y, c. The first two have "moved". They may be
// copies, which must never talk to the originals. So each server has a state, membership.View.Relocation:
//
//   - Confined (x and y): it talks only to the addresses in the book.
//   - MayMove (c): it goes by its history, until a moved member dials it, and so invites it to be confined too.
//   - InPlace (the usual state): it goes by its history.
//
// A confined majority then commits the "move", which gives the ensemble a new id. The server's event loop changes the
// state (server/relocate.go). This file enforces it, at three points of the handshake with a peer that dials in:
//
//  1. lookUpDialer judges the id and the address in the dialer's hello.
//  2. checkMove, after authentication, judges the dialer's Info, which describes its history.
//  3. checkFollowsMove may excuse an Info with another ensemble id.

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
		return spec, true, fmt.Errorf("%w: server %d has moved to %s, but its configured address is %s", errPeerRefused, h.from, h.address, spec.Peer)
	}
	if !selfConfined {
		return spec, isMember, nil
	}

	// This server is confined, and the dialer is not in its book, so checkAddress refuses it. For an unconfined member
	// the refusal is put off until checkMove, which may first have to report EventReached.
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
	sameEnsemble := theirs.Has(InfoCommitted) && theirs.Ensemble == mine.Ensemble // only a committed id counts

	if relocation == membership.Confined {
		// The dialer's history names the voters, and it joins no move. So the members that stayed know this server's
		// new address, and the confinement may end.
		dialerInPlace := theirs.Has(InfoConfigured) && !theirs.Has(InfoMoving)
		if sameEnsemble && dialerInPlace {
			t.deliver(Event{Kind: EventReached})
		}
		return t.checkAddress(h.from, h.address)
	}

	atBookAddress := t.host.Members.AddressBook.Load().HasAddress(int64(h.from), h.address)
	movedToBookAddress := atBookAddress && !t.host.Members.IsAt(h.from, h.address)
	hasOrHadOurID := sameEnsemble || theirs.MovedFrom(mine.Ensemble) != 0 // 0: no move has replaced that id
	if relocation == membership.MayMove && movedToBookAddress && hasOrHadOurID {
		t.deliver(Event{Kind: EventInvited})
	}
	if movedToBookAddress && h.isConfined() {
		return errPeerMustRedial // the two may talk only once the event loop has confined this server too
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
	movedAt := theirs.MovedFrom(mine.Ensemble) // the zxid of the move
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
