package server

import (
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server without data may be new, or may have lost a disk with acknowledged writes. In the second case its vote
// could elect a leader that lacks those writes. So the server votes only after a leader has synchronized it, or if
// it cannot have forgotten an acknowledgement (R3).
//
// Each server records the voters of its history on disk (recordVoters), and announces them with its ensemble id
// (announceInfo). A server without a vote examines the announcements of all others (peer.MayVoteWithoutData). It votes
// at once if no server has data, or if one server holds the whole history and never counted this server's vote.

// votingState is what the loop knows about this server's history and those of its peers.
type votingState struct {
	identity           identity.State
	voters             []zab.ServerID              // the servers whose votes have counted for the history
	votersKnown        bool                        // voters is known
	peerInfos          map[zab.ServerID]*peer.Info // the newest of each connected peer
	acceptingEpoch     uint32                      // the greatest epoch that the disk was told to accept
	zabConfig          zab.Config                  // the settings of loop.zab, for restarting it
	mustDiscardHistory bool                        // discardHistory is due
	bootstrapVote      bool                        // the server votes only because of Config.Bootstrap; see revokeBootstrap
}

// recoverIdentity determines which ensemble the stored history belongs to.
func (s *loop) recoverIdentity(rec *zab.Recovered) (err error) {
	s.peerInfos = make(map[zab.ServerID]*peer.Info)
	s.bootstrapVote = rec.Bootstrap && !rec.HasVoterMark && !rec.Repairing
	s.identity = identity.OfTree(s.tree.Load())
	s.identity.FindID(rec.Entries)
	s.identity.FindMoves(rec.Entries)
	s.voters, s.votersKnown, err = txnlog.Voters(s.cfg.FS, s.cfg.DataDir)
	if d, ok := errors.AsType[*txnlog.Damage](err); ok {
		s.onDamage(d)
		return nil // the server learns the voters again from its next leader
	}
	if !s.votersKnown && s.identity.Imported && len(rec.Entries) == 0 {
		s.votersKnown = true // there has been no leader since the import
	}
	if s.votersKnown && len(s.voters) == 0 && s.cfg.OthersVote() {
		s.log.Info("this server holds what was imported, restored or recovered (vivarium zk -import, -restore, -survivor), and no ensemble has voted on it yet: servers that start without data take it over")
	}
	return err
}

// announceInfo rebuilds this server's peer.Info, and sends it to all peers if it has changed.
func (s *loop) announceInfo() {
	st := s.zab.Status()
	info := &peer.Info{
		Ensemble: s.identity.ID, VotersHash: membership.VotersHash(&membership.Membership{Servers: s.cfg.Servers}), Voters: s.voters,
		Accepted: max(st.AcceptedEpoch, s.acceptingEpoch), Current: st.CurrentEpoch, Last: st.LastZxid, Directory: s.cfg.DataDir,
		Moves: s.identity.Moves, Features: peer.FeatureClocks,
	}
	s.updateMoveEpoch(st.CurrentEpoch)

	set := func(flag byte, on bool) {
		if on {
			info.Flags |= flag
		}
	}
	// An imported history without later entries has a certain id, although no entry has committed that id.
	untouched := s.identity.Imported && s.identity.SetAt == 0 && st.LastZxid == s.applied
	set(peer.InfoCommitted, s.identity.Committed || untouched)
	repairing := s.repairing.Load() // it had data, so nobody may take the ensemble for new
	set(peer.InfoRepairing, repairing)
	set(peer.InfoEmpty, st.LastZxid == 0 && !repairing)
	set(peer.InfoVoters, s.votersKnown)
	set(peer.InfoMoving, s.members.Relocation.Load() != membership.InPlace)
	set(peer.InfoJoinSecret, len(s.cfg.PeerJoinSecret) > 0)
	rec, _ := s.zab.Recovered()
	set(peer.InfoPartial, (st.LastZxid != 0 && !rec.HasVoterMark) || repairing)
	ms := s.zab.Memberships()
	set(peer.InfoConfigured, ms.Active.Version != 0 || ms.Pending != nil)

	if old := s.peers.Info(); old != nil {
		if info.SameAs(old) {
			return
		}
		info.Incarnation = old.Incarnation
		info.Serial = old.Serial + 1
	} else {
		info.Incarnation = s.rand.Uint64()
	}
	s.peers.Announce(info)
}

// repeatInfo sends the peer.Info again while there is no leader. A peer may learn of an old connection's end after
// the new connection's handshake, and then drops the peer.Info of that handshake.
func (s *loop) repeatInfo() {
	if s.role.Established {
		return
	}
	s.peers.Announce(s.peers.Info())
}

func (s *loop) onPeerInfo(from zab.ServerID, info *peer.Info) {
	old := s.peerInfos[from]
	sameProcess := info != nil && old != nil && old.Incarnation == info.Incarnation
	if sameProcess && old.Serial > info.Serial {
		return // a newer one has arrived on the other connection
	}
	s.peerInfos[from] = info

	own := &s.identity
	ownUncommitted := !own.Committed && !own.Imported && own.SetAt != 0
	otherCommitted := info != nil && info.Has(peer.InfoCommitted) && own.ID != info.Ensemble
	if ownUncommitted && otherCommitted {
		s.mustDiscardHistory = true
	}
	s.reviewVote()
}

// updateIdentityAfterWrite updates the identity after a durable write, while the ensemble id is uncertain or may still
// move.
func (s *loop) updateIdentityAfterWrite(w *zab.Write) {
	if s.identity.Committed && s.members.Relocation.Load() == membership.InPlace {
		return
	}
	switch w.Kind {
	case zab.WriteEntries:
		s.identity.FindID(w.Entries)
		s.identity.FindMoves(w.Entries)
	case zab.WriteTruncate:
		if !s.identity.Committed && s.identity.SetAt > w.Truncate {
			s.identity = identity.OfTree(s.tree.Load())
		}
		if s.identity.PendingMovesAt > w.Truncate {
			s.identity.PendingMoves = nil
		}
	}
	s.announceInfo()
}

// noteProperty updates the identity after a property has been applied.
func (s *loop) noteProperty(name string, value []byte) {
	if id, ok := identity.PropertyID(name, value); ok && !s.identity.Committed {
		s.identity.ID = id
		s.identity.SetAt = 0
		s.identity.Committed = true
		s.identity.Imported = false
		s.announceInfo()
	}
	if name == identity.MovesProperty {
		s.identity.ApplyMoves(value)
		s.announceInfo()
		s.publishStatus()
	}
}

// ensureIdentity proposes to store the id of an imported tree, so that the session secret does not replace that id.
func (s *loop) ensureIdentity() {
	t := s.tree.Load()
	if s.identity.Imported && t.Property(identity.EnsembleProperty) == nil && t.Property(identity.SecretProperty) == nil {
		s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: identity.EnsembleProperty, Value: s.identity.ID[:]})
	}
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
	// A server that copies a leader's history must not pass for that history's only voter, so it names the leader.
	if !role.Established && len(s.voters) <= 1 {
		if st := s.zab.Status(); st.State == zab.Following {
			s.setVoters([]zab.ServerID{st.Leader}) // the leader knows the real voters
		}
	}
	s.acceptingEpoch = max(s.acceptingEpoch, w.Epochs.Accepted)
	if s.peers.Info().Has(peer.InfoEmpty) {
		s.announceInfo()
	}
}

