package peer

import (
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server without data may have lost a disk with acknowledged writes, and its vote could elect a leader that lacks
// them. So it normally votes only after a leader has synchronized it (R3). This file finds the two cases in which the
// peers' Infos prove that the server has forgotten nothing.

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
// A newcomer votes for no candidate that is behind minVote. A server of a new ensemble follows no epoch up to
// minVote.Epoch, because it may have accepted such an epoch and forgotten that.
func MayVoteWithoutData(cfg *servercfg.Config, own *Info, peers map[zab.ServerID]*Info) (why VoteExemption, minVote zab.Vote) {
	var holder *Info // the peer that holds the whole history
	var namedVoters []zab.ServerID
	var accepted uint32
	anyHasData := !own.Has(InfoEmpty)

	for _, spec := range cfg.Servers {
		if spec.ID == cfg.ID {
			continue
		}
		info := peers[zab.ServerID(spec.ID)]
		if info == nil || info.VotersHash != own.VotersHash {
			return NotExempt, minVote
		}
		anyHasData = anyHasData || !info.Has(InfoEmpty)
		notSoleVoter := info.Has(InfoConfigured) || !info.Has(InfoVoters) || len(info.Voters) > 1
		switch {
		case info.Has(InfoEmpty):
			accepted = max(accepted, info.Accepted)
			continue
		case info.Has(InfoPartial):
			continue
		case notSoleVoter, holder != nil && holder.Ensemble != info.Ensemble:
			return NotExempt, minVote
		case info.HoldsAll(spec.ID) && (holder == nil || minVote.Compare(info.vote()) > 0):
			holder, minVote = info, info.vote()
		}
		namedVoters = append(namedVoters, info.Voters...)
	}

	switch {
	case !anyHasData:
		return ExemptAsFirst, zab.Vote{Epoch: accepted}
	case holder == nil:
		return NotExempt, minVote
	}

	// The peers with data must all name the same sole voter, if any, and that voter must still hold everything.
	for _, id := range namedVoters {
		info := peers[id]
		lacksData := info == nil || info.Has(InfoEmpty) || info.Has(InfoPartial)
		if id != namedVoters[0] || lacksData || !info.HoldsAll(int64(id)) {
			return NotExempt, minVote
		}
		minVote = info.vote()
	}
	return ExemptAsNewcomer, minVote
}
