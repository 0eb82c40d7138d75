package server

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A server without data may be new, or may have lost a disk with acknowledged writes. In the second case its vote
// could elect a leader that lacks those writes. So the server votes only after a leader has synchronized it, or if
// it cannot have forgotten an acknowledgement (R3).
//
// Each server records the voters of its history on disk (noteVoters), and announces them with its ensemble id
// (announceInfo). A server without a vote examines the announcements of all others (voteExemption). It votes at once if
// no server has data, or if one server holds the whole history and never counted this server's vote.

// identityState is what the loop knows about this server's history and those of its peers.
type identityState struct {
	identity  identity
	voters    []zab.ServerID             // the servers whose votes have counted for the history
	votersSet bool                       // voters is known
	peerInfos map[zab.ServerID]*peerInfo // the newest of each connected peer
	accepting uint32                     // the greatest epoch that the disk was told to accept
	protocol  zab.Config                 // what the peer was made with
	yielding  bool                       // see yield
	toldNew   bool                       // the server votes only because of Config.Bootstrap; see revokeBootstrap
}

// recoverIdentity determines which ensemble the stored history belongs to.
func (s *loop) recoverIdentity(rec *zab.Recovered) (err error) {
	s.peerInfos = make(map[zab.ServerID]*peerInfo)
	s.toldNew = rec.Bootstrap && !rec.HasEpochs && !rec.Repairing
	s.identity = treeIdentity(s.tree.Load())
	s.identity.find(rec.Entries)
	s.identity.findMoves(rec.Entries)
	s.voters, s.votersSet, err = txnlog.Voters(s.cfg.FS, s.cfg.DataDir)
	if d, ok := errors.AsType[*txnlog.Damage](err); ok {
		s.onDamage(d)
		return nil // the next leader makes them known again
	}
	if !s.votersSet && s.identity.imported && len(rec.Entries) == 0 {
		s.votersSet = true // there has been no leader since the import
	}
	if s.votersSet && len(s.voters) == 0 && s.cfg.othersVote() {
		s.log.Info("this server holds what was imported, restored or recovered (vivarium zk -import, -restore, -survivor), and no ensemble has voted on it yet: servers that start without data take it over")
	}
	return err
}

// announceInfo rebuilds this server's peerInfo, and sends it to all peers if it has changed.
func (s *loop) announceInfo() {
	st := s.peer.Status()
	c := &peerInfo{
		ensemble: s.identity.id, electorate: electorateHash(&Membership{Servers: s.cfg.Servers}), voters: s.voters,
		accepted: max(st.AcceptedEpoch, s.accepting), current: st.CurrentEpoch, last: st.LastZxid, directory: s.directory(),
		moves: s.identity.moves, features: featureClocks,
	}
	s.noteConsent(st.CurrentEpoch)

	set := func(flag byte, on bool) {
		if on {
			c.flags |= flag
		}
	}
	untouched := s.identity.imported && s.identity.at == 0 && st.LastZxid == s.applied
	set(infoSure, s.identity.sure || untouched)
	repairing := s.repairing.Load() // it had data, so nobody may take the ensemble for new
	set(infoRepairing, repairing)
	set(infoEmpty, st.LastZxid == 0 && !repairing)
	set(infoVoters, s.votersSet)
	set(infoMoving, s.placing.Load() != placeKnown)
	set(infoJoinSecret, s.admission != nil)
	rec, _ := s.peer.Recovered()
	set(infoPart, (st.LastZxid != 0 && !rec.HasEpochs) || repairing)
	ms := s.peer.Memberships()
	set(infoConfigured, ms.Active.Version != 0 || ms.Pending != nil)

	if old := s.info.Load(); old != nil {
		if c.sameAs(old) {
			return
		}
		c.incarnation, c.serial = old.incarnation, old.serial+1
	} else {
		c.incarnation = s.rand.Uint64()
	}
	s.info.Store(c)
	for _, l := range *s.links.Load() {
		l.sendInfo(c)
	}
}

// repeatInfo sends the peerInfo again while there is no leader. A peer may learn of an old connection's end after
// the new connection's handshake, and then drops the peerInfo of that handshake.
func (s *loop) repeatInfo() {
	if s.role.Established {
		return
	}
	for _, l := range *s.links.Load() {
		l.sendInfo(s.info.Load())
	}
}

// directory is where an operator finds the server's data.
func (s *Server) directory() string {
	if s.cfg.FS != vfs.OS {
		return s.cfg.DataDir
	}
	dir, err := filepath.Abs(s.cfg.DataDir)
	if err != nil {
		return s.cfg.DataDir
	}
	return dir
}

