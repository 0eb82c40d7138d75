package server

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server that starts without data may be new, or may have lost its disk. Say A and B have committed a write that C
// lacks, and B loses its disk. If B voted, B and C could elect C, and the write would be lost. So a server without data
// normally votes only after a leader has given it a copy of the history (the snapshot and the log).
//
// There are three exceptions, without which an ensemble could not begin or grow:
//
//	ExemptAsFirst     all configured servers are connected, and none has data
//	ExemptAsNewcomer  all are connected, and one holds the whole history and never counted this server's vote
//	Config.Bootstrap  the operator says that the ensemble is new; revoked if a peer turns out to have data
//
// To make this decidable, each server stores whose votes have counted for its history (recordVoters). It sends its
// peers that list, its accepted epoch and whether it has data, as a peer.Info (announceInfo).
//
// reviewVote acts on the peers' Infos: it grants the vote, or takes it away.

// votingState is what the loop knows about this server's history and those of its peers.
type votingState struct {
	identity           identity.State
	voters             []zab.ServerID              // the servers whose votes have counted for the history
	votersKnown        bool                        // false if no record of the voters exists, as opposed to an empty record
	peerInfos          map[zab.ServerID]*peer.Info // the newest of each connected peer
	acceptingEpoch     uint32                      // the greatest epoch that the disk was told to accept
	zabConfig          zab.Config                  // the settings of loop.zab, for restarting it
	mustDiscardHistory bool                        // set by onPeerInfo; see discardHistory
	bootstrapVote      bool                        // the server votes only because of Config.Bootstrap
}

// recordBeforeActing records the voters and announces the accepted epoch before the server acts on rd. A peer may lose
// its disk right after that action, and then needs these facts to decide whether it may vote.
func (s *loop) recordBeforeActing(rd *zab.Ready) {
	role := &s.role
	if rd.Role != nil {
		role = rd.Role
	}
	if role.Established && (rd.Role != nil || rd.Memberships != nil) {
		s.recordVoters()
	}
	w := rd.Persist
	if w == nil {
		return
	}

	// A follower that writes before it is established is still copying its leader's history. If s.voters named only
	// itself or nobody, an empty peer could take that partial copy for the whole history (ExemptAsNewcomer). So it
	// names the leader as the only voter. A list of several voters exempts nobody, and can stay.
	if !role.Established && len(s.voters) <= 1 {
		if st := s.zab.Status(); st.State == zab.Following {
			s.setVoters([]zab.ServerID{st.Leader})
		}
	}
	s.acceptingEpoch = max(s.acceptingEpoch, w.Epochs.Accepted)
	// While the peers take this server for empty, they may begin the ensemble, and must know its accepted epoch.
	if s.peers.Info().Has(peer.InfoEmpty) {
		s.announceInfo()
	}
}

// recordVoters stores the voters of the active and the pending configuration, before anything is proposed to them.
func (s *loop) recordVoters() {
	var ids []zab.ServerID
	ms := s.zab.Memberships()
	for _, m := range []*zab.Membership{ms.Active, ms.Pending} {
		if m == nil {
			continue
		}
		for _, member := range m.Members {
			if !member.Observer {
				ids = append(ids, member.ID)
			}
		}
	}
	slices.Sort(ids)
	s.setVoters(slices.Compact(ids))
}

func (s *loop) setVoters(ids []zab.ServerID) {
	if s.votersKnown && slices.Equal(ids, s.voters) {
		return
	}
	if err := s.writeBlocking(func() error { return s.disk.store.Load().SetVoters(ids) }); err != nil {
		s.fail(fmt.Errorf("zk: recording the voters: %w", err))
		return
	}
	s.voters = ids
	s.votersKnown = true
	s.announceInfo()
}

// reviewVote runs periodically, and when a peer's Info arrives. It has three steps, each of which is rarely due:
//
//  1. It discards a history that the ensemble has abandoned, and the vote with it (discardHistory).
//  2. It revokes a vote that rests on a mistaken Bootstrap (reviewBootstrapVote).
//  3. It grants the vote to an exempt server (voteIfExempt).
//
// Each of these replaces the zab.Peer by one that starts from what is on the disk. So while the files are being written
// or await a repair, reviewVote does nothing, and a later call does the work.
func (s *loop) reviewVote() {
	st := s.zab.Status()
	if st.State != zab.Looking && !s.mustDiscardHistory {
		return
	}
	_, noWriteOutstanding := s.zab.Recovered()
	// A rewrite replaces damaged files. Like a disk task, it uses the files that discardHistory would truncate.
	discardMustWait := s.mustDiscardHistory && (s.diskTaskRunning || s.rewrite != nil)
	awaitsRepair := st.State == zab.Failed && s.damageToRepair != nil
	if !noWriteOutstanding || discardMustWait || awaitsRepair {
		return
	}

	if s.mustDiscardHistory {
		s.discardHistory(&st)
		st = s.zab.Status()
	}
	if s.bootstrapVote {
		s.reviewBootstrapVote(&st)
	}
	s.voteIfExempt()
}

