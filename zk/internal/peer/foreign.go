package peer

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A peer is foreign if synchronizing with it would destroy the writes of one side. Either its history has another
// ensemble id (R16), or it has forked from this server's (R31). Both sides find that out from the same two Infos.

// ErrForeign refuses a foreign peer.
var ErrForeign = errors.New("zk: the data of another ensemble")

// ForeignRemedy tells an operator what to do about ErrForeign.
const ForeignRemedy = "decide which ensemble's data to keep; stop each server that has the other data, move its directory away and start it again: it then copies the data that was kept"

// Foreigner describes a peer that is refused with ErrForeign.
type Foreigner struct {
	Reason    string // for operators
	OnlyMoved bool   // one side has missed a move, and may follow it with the new list of servers
	HoldsAll  bool   // the peer's Info.HoldsAll
}

// Foreign returns nil unless the peer was foreign when it was last heard of.
func (t *Transport) Foreign(id zab.ServerID) *Foreigner {
	stored, _ := t.foreigners.Load(id)
	foreign, _ := stored.(*Foreigner)
	return foreign
}

// checkInfo refuses a foreign peer. Another ensemble id is excused in one case: a move to new addresses gives an
// ensemble a new id, and a server that still has the former id may be allowed to follow the others.
func (t *Transport) checkInfo(from zab.ServerID, theirs *Info) error {
	mine := t.info.Load()
	otherID := mine.isForeignTo(theirs)
	moved := theirs.MovedFrom(mine.Ensemble) != 0 || mine.MovedFrom(theirs.Ensemble) != 0
	if otherID && !moved {
		return t.refuseForeign(from, theirs, "", Foreigner{})
	}
	if t.hasForked(from, mine, theirs) {
		return t.refuseForeign(from, theirs, " (the two are copies of one ensemble that have forked, as after a rollback, a restore or a copy)", Foreigner{})
	}

	if otherID {
		follows, err := t.checkFollowsMove(mine, theirs)
		if err != nil {
			return err
		}
		if !follows {
			const detail = " (one side has moved, or is a copy at new addresses: a server that is to follow it needs the new list of servers)"
			return t.refuseForeign(from, theirs, detail, Foreigner{OnlyMoved: true})
		}
	}
	t.foreigners.Delete(from)
	return nil
}

// hasForked reports whether two histories that began as one must stay apart.
func (t *Transport) hasForked(from zab.ServerID, mine, theirs *Info) bool {
	if !mine.Has(InfoCommitted) || !theirs.Has(InfoCommitted) {
		return false
	}
	// Before an ensemble grows, its sole voter records the new voters. So one that has not was rolled back, or the
	// ensemble has shrunk. It may have the only copy of later writes, and is accepted only with a proof that it has
	// none.
	ownID := zab.ServerID(t.host.Config.ID)
	soleMeetsSeveral := (mine.isSoleVoter(ownID) && len(theirs.Voters) > 1) || (theirs.isSoleVoter(from) && len(mine.Voters) > 1)

	switch identity.Compare(mine.Lineage, theirs.Lineage) {
	case identity.Collided:
		return true
	case identity.Diverged:
		// Outside a node, the side that loses the election sets its entries aside (server/diverged.go). A node's broker
		// could not do the same, since both sides have given out the same leader epochs for their partitions.
		return soleMeetsSeveral || t.host.Config.InNode
	case identity.Unknown:
		return soleMeetsSeveral
	}
	return false
}

// refuseForeign returns an ErrForeign that names both directories. It also logs the refusal, and keeps it for Foreign.
func (t *Transport) refuseForeign(from zab.ServerID, theirs *Info, detail string, foreign Foreigner) error {
	address := cmp.Or(t.claimedAddress(from), "an unlisted address")
	if link := t.Link(from); link != nil {
		address = link.Describe()
	}
	ownDirectory := t.host.Config.DataDir
	err := fmt.Errorf("%w: server %d at %s has its data in %s, and this server's is in %s%s", ErrForeign, from, address, theirs.Directory, ownDirectory, detail)
	foreign.Reason = err.Error()
	foreign.HoldsAll = theirs.HoldsAll(int64(from))
	t.foreigners.Store(from, &foreign)

	if t.refusals.DueFor(fmt.Sprintf("server %d", from)) {
		t.host.Log.Error("two servers hold the data of two ensembles, and refuse each other"+detail, "peer", from, "address", address,
			"its directory", theirs.Directory, "this directory", ownDirectory, "cure", ForeignRemedy+"; see "+servercfg.NoLeaderPage)
	}
	return err
}