func (s *loop) onPeerInfo(from zab.ServerID, c *peerInfo) {
	old := s.peerInfos[from]
	sameProcess := c != nil && old != nil && old.incarnation == c.incarnation
	if sameProcess && old.serial > c.serial {
		return // a newer one has arrived on the other connection
	}
	s.peerInfos[from] = c

	own := &s.identity
	ownUncommitted := !own.sure && !own.imported && own.at != 0
	otherCommitted := c != nil && c.has(infoSure) && own.id != c.ensemble
	if ownUncommitted && otherCommitted {
		s.yielding = true
	}
	s.settleIn()
}

// noteHistory updates the identity after a durable write, while the ensemble id is uncertain or may still move.
func (s *loop) noteHistory(w *zab.Write) {
	if s.identity.sure && s.placing.Load() == placeKnown {
		return
	}
	switch w.Kind {
	case zab.WriteEntries:
		s.identity.find(w.Entries)
		s.identity.findMoves(w.Entries)
	case zab.WriteTruncate:
		if !s.identity.sure && s.identity.at > w.Truncate {
			s.identity = treeIdentity(s.tree.Load())
		}
		if s.identity.unprovenAt > w.Truncate {
			s.identity.unproven = nil
		}
	}
	s.announceInfo()
}

// noteProperty updates the identity after a property has been applied.
func (s *loop) noteProperty(name string, value []byte) {
	if id, ok := propertyID(name, value); ok && !s.identity.sure {
		s.identity.id, s.identity.at, s.identity.sure, s.identity.imported = id, 0, true, false
		s.announceInfo()
	}
	if name == movesProperty {
		s.identity.takeMoves(value)
		s.announceInfo()
		s.publishStatus()
	}
}

// ensureIdentity proposes to store the id of an imported tree, so that the session secret does not replace that id.
func (s *loop) ensureIdentity() {
	t := s.tree.Load()
	if s.identity.imported && t.Property(ensembleProperty) == nil && t.Property(secretProperty) == nil {
		s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: ensembleProperty, Value: s.identity.id[:]})
	}
}

// beforeDoing records the voters and announces the accepted epoch before the server acts on rd. A peer may lose its
// disk right after that action, and then needs these facts to decide whether it may vote.
func (s *loop) beforeDoing(rd *zab.Ready) {
	role := &s.role
	if rd.Role != nil {
		role = rd.Role
	}
	if role.Established && (rd.Role != nil || rd.Memberships != nil) {
		s.noteVoters()
	}
	w := rd.Persist
	if w == nil {
		return
	}
	if !role.Established && len(s.voters) <= 1 {
		if st := s.peer.Status(); st.State == zab.Following {
			s.setVoters([]zab.ServerID{st.Leader}) // the leader knows the real voters
		}
	}
	s.accepting = max(s.accepting, w.Epochs.Accepted)
	if s.info.Load().has(infoEmpty) {
		s.announceInfo()
	}
}

// noteVoters notes whose votes count, before anything is proposed to them.
func (s *loop) noteVoters() {
	var ids []zab.ServerID
	ms := s.peer.Memberships()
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
	if s.votersSet && slices.Equal(ids, s.voters) {
		return
	}
	if err := s.await(func() error { return s.store.Load().SetVoters(ids) }); err != nil {
		s.fail(fmt.Errorf("zk: whose votes count: %w", err))
		return
	}
	s.voters, s.votersSet = ids, true
	s.announceInfo()
}

// settleIn handles a server that holds no writes of clients. The server discards its history if a peer has a
// committed one, and gets a vote if it cannot have forgotten an acknowledgement (R3). settleIn does nothing while a
// write is in progress.
func (s *loop) settleIn() {
	st := s.peer.Status()
	if st.State != zab.Looking && !s.yielding {
		return
	}
	rec, idle := s.peer.Recovered()
	yieldMustWait := s.yielding && (s.taskRunning || s.mend != nil)
	awaitsRepair := st.State == zab.Failed && s.broken != nil
	if !idle || yieldMustWait || awaitsRepair {
		return
	}

	if s.yielding {
		s.yield(&st)
		st = s.peer.Status()
		rec, _ = s.peer.Recovered()
	}
	if s.toldNew && s.revokeBootstrap(&st) {
		s.startProtocol(zab.Recovered{})
		st = s.peer.Status()
		rec, _ = s.peer.Recovered()
	}

	if st.Voter || !s.cfg.votes() || s.repairing.Load() {
		return
	}
	why, least := s.voteExemption()
	switch why {
	case exemptAsFirst:
		s.log.Info("every server is there and has no data: the ensemble begins")
		rec.Bootstrap = true
		rec.AcceptedEpoch = max(rec.AcceptedEpoch, least.Epoch)
	case exemptAsNewcomer:
		s.log.Info("this server never had a vote in what the others hold: it takes that over")
		rec.Newcomer, rec.Least = true, least
	case notExempt:
		return
	}
	s.startProtocol(rec)
}