// discardHistory empties this server, because the ensemble has begun again without it. An ensemble's first leader
// proposes an ensemble id. If it dies early, the others may commit another id, while this server still holds the first,
// uncommitted. No client's write is lost, since servers accept no client before the id is committed.
func (s *loop) discardHistory(st *zab.Status) {
	s.mustDiscardHistory = false
	s.log.Warn("this server discards its data, which no client has written to, and copies another server's data", "zxid", st.LastZxid.String())
	epochs := zab.Epochs{Accepted: st.AcceptedEpoch, Current: st.CurrentEpoch} // no vote: what it acknowledged is gone
	err := s.writeBlocking(func() error {
		if err := s.disk.store.Load().SetEpochs(epochs); err != nil {
			return err
		}
		return s.disk.store.Load().Truncate(0)
	})
	if err != nil {
		s.fail(fmt.Errorf("zk: discarding this server's data: %w", err))
		return
	}
	s.identity = identity.State{}
	s.replaceTree(tree.New(s.cfg.TreeConfig()))
	s.startProtocol(zab.Recovered{AcceptedEpoch: st.AcceptedEpoch, CurrentEpoch: st.CurrentEpoch})
}

// reviewBootstrapVote gives up the vote that Config.Bootstrap gave the server, if a peer has data. The ensemble is then
// not new, and this server may have lost its disk.
func (s *loop) reviewBootstrapVote(st *zab.Status) {
	if st.LastZxid != 0 || st.AcceptedEpoch != 0 {
		s.bootstrapVote = false // the server has joined an epoch, so its vote no longer rests on Bootstrap
		return
	}
	for id, info := range s.peerInfos {
		if !info.Has(peer.InfoEmpty) {
			s.bootstrapVote = false
			s.log.Info("this server was told that the ensemble is new (-new, Config.Bootstrap), but another server has data: this server will copy that data", "peer", id)
			s.startProtocol(zab.Recovered{}) // as a server without data or a vote
			return
		}
	}
}

// voteIfExempt restarts the protocol with a vote, if the server has none and cannot have forgotten an acknowledgement.
func (s *loop) voteIfExempt() {
	if s.zab.Status().Voter || !s.cfg.Votes() || s.repairing.Load() { // a repairing server has given up damaged files
		return
	}
	rec, _ := s.zab.Recovered()
	// minVote covers what the server may have forgotten. In a new ensemble it follows no epoch up to minVote.Epoch, and
	// as a newcomer it votes for no candidate that is behind minVote.
	why, minVote := peer.MayVoteWithoutData(&s.cfg, s.peers.Info(), s.peerInfos)
	switch why {
	case peer.ExemptAsFirst:
		s.log.Info("all servers are up and none has data: a new ensemble begins")
		rec.Bootstrap = true
		rec.AcceptedEpoch = max(rec.AcceptedEpoch, minVote.Epoch)
	case peer.ExemptAsNewcomer:
		s.log.Info("this server never voted on the other servers' data, and copies that data")
		rec.Newcomer = true
		rec.NewcomerMinVote = minVote
	case peer.NotExempt:
		return
	}
	s.startProtocol(rec)
}

// startProtocol replaces the zab.Peer by a new one, after the server has gained or lost its vote or its history.
func (s *loop) startProtocol(rec zab.Recovered) {
	rec.Repairing = s.repairing.Load()
	initial := s.initialMembership(&rec)
	s.members.Begin(&initial)
	cfg := s.zabConfig
	cfg.Initial = *initial.Zab()
	fresh, err := zab.New(cfg, rec)
	if err != nil {
		s.fail(fmt.Errorf("zk: %w", err))
		return
	}
	s.zab = fresh
	s.diverged = nil // a failure of the old zab.Peer
	if s.role != (zab.Role{}) {
		s.onRole(&zab.Role{}) // the new zab.Peer does not report the end of the old role
	}
	s.announceInfo()
}
