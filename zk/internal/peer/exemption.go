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
// A newcomer votes for no candidate that is behind least. A server of a new ensemble follows no epoch up to
// least.Epoch, because it may have accepted such an epoch and forgotten that.
func MayVoteWithoutData(cfg *servercfg.Config, own *Info, peers map[zab.ServerID]*Info) (why VoteExemption, least zab.Vote) {
	var holder *Info // the peer that holds the whole history
	var given []zab.ServerID
	var accepted uint32
	begun := !own.Has(InfoEmpty)

	for _, spec := range cfg.Servers {
		if spec.ID == cfg.ID {
			continue
		}
		info := peers[zab.ServerID(spec.ID)]
		if info == nil || info.VotersHash != own.VotersHash {
			return NotExempt, least
		}
		begun = begun || !info.Has(InfoEmpty)
		notSoleVoter := info.Has(InfoConfigured) || !info.Has(InfoVoters) || len(info.Voters) > 1
		switch {
		case info.Has(InfoEmpty):
			accepted = max(accepted, info.Accepted)
			continue
		case info.Has(InfoPartial):
			continue
		case notSoleVoter, holder != nil && holder.Ensemble != info.Ensemble:
			return NotExempt, least
		case info.HoldsAll(spec.ID) && (holder == nil || least.Compare(info.vote()) > 0):
			holder, least = info, info.vote()
		}
		given = append(given, info.Voters...)
	}

	switch {
	case !begun:
		return ExemptAsFirst, zab.Vote{Epoch: accepted}
	case holder == nil:
		return NotExempt, least
	}
	for _, id := range given {
		info := peers[id]
		lacksData := info == nil || info.Has(InfoEmpty) || info.Has(InfoPartial)
		if id != given[0] || lacksData || !info.HoldsAll(int64(id)) {
			return NotExempt, least
		}
		least = info.vote()
	}
	return ExemptAsNewcomer, least
}
