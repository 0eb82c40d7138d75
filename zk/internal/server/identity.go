package server

import (
	"errors"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server that synchronized with the leader of another ensemble would lose its own data. So each history has an
// ensemble id, and servers whose committed ids differ refuse each other. This file keeps that id, in loop.identity, in
// step with the log and the tree. Servers tell each other their ids in a peer.Info (announceInfo, onPeerInfo).
//
// The id comes from a property, a named value that the tree holds beside its znodes. That is EnsembleProperty if it is
// set, and otherwise the secret for session passwords, which the first leader proposes. A server gets the id in steps:
//
//  1. The entry that sets the property is written, and FindID notes its zxid in identity.SetAt. A truncation
//     may still remove the entry, and the id with it.
//  2. The entry is applied (noteProperty), or FindID meets a later one that proves its commit. That sets Committed.
//
// Before step 1 a server has no id, unless an old release imported its tree without either property. Then
// identity.Imported is set, and a hash of the tree serves as the id.
//
// Only a "move" replaces a committed id: an ensemble that starts at new addresses may be a copy, and so takes a new id
// by an entry that sets MovesProperty (relocate.go). Copies that keep the id are told apart by forks.go.

// recoverIdentity determines which ensemble the stored history belongs to. It also loads what voting.go needs:
// bootstrapVote, and the voters, which are the servers whose votes have ever counted for that history.
func (s *loop) recoverIdentity(rec *zab.Recovered) (err error) {
	s.peerInfos = make(map[zab.ServerID]*peer.Info)

	// A server votes if its disk has the voter mark, which says that it has forgotten nothing that it acknowledged.
	// Config.Bootstrap lets a new server vote without the mark, until a peer turns out to have data. A server that is
	// repairing has set damaged files aside, and so is not new.
	s.bootstrapVote = rec.Bootstrap && !rec.HasVoterMark && !rec.Repairing

	s.identity = identity.OfTree(s.tree.Load())
	s.identity.FindID(rec.Entries)
	s.identity.FindMoves(rec.Entries)
	s.lineage = identity.LineageOf(s.tree.Load(), rec.Entries)

	s.voters, s.votersKnown, err = txnlog.Voters(s.cfg.FS, s.cfg.DataDir)
	if d, ok := errors.AsType[*txnlog.Damage](err); ok {
		s.onDamage(d)
		return nil // the server learns the voters again from its next leader
	}
	if !s.votersKnown && s.identity.Imported && len(rec.Entries) == 0 {
		s.votersKnown = true // the list is empty: there has been no leader since the import
	}
	if s.votersKnown && len(s.voters) == 0 && s.cfg.OthersVote() {
		s.log.Info("this server holds imported, restored or recovered data that no ensemble has voted on yet: servers that start without data will copy it")
	}
	return err
}

// updateIdentityAfterWrite takes step 1 after a durable write, or undoes it. It follows the entry of a move likewise.
func (s *loop) updateIdentityAfterWrite(w *zab.Write) {
	if s.identity.Committed && !s.mayStillMove() {
		return
	}
	switch w.Kind {
	case zab.WriteEntries:
		s.identity.FindID(w.Entries)
		s.identity.FindMoves(w.Entries)
	case zab.WriteTruncate: // the entries after the zxid w.Truncate are removed
		if !s.identity.Committed && s.identity.SetAt > w.Truncate { // the entry that set the id is gone
			s.identity = identity.OfTree(s.tree.Load())
		}
		if s.identity.PendingMovesAt > w.Truncate { // the entry of an uncommitted move is gone
			s.identity.PendingMoves = nil
		}
	}
	s.announceInfo()
}

// mayStillMove reports whether a move can still replace this server's id.
func (s *loop) mayStillMove() bool { return s.members.Relocation.Load() != membership.InPlace }

// noteProperty updates the identity after the entry z has set a property.
func (s *loop) noteProperty(z zab.Zxid, name string, value []byte) {
	if id, ok := identity.PropertyID(name, value); ok && !s.identity.Committed {
		s.identity.ID = id
		s.identity.SetAt = 0 // the id now comes from the tree, and not from an entry of the log
		s.identity.Committed = true
		s.identity.Imported = false
		s.announceInfo()
	}
	if name == identity.MovesProperty {
		s.identity.ApplyMoves(value)
		s.announceInfo()
		s.publishStatus()
	}
	if name == identity.MarksProperty {
		s.noteMarks(z, value)
	}
}

// ensureIdentity proposes to store the id of an imported tree, so that the session secret does not replace that id. A
// new leader calls it.
func (s *loop) ensureIdentity() {
	t := s.tree.Load()
	if s.identity.Imported && t.Property(identity.EnsembleProperty) == nil && t.Property(identity.SecretProperty) == nil {
		s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: identity.EnsembleProperty, Value: s.identity.ID[:]})
	}
}

