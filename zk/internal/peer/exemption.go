package peer

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server without data may have lost a disk with acknowledged writes, and its vote could elect a leader that lacks
// them. So it normally votes only after a leader has synchronized it (R3). This file finds the two cases in which the
// server can have forgotten no write. The proof is each peer's Info: what it says of its history in the handshake.

// VoteExemption says why a server without data may vote before a leader has synchronized it.
type VoteExemption uint8

// These are the results of MayVoteWithoutData.
const (
	NotExempt        VoteExemption = iota
	ExemptAsFirst                  // no server has data
	ExemptAsNewcomer               // one server holds the whole history, and never counted this server's vote
)

// MayVoteWithoutData decides whether this server may vote without data. It needs the Info of every configured server,
// since an absent one might hold writes that this server has forgotten.
//
// With ExemptAsFirst, the server must follow no epoch up to minVote.Epoch, which it may have accepted and forgotten.
// With ExemptAsNewcomer, it must vote for no candidate that is behind minVote, which may lack acknowledged writes.
func MayVoteWithoutData(cfg *servercfg.Config, own *Info, peers map[zab.ServerID]*Info) (why VoteExemption, minVote zab.Vote) {
	anyHasData := !own.Has(InfoEmpty)
	var accepted uint32
	for _, spec := range cfg.Servers {
		if spec.ID == cfg.ID {
			continue
		}
		info := peers[zab.ServerID(spec.ID)]
		if info == nil || info.VotersHash != own.VotersHash { // not heard from, or configured with other voters
			return NotExempt, zab.Vote{}
		}
		anyHasData = anyHasData || !info.Has(InfoEmpty)
		accepted = max(accepted, info.Accepted)
	}
	if !anyHasData {
		return ExemptAsFirst, zab.Vote{Epoch: accepted}
	}

	holder := findHolder(cfg, peers)
	if holder == nil {
		return NotExempt, zab.Vote{}
	}
	return ExemptAsNewcomer, holder.vote()
}

// findHolder returns the Info of a peer that certainly holds every acknowledged write, or nil. peers must have
// every other configured server. Each Info lists in Voters the servers whose votes have ever counted for its history:
//   - Nobody, as after an import: no write was acknowledged, so even the peer with the oldest history will do.
//   - One peer, the same in all lists: every write needed its acknowledgement, so it is the holder.
//   - Possibly several: each may lack writes, so there is no holder. That includes a list that is unknown (no
//     InfoVoters), and a history in which reconfiguration decides who votes (InfoConfigured).
func findHolder(cfg *servercfg.Config, peers map[zab.ServerID]*Info) *Info {
	var first *Info  // among the peers with a history
	var oldest *Info // among the peers whose list names nobody, or only themselves (HoldsAll)
	var namedVoters []zab.ServerID
	for _, spec := range cfg.Servers {
		info := peers[zab.ServerID(spec.ID)]
		if spec.ID == cfg.ID || info.Has(InfoEmpty|InfoPartial) { // either flag: no history, or an unfinished copy
			continue
		}
		first = cmp.Or(first, info)
		mayHaveSeveralVoters := info.Has(InfoConfigured) || !info.Has(InfoVoters) || len(info.Voters) > 1
		otherEnsemble := first.Ensemble != info.Ensemble
		if mayHaveSeveralVoters || otherEnsemble {
			return nil
		}
		isOlder := oldest == nil || info.vote().Compare(oldest.vote()) < 0
		if info.HoldsAll(spec.ID) && isOlder {
			oldest = info
		}
		namedVoters = append(namedVoters, info.Voters...)
	}

	switch {
	case oldest == nil:
		return nil
	case len(namedVoters) == 0: // no server has voted yet
		return oldest
	}
	return soleVoterInfo(namedVoters, peers)
}

// soleVoterInfo returns the voter's Info if namedVoters are all one server, which still holds everything; else nil.
func soleVoterInfo(namedVoters []zab.ServerID, peers map[zab.ServerID]*Info) *Info {
	soleVoter := namedVoters[0]
	if slices.ContainsFunc(namedVoters, func(id zab.ServerID) bool { return id != soleVoter }) {
		return nil
	}
	info := peers[soleVoter]
	if info == nil || info.Has(InfoEmpty|InfoPartial) || !info.HoldsAll(int64(soleVoter)) {
		return nil
	}
	return info
}
