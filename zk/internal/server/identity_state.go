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

// identityState is the loop's: what the server's history is, and what the others say of
// theirs.
type identityState struct {
	identity  identity
	voters    []zab.ServerID             // whose votes have counted for the history
	votersSet bool                       // that is known
	cards     map[zab.ServerID]*peerCard // of those that are connected and have told
	accepting uint32                     // the greatest epoch that the disk was told to accept
	protocol  zab.Config                 // what the peer was made with
	yielding  bool                       // see yield
	toldNew   bool                       // it has a vote only by Config.Bootstrap, see doubt
}

// recoverIdentity finds out which ensemble the history is of.
func (s *loop) recoverIdentity(rec *zab.Recovered) (err error) {
	s.cards = make(map[zab.ServerID]*peerCard)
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
		s.votersSet = true // no leader has been since
	}
	if s.votersSet && len(s.voters) == 0 && s.cfg.othersVote() {
		s.log.Info("this server holds what was imported, restored or recovered (vivarium zk -import, -restore, -survivor), and no ensemble has voted on it yet: servers that start without data take it over")
	}
	return err
}

// tellCard says what the server is by now to all who take it.
func (s *loop) tellCard() {
	st := s.peer.Status()
	c := &peerCard{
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
	set(cardSure, s.identity.sure || untouched)
	repairing := s.repairing.Load() // it had data, so nobody may take the ensemble for new
	set(cardRepairing, repairing)
	set(cardEmpty, st.LastZxid == 0 && !repairing)
	set(cardVoters, s.votersSet)
	set(cardMoving, s.placing.Load() != placeKnown)
	set(cardJoinSecret, s.admission != nil)
	rec, _ := s.peer.Recovered()
	set(cardPart, (st.LastZxid != 0 && !rec.HasEpochs) || repairing)
	ms := s.peer.Memberships()
	set(cardConfigured, ms.Active.Version != 0 || ms.Pending != nil)
	if old := s.card.Load(); old != nil {
		if c.says(old) {
			return
		}
		c.incarnation, c.serial = old.incarnation, old.serial+1
	} else {
		c.incarnation = s.rand.Uint64()
	}
	s.card.Store(c)
	for _, l := range *s.links.Load() {
		l.sendCard(c)
	}
}

// repeatCard tells it again while there is no leader. The news that a connection has ended
// may come behind the card that came by the next one, and take it away.
func (s *loop) repeatCard() {
	if s.role.Established {
		return
	}
	for _, l := range *s.links.Load() {
		l.sendCard(s.card.Load())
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

func (s *loop) onCard(from zab.ServerID, c *peerCard) {
	if old := s.cards[from]; c != nil && old != nil && old.incarnation == c.incarnation && old.serial > c.serial {
		return // it came by the other connection, later
	}
	s.cards[from] = c
	if own := &s.identity; c != nil && c.has(cardSure) && !own.sure && !own.imported && own.at != 0 && own.id != c.ensemble {
		s.yielding = true
	}
	s.settleIn()
}

// noteHistory follows what the disk now holds, for as long as it is not certain which
// ensemble that belongs to.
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
	s.tellCard()
}

// noteProperty hears of an applied property.
func (s *loop) noteProperty(name string, value []byte) {
	if id, ok := propertyID(name, value); ok && !s.identity.sure {
		s.identity.id, s.identity.at, s.identity.sure, s.identity.imported = id, 0, true, false
		s.tellCard()
	}
	if name == movesProperty {
		s.identity.takeMoves(value)
		s.tellCard()
		s.publishStatus()
	}
}

// ensureIdentity has a history without a secret keep the identity that its contents
// gave it.
func (s *loop) ensureIdentity() {
	t := s.tree.Load()
	if s.identity.imported && t.Property(ensembleProperty) == nil && t.Property(secretProperty) == nil {
		s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: ensembleProperty, Value: s.identity.id[:]})
	}
}

// beforeDoing sees to what others must be able to know before this server does what the
// protocol wants: they may hear of it and lose their disks at once.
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
			s.setVoters([]zab.ServerID{st.Leader}) // which knows
		}
	}
	s.accepting = max(s.accepting, w.Epochs.Accepted)
	if s.card.Load().has(cardEmpty) {
		s.tellCard()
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
	s.tellCard()
}

// settleIn sees to a server whose own history is worth nothing: it gives way to an
// ensemble that clients have written to, and may vote at once where nothing that it
// could have forgotten was ever acknowledged (R3). It needs the disk to itself.
func (s *loop) settleIn() {
	st := s.peer.Status()
	if st.State != zab.Looking && !s.yielding {
		return
	}
	rec, idle := s.peer.Recovered()
	if !idle || (s.yielding && (s.chore || s.mend != nil)) || (st.State == zab.Failed && s.broken != nil) {
		return
	}
	if s.yielding {
		s.yield(&st)
		st = s.peer.Status()
		rec, _ = s.peer.Recovered()
	}
	if s.toldNew && s.doubt(&st) {
		s.startProtocol(zab.Recovered{})
		st = s.peer.Status()
		rec, _ = s.peer.Recovered()
	}
	if st.Voter || !s.cfg.votes() || s.repairing.Load() {
		return
	}
	why, least := s.excuse()
	switch why {
	case excusedAsFirst:
		s.log.Info("every server is there and has no data: the ensemble begins")
		rec.Bootstrap = true
		rec.AcceptedEpoch = max(rec.AcceptedEpoch, least.Epoch)
	case excusedAsNewcomer:
		s.log.Info("this server never had a vote in what the others hold: it takes that over")
		rec.Newcomer, rec.Least = true, least
	case notExcused:
		return
	}
	s.startProtocol(rec)
}