// recordVoters stores the voters of the active and the pending configuration, before anything is proposed to them.
func (s *loop) recordVoters() {
	var ids []zab.ServerID
	ms := s.zab.Memberships()
	for _, m := range []*zab.Membership{ms.Active, ms.Pending} {
		for i := 0; m != nil && i < len(m.Members); i++ {
			if !m.Members[i].Observer {
				ids = append(ids, m.Members[i].ID)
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
		s.fail(fmt.Errorf("zk: whose votes count: %w", err))
		return
	}
	s.voters = ids
	s.votersKnown = true
	s.announceInfo()
}

// reviewVote decides whether a server that has no vote, or no committed ensemble id, may vote. It discards the server's
// history if a peer has committed another ensemble id. It grants the vote if the server cannot have forgotten an
// acknowledgement (R3). It does nothing while a write is in progress.
func (s *loop) reviewVote() {
	st := s.zab.Status()
	if st.State != zab.Looking && !s.mustDiscardHistory {
		return
	}
	rec, noWriteOutstanding := s.zab.Recovered()
	discardMustWait := s.mustDiscardHistory && (s.diskTaskRunning || s.rewrite != nil)
	awaitsRepair := st.State == zab.Failed && s.damageToRepair != nil
	if !noWriteOutstanding || discardMustWait || awaitsRepair {
		return
	}

	if s.mustDiscardHistory {
		s.discardHistory(&st)
		st = s.zab.Status()
		rec, _ = s.zab.Recovered()
	}
	if s.bootstrapVote && s.revokeBootstrap(&st) {
		s.startProtocol(zab.Recovered{})
		st = s.zab.Status()
		rec, _ = s.zab.Recovered()
	}

	if st.Voter || !s.cfg.Votes() || s.repairing.Load() {
		return
	}
	why, minVote := peer.MayVoteWithoutData(&s.cfg, s.peers.Info(), s.peerInfos)
	switch why {
	case peer.ExemptAsFirst:
		s.log.Info("every server is there and has no data: the ensemble begins")
		rec.Bootstrap = true
		rec.AcceptedEpoch = max(rec.AcceptedEpoch, minVote.Epoch)
	case peer.ExemptAsNewcomer:
		s.log.Info("this server never had a vote in what the others hold: it takes that over")
		rec.Newcomer = true
		rec.NewcomerMinVote = minVote
	case peer.NotExempt:
		return
	}
	s.startProtocol(rec)
}

// revokeBootstrap reports whether the server must give up the vote that Config.Bootstrap gave it. If a peer has
// data, the ensemble is not new, and this server may have lost its disk.
func (s *loop) revokeBootstrap(st *zab.Status) bool {
	if st.LastZxid != 0 || st.AcceptedEpoch != 0 {
		s.bootstrapVote = false // the server has joined an epoch, so its vote no longer rests on Bootstrap
		return false
	}
	for id, info := range s.peerInfos {
		if info != nil && !info.Has(peer.InfoEmpty) {
			s.bootstrapVote = false
			s.log.Info("this server was told that the ensemble is new (-new, Config.Bootstrap), and another one has data: it goes by those", "peer", id)
			return true
		}
	}
	return false
}

// discardHistory discards a history without writes of clients, because a peer has committed a different ensemble id.
// This happens within one ensemble if its first leader died early and the others started again without it.
func (s *loop) discardHistory(st *zab.Status) {
	s.mustDiscardHistory = false
	s.log.Warn("this server's history, which no client has written to, gives way to that of another server", "zxid", st.LastZxid.String())
	epochs := zab.Epochs{Accepted: st.AcceptedEpoch, Current: st.CurrentEpoch} // no vote: what it acknowledged is gone
	err := s.writeBlocking(func() error {
		if err := s.disk.store.Load().SetEpochs(epochs); err != nil {
			return err
		}
		return s.disk.store.Load().Truncate(0)
	})
	if err != nil {
		s.fail(fmt.Errorf("zk: giving way: %w", err))
		return
	}
	s.identity = identity.State{}
	s.replaceTree(tree.New(s.cfg.TreeConfig()))
	s.startProtocol(zab.Recovered{AcceptedEpoch: st.AcceptedEpoch, CurrentEpoch: st.CurrentEpoch})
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
	s.diverged = nil
	if s.role != (zab.Role{}) {
		s.onRole(&zab.Role{}) // the new zab.Peer does not report the end of the old role
	}
	s.announceInfo()
}