// revokeBootstrap reports whether the server must give up the vote that Config.Bootstrap gave it. If a peer has
// data, the ensemble is not new, and this server may have lost its disk.
func (s *loop) revokeBootstrap(st *zab.Status) bool {
	if st.LastZxid != 0 || st.AcceptedEpoch != 0 {
		s.toldNew = false // it has taken part since, and remembers
		return false
	}
	for id, c := range s.peerInfos {
		if c != nil && !c.has(infoEmpty) {
			s.toldNew = false
			s.log.Info("this server was told that the ensemble is new (-new, Config.Bootstrap), and another one has data: it goes by those", "peer", id)
			return true
		}
	}
	return false
}

// yield discards a history without writes of clients, because a peer has committed a different ensemble id. This
// happens within one ensemble if its first leader died early and the others started again without it.
func (s *loop) yield(st *zab.Status) {
	s.yielding = false
	s.log.Warn("this server's history, which no client has written to, gives way to that of another server", "zxid", st.LastZxid.String())
	epochs := zab.Epochs{Accepted: st.AcceptedEpoch, Current: st.CurrentEpoch} // no vote: what it acknowledged is gone
	err := s.await(func() error {
		if err := s.store.Load().SetEpochs(epochs); err != nil {
			return err
		}
		return s.store.Load().Truncate(0)
	})
	if err != nil {
		s.fail(fmt.Errorf("zk: giving way: %w", err))
		return
	}
	s.identity = identity{}
	s.goLive(tree.New(s.treeConfig()))
	s.startProtocol(zab.Recovered{AcceptedEpoch: st.AcceptedEpoch, CurrentEpoch: st.CurrentEpoch})
}

// startProtocol makes a new peer in the place of one that had no vote, or gave it up.
func (s *loop) startProtocol(rec zab.Recovered) {
	rec.Repairing = s.repairing.Load()
	initial := s.initialMembership(&rec)
	s.begin(&initial)
	cfg := s.protocol
	cfg.Initial = *initial.zab()
	peer, err := zab.New(cfg, rec)
	if err != nil {
		s.fail(fmt.Errorf("zk: %w", err))
		return
	}
	s.peer, s.diverged = peer, nil
	if s.role != (zab.Role{}) {
		s.onRole(&zab.Role{}) // the new peer says nothing of what the old one was
	}
	s.announceInfo()
}

// voteExemption says why a server without data may vote before a leader has synchronized it.
type voteExemption uint8

const (
	notExempt        voteExemption = iota
	exemptAsFirst                  // no server has data
	exemptAsNewcomer               // one server holds the whole history, and never counted this server's vote
)

// voteExemption decides whether this server may vote without data. It needs the peerInfo of every configured server,
// since an absent one might hold writes that this server has forgotten.
//
// A newcomer votes for no candidate that is behind least. A server of a new ensemble follows no epoch up to
// least.Epoch, because it may have accepted such an epoch and forgotten that.
func (s *loop) voteExemption() (why voteExemption, least zab.Vote) {
	own := s.info.Load()
	var holder *peerInfo // the peer that holds the whole history
	var given []zab.ServerID
	var accepted uint32
	begun := !own.has(infoEmpty)

	for _, spec := range s.cfg.Servers {
		if spec.ID == s.cfg.ID {
			continue
		}
		c := s.peerInfos[zab.ServerID(spec.ID)]
		if c == nil || c.electorate != own.electorate {
			return notExempt, least
		}
		begun = begun || !c.has(infoEmpty)
		notSoleVoter := c.has(infoConfigured) || !c.has(infoVoters) || len(c.voters) > 1
		switch {
		case c.has(infoEmpty):
			accepted = max(accepted, c.accepted)
			continue
		case c.has(infoPart):
			continue
		case notSoleVoter, holder != nil && holder.ensemble != c.ensemble:
			return notExempt, least
		case c.holdsAll(spec.ID) && (holder == nil || least.Compare(c.vote()) > 0):
			holder, least = c, c.vote()
		}
		given = append(given, c.voters...)
	}

	switch {
	case !begun:
		return exemptAsFirst, zab.Vote{Epoch: accepted}
	case holder == nil:
		return notExempt, least
	}
	for _, id := range given {
		c := s.peerInfos[id]
		lacksData := c == nil || c.has(infoEmpty) || c.has(infoPart)
		if id != given[0] || lacksData || !c.holdsAll(int64(id)) {
			return notExempt, least
		}
		least = c.vote()
	}
	return exemptAsNewcomer, least
}

// votes says whether the server has a vote by its own configuration.
func (c *Config) votes() bool { return !c.self().Observer }

