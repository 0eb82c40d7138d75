package server

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A reconfiguration changes the servers of a running ensemble. The old and the new servers must never decide
// separately, so a change needs a quorum of both, and only one change is pending at a time.
//
// The leader applies all earlier proposals, validates the request and proposes the configuration (admitReconfig).
// Servers connect to the members of both configurations (onMemberships). After the commit, the leader proposes an
// empty entry as proof for later leaders (proveMembership). Only then does the client get its reply
// (releaseReplies).

// anyVersion in a reconfiguration request matches any current configuration.
const anyVersion = -1

// mustWait reports whether a refused proposal can be retried later.
func mustWait(err error) bool {
	return errors.Is(err, zab.ErrFull) || errors.Is(err, zab.ErrRollover) || errors.Is(err, zab.ErrReconfig)
}

// admitReconfig decides a reconfiguration once all proposals are applied here, so that no entry in flight can change
// the result. Until then it returns false.
func (s *loop) admitReconfig(from zab.ServerID, w *peerWork) bool {
	if s.applied < s.peer.Status().LastZxid {
		return false
	}
	m, code := s.decideReconfig(w)
	if code == jute.CodeOK {
		err := s.proposeMembership(m, envelope{Origin: from, Seq: w.Seq}, s.cfg.ReconfigEnabled)
		switch {
		case err == nil, errors.Is(err, zab.ErrNotLeader):
			return true
		case mustWait(err):
			return false
		}
		s.log.Warn("reconfiguration refused", "err", err)
		code = jute.CodeSystemError
	}
	e := envelope{Origin: from, Seq: w.Seq, DigestZxid: s.applied, Digest: s.tree.Load().Digest()}
	txn := tree.Txn{Kind: tree.KindError, Time: s.leaderTime(), Code: code}
	_, err := s.peer.Propose(tree.AppendTxn(appendEnvelope(nil, e), &txn))
	return !mustWait(err)
}

// decideReconfig returns the configuration that a request asks for. Its checks
// and their order are those of ZooKeeper's PrepRequestProcessor.
func (s *loop) decideReconfig(w *peerWork) (*Membership, jute.Code) {
	var txn tree.Txn
	var req jute.ReconfigRequest
	err := tree.DecodeTxn(w.Data, &txn)
	if err == nil {
		r := jute.NewReader(txn.Value)
		req.Decode(&r)
		err = r.Err()
	}

	active, pending := s.active.Load(), s.peer.Memberships().Pending
	switch {
	case err != nil:
		return nil, jute.CodeMarshallingError
	case !s.cfg.ReconfigEnabled:
		return nil, jute.CodeReconfigDisabled
	case pending != nil:
		return nil, jute.CodeReconfigInProgress
	case req.ConfigVersion != anyVersion && req.ConfigVersion != active.Version:
		return nil, jute.CodeBadVersion
	}

	n, _ := s.tree.Load().Lookup(tree.ConfigPath)
	permitted := s.cfg.SkipACL || s.tree.Load().Allowed(n.ACL(), jute.PermWrite, txn.Auth)
	m, err := active.changed(&req)
	if errors.Is(err, errServerID) && !permitted { // Apache ZooKeeper accepts such an id
		return nil, jute.CodeNoAuth
	}
	tooFew := func() bool { return m.Participants() < 1 || (s.cfg.Standalone && m.Participants() < 2) }
	if err == nil && tooFew() {
		err = fmt.Errorf("zk: a configuration with %d participants", m.Participants())
	}
	if err == nil {
		m.nameElectionPorts()
		err = errors.Join(m.checkAddresses(), m.zab().Validate())
	}
	if err != nil {
		s.log.Warn("reconfiguration refused", "err", err)
		return nil, jute.CodeBadArguments
	}

	if err := s.peer.CheckMembership(m.zab()); errors.Is(err, zab.ErrNoQuorum) {
		return nil, jute.CodeNewConfigNoQuorum
	}
	if !permitted {
		return nil, jute.CodeNoAuth
	}
	return m, jute.CodeOK
}