// announceInfo rebuilds this server's peer.Info, and sends it to all peers if it has changed. The Info has the id,
// and says how much of the history the server holds. From that, a peer without data decides whether it may vote
// (voting.go).
func (s *loop) announceInfo() {
	st := s.zab.Status()
	// Accepted includes an epoch that is still on its way to the disk (acceptingEpoch).
	info := &peer.Info{
		Ensemble: s.identity.ID, VotersHash: membership.VotersHash(&membership.Membership{Servers: s.cfg.Servers}), Voters: s.voters,
		Accepted: max(st.AcceptedEpoch, s.acceptingEpoch), Current: st.CurrentEpoch, Last: st.LastZxid, Directory: s.cfg.DataDir,
		Moves: s.identity.Moves, Release: release.Current, Lineage: s.lineage,
	}
	s.updateMoveEpoch(st.CurrentEpoch) // tells the transport which moves of its peers this server may still join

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
	set(peer.InfoMoving, s.mayStillMove())
	set(peer.InfoJoinSecret, len(s.cfg.PeerJoinSecret) > 0)

	rec, _ := s.zab.Recovered() // what a restart would find on the disk
	// Entries without the voter mark are an unfinished copy of another server's history.
	set(peer.InfoPartial, (st.LastZxid != 0 && !rec.HasVoterMark) || repairing)
	ms := s.zab.Memberships()
	historyHasMembership := ms.Active.Version != 0 || ms.Pending != nil // version 0 comes from Config
	set(peer.InfoConfigured, historyHasMembership)

	// Incarnation identifies this process, and Serial orders its announcements.
	old := s.peers.Info()
	if old == nil {
		info.Incarnation = s.rand.Uint64()
		s.peers.Announce(info)
		return
	}
	info.Incarnation = old.Incarnation
	info.Serial = old.Serial + 1
	if !info.SameAs(old) {
		s.peers.Announce(info)
	} else if info.Lineage.Committed != old.Lineage.Committed {
		s.peers.Refresh(info)
	}
}

// repeatInfo sends the peer.Info again while there is no leader. A peer may learn of an old connection's end after
// the new connection's handshake, and then drops the peer.Info of that handshake.
func (s *loop) repeatInfo() {
	if s.role.Established {
		return
	}
	s.peers.Announce(s.peers.Info())
}

// onPeerInfo records a peer's announcement. If the peer has committed another ensemble id while this
// server's is uncommitted, reviewVote discards this server's history. That loses no client's write, because servers
// accept no client before the id is committed.
func (s *loop) onPeerInfo(from zab.ServerID, info *peer.Info) {
	old := s.peerInfos[from]
	sameProcess := old != nil && old.Incarnation == info.Incarnation
	if sameProcess && old.Serial > info.Serial {
		return // two servers have two connections, and a newer one has arrived on the other
	}
	s.peerInfos[from] = info

	own := &s.identity
	ownUncommitted := !own.Committed && !own.Imported && own.SetAt != 0
	otherCommitted := info.Has(peer.InfoCommitted) && own.ID != info.Ensemble
	if ownUncommitted && otherCommitted {
		s.mustDiscardHistory = true
	}
	s.reviewVote()
}