// moveState is the loop's part of Config.Relocate.
//
// A server cannot tell whether its directory was moved or copied. So while its history names other addresses than it
// was given, it is confined to the given ones, where no original runs. It leaves that state in one of two ways: the
// members that stayed take its address, or a confined majority elects a leader, which first commits a new identity and
// then the addresses. No client is served in between.
type moveState struct {
	settled bool // it has had a leader while the history named its address: from then on the history decides
	blank   bool // it began without a configuration, so those that it replays may be long out of date
	reached bool // see eventReached: so it is at the address that the members know, whatever its name
	invited bool // see eventInvited
}

// recoverPlace decides whom the server may dial, before it dials anybody.
func (s *loop) recoverPlace() {
	if !s.cfg.Relocate {
		return
	}
	stored := s.peer.Memberships().Active
	s.moveState = moveState{blank: stored.Version == 0}
	if m, err := ParseMembership(stored.Spec); err == nil && !s.blank {
		s.active.Store(&m)
	}
	s.reviewPlace()
	s.notePlaces()
}

// reviewPlace compares the configuration in force with s.addressBook, and reports whether s.placing has changed. The
// address book is Config.Servers until the server has settled, and then follows the history.
func (s *loop) reviewPlace() bool {
	if !s.cfg.Relocate {
		return false
	}
	active, book := s.active.Load(), s.addressBook.Load()
	_, member := active.member(s.cfg.ID)
	own, majority := active.movedIn(book, s.cfg.ID)
	followsMajority := s.invited || ((s.blank || !member) && !s.reached)
	confined := (own && !s.reached) || (!own && majority && followsMajority)
	leader := s.peerInfos[s.role.Leader]
	leaderSettled := s.role.Established && leader != nil && !leader.has(infoMoving)
	if !own && leaderSettled {
		confined = false // no move is under way, and the list is out of date
	}
	// A configuration counts before it is applied, and the identity that precedes it only afterwards.
	applied := int64(s.applied) >= active.Version
	confined = confined || (s.placing.Load() == placeConfined && !s.reached && !applied)
	inPlace := !own && !confined && s.pending == nil
	caughtUp := s.role.Established && applied
	s.settled = s.settled || (caughtUp && inPlace)
	placing := placeKnown
	switch {
	case s.settled:
		s.addressBook.Store(book.overlaid(active))
	case confined:
		placing = placeConfined
	case own || majority || s.blank:
		placing = placeOpen
	}
	was := s.placing.Swap(placing)
	if placing == placeConfined && was != placeConfined && !s.blank {
		s.log.Info("addresses have changed: this server dials only those that it was given, until it has joined a quorum",
			"stored", active.peers(), "given", book.peers())
	}
	return was != placing
}

// noteConsent records the earliest epoch of a move that the server may still join. A server with a later epoch than
// the move has continued with the original ensemble, and must stay there.
func (s *loop) noteConsent(currentEpoch uint32) {
	switch placing := s.placing.Load(); {
	case placing == placeKnown, placing == placeOpen && !s.blank:
		s.consent.Store(-1)
	case s.blank || s.identity.unproven != nil:
		s.consent.Store(0)
	default:
		s.consent.Store(int64(currentEpoch))
	}
}

// followMove takes the next step of a server that has not settled.
func (s *loop) followMove() {
	if !s.cfg.Relocate || s.settled {
		return
	}
	if s.reviewPlace() {
		s.connectMembers()
		s.announceInfo()
		s.publishStatus()
	}
	leadsMove := s.lead != nil && s.placing.Load() == placeConfined && s.identity.sure
	if leadsMove && s.pending == nil && s.applied >= s.peer.Status().LastZxid {
		s.relocate()
	}
}

// relocate is the work of a confined leader that has applied all its proposals: first the identity, then the addresses.
func (s *loop) relocate() {
	if !s.lead.moved {
		s.lead.moved = true
		value := s.identity.withMove(ensembleID(s.randomBytes(len(ensembleID{}))), s.peer.NextZxid())
		s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: movesProperty, Value: value})
	}
	if s.identity.movedAt() <= s.lead.history {
		return
	}
	m := Membership{Servers: slices.Clone(s.active.Load().Servers)}
	for i := range m.Servers {
		spec := &m.Servers[i]
		if given, ok := s.addressBook.Load().member(spec.ID); ok {
			spec.Peer, spec.Election, spec.More, spec.Client = given.Peer, given.Election, given.More, given.Client
		}
	}
	m.nameElectionPorts()
	if err := s.proposeMembership(&m, envelope{Origin: zab.ServerID(s.cfg.ID)}, true); err != nil {
		s.log.Debug("new addresses not proposed yet", "err", err)
		return
	}
	s.log.Info("a majority has moved: the ensemble has a new identity, and servers that were not started with the new list stay out", "servers", m.peers())
}