// changed applies a request to a configuration.
func (m *Membership) changed(req *jute.ReconfigRequest) (*Membership, error) {
	if req.Members != nil {
		next, err := ParseMembership(*req.Members)
		return &next, err
	}

	servers := make(map[int64]ServerSpec)
	for _, s := range m.Servers {
		if s.Group != 0 {
			return nil, errors.New("zk: quorums are hierarchical: only a whole list of members can replace them")
		}
		servers[s.ID] = s
	}

	for leaving := range strings.SplitSeq(*cmp.Or(req.Leaving, new(string)), ",") {
		if leaving == "" {
			continue
		}
		id, err := strconv.ParseInt(strings.TrimSpace(leaving), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("zk: leaving server: %w", err)
		}
		delete(servers, id)
	}

	for joining := range strings.SplitSeq(*cmp.Or(req.Joining, new(string)), ",") {
		if joining == "" {
			continue
		}
		key, value, ok := strings.Cut(joining, "=")
		key = strings.TrimSpace(key)
		id, err := strconv.ParseInt(key[strings.LastIndexByte(key, '.')+1:], 10, 64) // Apache accepts "4=" too
		if !ok || err != nil {
			return nil, fmt.Errorf("zk: joining server %.100q is not server.N=host:port:port;port", joining)
		}
		spec, err := ParseServerSpec(id, value)
		// That port has no TLS, so an ensemble that does without it must be able to grow without it.
		if err == nil && spec.Client == "" && !slices.ContainsFunc(m.Servers, func(s ServerSpec) bool { return s.Client == "" }) {
			err = errors.New("no client port")
		}
		if err != nil {
			return nil, fmt.Errorf("zk: joining server %d: %w", id, err)
		}
		servers[id] = spec
	}

	next := &Membership{}
	for _, id := range slices.Sorted(maps.Keys(servers)) {
		next.Servers = append(next.Servers, servers[id])
	}
	return next, nil
}

// proposeMembership proposes a configuration, whose version is the zxid that it gets. If counts is false, the
// configuration is only published for reading.
func (s *loop) proposeMembership(m *Membership, e envelope, counts bool) error {
	return s.proposeAsIs(m.withoutWildcardClients(), e, counts)
}

func (s *loop) proposeAsIs(m Membership, e envelope, counts bool) error {
	z := s.peer.NextZxid()
	m.Version = 0
	if counts {
		m.Version = int64(z)
	}
	txn := tree.Txn{
		Kind: tree.KindOp, Features: tree.FeatureInternal | tree.FeatureMembership, Time: s.leaderTime(),
		Op: jute.Op{Type: jute.OpSetData, Path: tree.ConfigPath, Data: []byte(m.String()), Version: -1},
	}
	e.DigestZxid, e.Digest = s.applied, s.tree.Load().Digest()
	if !counts {
		_, err := s.peer.Propose(tree.AppendTxn(appendEnvelope(nil, e), &txn))
		return err
	}
	_, err := s.peer.ProposeMembership(tree.AppendTxn(appendEnvelopeVersion(nil, entryVersionConfig, e), &txn))
	return err
}

// ensureMembership proposes the startup configuration if the history has none. From then on the history decides. If
// reconfiguration is disabled, the configuration is only published for reading.
func (s *loop) ensureMembership() {
	m := *s.active.Load()
	if (s.cfg.ReconfigEnabled && m.Version != 0) || s.standalone() {
		return
	}
	if !s.cfg.ReconfigEnabled {
		m = s.published(m)
		if n, _ := s.tree.Load().Lookup(tree.ConfigPath); n.Exists() && string(n.Data()) == m.String() {
			return
		}
	}
	if err := s.proposeMembership(&m, envelope{Origin: zab.ServerID(s.cfg.ID)}, s.cfg.ReconfigEnabled); err != nil {
		s.log.Warn("configuration not proposed", "err", err)
	}
}

// published returns a configuration that is only there to be read.
func (s *loop) published(m Membership) Membership {
	if s.cfg.published != nil {
		m.Servers = s.cfg.published
	}
	m.nameElectionPorts()
	return m.withoutWildcardClients()
}