// doubt says whether the vote that Config.Bootstrap gives a server without data goes back:
// somebody has data, so that the ensemble is not new, and this server may have lost its disk.
func (s *loop) doubt(st *zab.Status) bool {
	if st.LastZxid != 0 || st.AcceptedEpoch != 0 {
		s.toldNew = false // it has taken part since, and remembers
		return false
	}
	for id, c := range s.cards {
		if c != nil && !c.has(cardEmpty) {
			s.toldNew = false
			s.log.Info("this server was told that the ensemble is new (-new, Config.Bootstrap), and another one has data: it goes by those", "peer", id)
			return true
		}
	}
	return false
}

// yield gives up a history that holds nothing but what servers wrote themselves: a
// connected server holds another one, which clients have written to. If that is the same
// ensemble's, a leader died here before it had begun, and others went on without it.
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
	s.tellCard()
}

// excuse says why a server without data may vote before a leader has synchronized it.
type excuse uint8

const (
	notExcused        excuse = iota
	excusedAsFirst           // nobody has any
	excusedAsNewcomer        // who has any holds all there is, and never counted its vote
)

// excuse looks at what every other server of the configuration says. One that is not
// there might hold what this one has forgotten. A newcomer votes for nobody who has less
// than least. The first ones follow no epoch up to that of least: whoever led it has
// accepted it, and this server may have promised to follow and forgotten.
func (s *loop) excuse() (why excuse, least zab.Vote) {
	own := s.card.Load()
	var holder *peerCard // of all there is
	var given []zab.ServerID
	var accepted uint32
	begun := !own.has(cardEmpty)
	for _, spec := range s.cfg.Servers {
		if spec.ID == s.cfg.ID {
			continue
		}
		c := s.cards[zab.ServerID(spec.ID)]
		if c == nil || c.electorate != own.electorate {
			return notExcused, least
		}
		begun = begun || !c.has(cardEmpty)
		switch {
		case c.has(cardEmpty):
			accepted = max(accepted, c.accepted)
			continue
		case c.has(cardPart):
			continue
		case c.has(cardConfigured) || !c.has(cardVoters) || len(c.voters) > 1, holder != nil && holder.ensemble != c.ensemble:
			return notExcused, least
		case c.holdsAll(spec.ID) && (holder == nil || least.Compare(c.vote()) > 0):
			holder, least = c, c.vote()
		}
		given = append(given, c.voters...)
	}
	switch {
	case !begun:
		return excusedAsFirst, zab.Vote{Epoch: accepted}
	case holder == nil:
		return notExcused, least
	}
	for _, id := range given {
		c := s.cards[id]
		if id != given[0] || c == nil || c.has(cardEmpty) || c.has(cardPart) || !c.holdsAll(int64(id)) {
			return notExcused, least
		}
		least = c.vote()
	}
	return excusedAsNewcomer, least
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

// reviewPlace compares the configuration in force with the book, and reports whether that has changed s.placing. The
// book is Config.Servers until the server has settled, and then follows the history.
func (s *loop) reviewPlace() bool {
	if !s.cfg.Relocate {
		return false
	}
	active, book := s.active.Load(), s.book.Load()
	_, member := active.member(s.cfg.ID)
	own, majority := active.movedIn(book, s.cfg.ID)
	confined := (own && !s.reached) || (!own && majority && (s.invited || ((s.blank || !member) && !s.reached)))
	if leader := s.cards[s.role.Leader]; !own && s.role.Established && leader != nil && !leader.has(cardMoving) {
		confined = false // no move is under way, and the list is out of date
	}
	// A configuration counts before it is applied, and the identity that precedes it only afterwards.
	applied := int64(s.applied) >= active.Version
	confined = confined || (s.placing.Load() == placeConfined && !s.reached && !applied)
	s.settled = s.settled || (s.role.Established && applied && !own && !confined && s.pending == nil)
	placing := placeKnown
	switch {
	case s.settled:
		s.book.Store(book.overlaid(active))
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

// noteConsent says which moves of its ensemble the server may still join: not one that its history has outlived, since
// it has then gone on with the original.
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
		s.tellCard()
		s.publishStatus()
	}
	if s.lead != nil && s.placing.Load() == placeConfined && s.identity.sure && s.pending == nil && s.applied >= s.peer.Status().LastZxid {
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
		if given, ok := s.book.Load().member(spec.ID); ok {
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