// withoutWildcardClients returns the configuration without the client addresses of lines that name no host. Clients
// such as Curator replace their addresses by those in the configuration, and would dial their own machine.
func (m Membership) withoutWildcardClients() Membership {
	m.Servers = slices.Clone(m.Servers)
	for i, spec := range m.Servers {
		if hasWildcardClient(spec) {
			m.Servers[i].Client = ""
		}
	}
	return m
}

func hasWildcardClient(s ServerSpec) bool {
	return s.Client != "" && IsUnspecified(hostOf(s.Peer)) && IsUnspecified(hostOf(s.Client))
}

// mendMembership proposes a stored configuration again if Apache's parser refuses it, or if it has a client address
// that leads nowhere. The next tick tries again if another reconfiguration is under way.
func (s *loop) mendMembership() {
	m := *s.active.Load()
	nothingToMend := s.lead == nil || m.Version == 0 || !s.misleads
	if nothingToMend || int64(s.peer.Memberships().Active.Version) != m.Version {
		return
	}
	m.nameElectionPorts()
	err := s.proposeMembership(&m, envelope{Origin: zab.ServerID(s.cfg.ID)}, true)
	if err != nil && !mustWait(err) {
		s.log.Debug("configuration not mended yet", "err", err)
	}
}

// proveMembership follows a configuration with an empty transaction, which tells
// every later leader that it was committed.
func (s *loop) proveMembership() {
	if s.lead == nil || !s.peer.Unproven() {
		return
	}
	data := appendEnvelope(nil, envelope{Origin: zab.ServerID(s.cfg.ID)})
	txn := tree.Txn{Kind: tree.KindNone, Time: s.leaderTime()}
	if _, err := s.peer.Propose(tree.AppendTxn(data, &txn)); err != nil && !mustWait(err) {
		s.log.Warn("configuration not proved", "err", err)
	}
}

// heldReply is the reply to a reconfiguration. It waits for the next entry, because only then may the removed servers
// be stopped.
type heldReply struct {
	conn  *conn
	op    *operation
	frame []byte
}

func (s *loop) holdReply(r *submission, z zab.Zxid) {
	header := jute.ReplyHeader{Xid: r.op.xid, Zxid: int64(z), Err: s.res.Err}
	frame := header.Append(jute.BeginFrame(nil))
	frame = s.res.Stat.Append(jute.AppendBuffer(frame, s.txn.Op.Data))
	s.held = append(s.held, heldReply{conn: r.conn, op: r.op, frame: jute.EndFrame(frame, 0)})
}

// releaseReplies replies to the reconfigurations that precede an applied entry.
func (s *loop) releaseReplies() {
	for i := range s.held {
		h := &s.held[i]
		from := len(s.batch.frames)
		s.batch.frames = append(s.batch.frames, h.frame...)
		s.batch.done = append(s.batch.done, completion{conn: h.conn, op: h.op, from: from, to: len(s.batch.frames)})
	}
	clear(s.held)
	s.held = s.held[:0]
}

// onMemberships records the active and pending configurations, and connects to all their members.
func (s *loop) onMemberships(ms *zab.Memberships) {
	for _, z := range []*zab.Membership{ms.Active, ms.Pending} {
		if z == nil {
			continue
		}
		m, misleads := *s.initial.Load(), false
		if z.Version != 0 {
			var err error
			if m, err = ParseMembership(z.Spec); err != nil {
				s.log.Error("configuration not understood", "err", err)
				continue
			}
			misleads = m.lacksElectionPorts() || slices.ContainsFunc(m.Servers, hasWildcardClient)
			m.nameWildcards(s.initial.Load())
		}
		if z == ms.Pending {
			s.pending = &m
		}
		if z == ms.Active {
			s.active.Store(&m)
			s.pending, s.misleads = nil, misleads
			s.log.Info("configuration", "version", fmt.Sprintf("%x", m.Version), "servers", len(m.Servers))
			if s.cfg.OnMembership != nil {
				s.cfg.OnMembership(Membership{Servers: slices.Clone(m.Servers), Version: m.Version})
			}
		}
	}
	s.reviewPlace()
	s.connectMembers()
	s.publishStatus()
	s.announceInfo()
}

// notePlaces records the servers' addresses. The newest configuration decides, committed or not, unless the server is
// confined.
func (s *loop) notePlaces() []*Membership {
	places := []*Membership{s.active.Load()}
	for _, m := range []*Membership{s.pending, s.told} {
		if m != nil && m.Version > places[0].Version {
			places = slices.Insert(places, 0, m)
		}
	}
	if s.placing.Load() == placeConfined {
		places = []*Membership{s.addressBook.Load()}
	}
	s.places.Store(&places)
	return places
}

// connectMembers opens links to all servers whose addresses are known.
func (s *loop) connectMembers() {
	places := s.notePlaces()
	if s.placing.Load() == placeConfined {
		s.disconnectBut(places[0])
	}
	for _, m := range places {
		for _, spec := range m.Servers {
			there, _ := s.member(spec.ID)
			s.connect(there, true)
		}
	}
	s.follow()
}

// tellMembers sends the current addresses to a looking server that was down while others moved. The leader may be one
// of those.
func (s *loop) tellMembers(m *zab.Message) {
	if m.Type != zab.MsgNotification || m.State != zab.Looking {
		return
	}
	if active := s.active.Load(); int64(m.Commit) < active.Version {
		s.sendWork(m.From, &peerWork{Kind: workMembers, Data: []byte(active.String())})
	}
}

// hearMembers accepts server addresses from a voter, and nothing else: only the history decides membership.
func (s *loop) hearMembers(from zab.ServerID, w *peerWork) {
	if !s.cfg.ReconfigEnabled || s.role.Established || !s.peer.Votes(from) {
		return
	}
	m, err := ParseMembership(string(w.Data))
	alreadyTold := s.told != nil && m.Version <= s.told.Version
	if err != nil || m.Version <= s.active.Load().Version || alreadyTold {
		return
	}
	m.nameWildcards(s.initial.Load())
	s.told = &m
	s.connectMembers()
}

// warnOfStored warns if the server was reconfigured earlier but now has reconfiguration disabled, and so follows its
// file again. If the other servers do not, the ensemble splits in two.
func (s *loop) warnOfStored(rec *zab.Recovered) {
	n, _ := s.tree.Load().Lookup(tree.ConfigPath)
	var stored *zab.Membership
	if n.Exists() {
		stored = textMembership(n.Data())
	}
	for _, e := range rec.Entries {
		if m := entryMembership(e.Zxid, e.Data); m != nil {
			stored = m
		}
	}
	if stored == nil {
		return
	}
	file := Membership{Servers: slices.SortedFunc(slices.Values(s.cfg.Servers), func(a, b ServerSpec) int { return cmp.Compare(a.ID, b.ID) })}
	if !slices.Equal(stored.Members, file.zab().Members) {
		s.log.Warn("INCONSISTENT: the history names other servers than this server was started with, which count without ReconfigEnabled (reconfigEnabled): "+
			"servers that go by the history would be another ensemble", "started with", file.String(), "history", stored.Spec)
	}
}

// initialMembership returns the configuration at the start of the history. A server that joined later has no vote in
// it, and gets one by a reconfiguration.
func (s *loop) initialMembership(rec *zab.Recovered) Membership {
	m := Membership{}
	for _, spec := range s.cfg.Servers {
		lacksVote := !rec.HasEpochs && (rec.Repairing || (!rec.Bootstrap && !rec.Newcomer))
		if spec.ID == s.cfg.ID && s.cfg.ReconfigEnabled && lacksVote {
			spec.Observer = true
		}
		m.Servers = append(m.Servers, spec)
	}
	m.nameElectionPorts()
	return m
}

// begin sets the configuration at the start of the history.
func (s *loop) begin(m *Membership) {
	s.initial.Store(m)
	if active := s.active.Load(); active == nil || active.Version == 0 {
		s.active.Store(m)
		s.places.Store(&[]*Membership{m})
	}
}
