package server

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A reconfiguration changes the servers of a running ensemble. The old and the new servers must never decide
// separately, so a change needs a quorum of both, and only one change is pending at a time.
//
// The leader applies all earlier proposals, validates the request and proposes the configuration (admitReconfig).
// Servers connect to the members of both configurations (onMemberships). After the commit, the leader proposes an
// empty entry as proof for later leaders (proveMembership). Only then does the client get its reply
// (releaseReconfigReplies).

// anyVersion in a reconfiguration request matches any current configuration.
const anyVersion = -1

// mustWait reports whether a refused proposal can be retried later.
func mustWait(err error) bool {
	return errors.Is(err, zab.ErrFull) || errors.Is(err, zab.ErrRollover) || errors.Is(err, zab.ErrReconfig)
}

// admitReconfig decides a reconfiguration once all proposals are applied here, so that no entry in flight can change
// the result. Until then it returns false.
func (s *loop) admitReconfig(from zab.ServerID, w *peer.Work) bool {
	if s.applied < s.zab.Status().LastZxid {
		return false
	}
	m, code := s.decideReconfig(w)
	if code == jute.CodeOK {
		err := s.proposeMembership(m, logentry.Envelope{Origin: from, Seq: w.Seq}, s.cfg.ReconfigEnabled)
		switch {
		case err == nil, errors.Is(err, zab.ErrNotLeader):
			return true
		case mustWait(err):
			return false
		}
		s.log.Warn("reconfiguration refused", "err", err)
		code = jute.CodeSystemError
	}

	// A refusal gets an entry too, so that its reply keeps its place among the client's other replies.
	e := logentry.Envelope{Origin: from, Seq: w.Seq, DigestZxid: s.applied, Digest: s.tree.Load().Digest()}
	txn := tree.Txn{Kind: tree.KindError, Time: s.leaderTime(), Code: code}
	_, err := s.zab.Propose(tree.AppendTxn(logentry.AppendEnvelope(nil, e), &txn))
	return !mustWait(err)
}

// decideReconfig returns the configuration that a request asks for. Its checks
// and their order are those of ZooKeeper's PrepRequestProcessor.
func (s *loop) decideReconfig(w *peer.Work) (*membership.Membership, jute.Code) {
	var txn tree.Txn
	var req jute.ReconfigRequest
	err := tree.DecodeTxn(w.Data, &txn)
	if err == nil {
		r := jute.NewReader(txn.Value)
		req.Decode(&r)
		err = r.Err()
	}

	active := s.members.Active.Load()
	pending := s.zab.Memberships().Pending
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
	m, err := active.Apply(&req)
	if errors.Is(err, membership.ErrServerID) && !permitted { // Apache ZooKeeper accepts such an id
		return nil, jute.CodeNoAuth
	}
	tooFew := func() bool { return m.Participants() < 1 || (s.cfg.Standalone && m.Participants() < 2) }
	if err == nil && tooFew() {
		err = fmt.Errorf("zk: a configuration with %d participants", m.Participants())
	}
	if err == nil {
		m.AssignElectionPorts()
		err = errors.Join(m.CheckAddresses(), m.Zab().Validate())
	}
	if err != nil {
		s.log.Warn("reconfiguration refused", "err", err)
		return nil, jute.CodeBadArguments
	}

	if err := s.zab.CheckMembership(m.Zab()); errors.Is(err, zab.ErrNoQuorum) {
		return nil, jute.CodeNewConfigNoQuorum
	}
	if !permitted {
		return nil, jute.CodeNoAuth
	}
	return m, jute.CodeOK
}

// proposeMembership proposes a configuration, whose version is the zxid that it gets. If decidesQuorum is false, the
// configuration is only published for reading, and no quorum changes.
func (s *loop) proposeMembership(m *membership.Membership, e logentry.Envelope, decidesQuorum bool) error {
	return s.proposeAsIs(m.WithoutWildcardClients(), e, decidesQuorum)
}

func (s *loop) proposeAsIs(m membership.Membership, e logentry.Envelope, decidesQuorum bool) error {
	z := s.zab.NextZxid()
	m.Version = 0
	if decidesQuorum {
		m.Version = int64(z)
	}
	txn := tree.Txn{
		Kind: tree.KindOp, Features: tree.FeatureInternal | tree.FeatureMembership, Time: s.leaderTime(),
		Op: jute.Op{Type: jute.OpSetData, Path: tree.ConfigPath, Data: []byte(m.String()), Version: -1},
	}
	e.DigestZxid, e.Digest = s.applied, s.tree.Load().Digest()
	if !decidesQuorum {
		_, err := s.zab.Propose(tree.AppendTxn(logentry.AppendEnvelope(nil, e), &txn))
		return err
	}
	_, err := s.zab.ProposeMembership(tree.AppendTxn(logentry.AppendEnvelopeVersion(nil, logentry.VersionConfig, e), &txn))
	return err
}

// ensureMembership proposes the startup configuration if the history has none. From then on the history decides. If
// reconfiguration is disabled, the configuration is only published for reading.
func (s *loop) ensureMembership() {
	m := *s.members.Active.Load()
	if (s.cfg.ReconfigEnabled && m.Version != 0) || s.cfg.IsStandalone() {
		return
	}
	if !s.cfg.ReconfigEnabled {
		m = s.publishedMembership(m)
		if n, _ := s.tree.Load().Lookup(tree.ConfigPath); n.Exists() && string(n.Data()) == m.String() {
			return
		}
	}
	if err := s.proposeMembership(&m, logentry.Envelope{Origin: zab.ServerID(s.cfg.ID)}, s.cfg.ReconfigEnabled); err != nil {
		s.log.Warn("configuration not proposed", "err", err)
	}
}

// publishedMembership returns what /zookeeper/config shows to clients when reconfiguration is disabled.
func (s *loop) publishedMembership(m membership.Membership) membership.Membership {
	if s.cfg.Published != nil {
		m.Servers = s.cfg.Published
	}
	m.AssignElectionPorts()
	return m.WithoutWildcardClients()
}

// correctMembership proposes a stored configuration again if Apache's parser refuses it, or if it has a client address
// that leads nowhere. The next tick tries again if another reconfiguration is under way.
func (s *loop) correctMembership() {
	m := *s.members.Active.Load()
	nothingToMend := s.lead == nil || m.Version == 0 || !s.configFlawed
	if nothingToMend || int64(s.zab.Memberships().Active.Version) != m.Version {
		return
	}
	m.AssignElectionPorts()
	err := s.proposeMembership(&m, logentry.Envelope{Origin: zab.ServerID(s.cfg.ID)}, true)
	if err != nil && !mustWait(err) {
		s.log.Debug("configuration not mended yet", "err", err)
	}
}

// proveMembership proposes an empty entry after a committed configuration. A later leader that has this entry knows
// that the configuration was committed.
func (s *loop) proveMembership() {
	if s.lead == nil || !s.zab.Unproven() {
		return
	}
	data := logentry.AppendEnvelope(nil, logentry.Envelope{Origin: zab.ServerID(s.cfg.ID)})
	txn := tree.Txn{Kind: tree.KindNone, Time: s.leaderTime()}
	if _, err := s.zab.Propose(tree.AppendTxn(data, &txn)); err != nil && !mustWait(err) {
		s.log.Warn("configuration not proved", "err", err)
	}
}

// reconfigReply is the reply to a reconfiguration. It waits for the next entry, because only then may the removed
// servers be stopped.
type reconfigReply struct {
	conn  *conn
	op    *operation
	frame []byte
}

func (s *loop) deferReconfigReply(r *submission, z zab.Zxid) {
	header := jute.ReplyHeader{Xid: r.op.xid, Zxid: int64(z), Err: s.result.Err}
	frame := header.Append(jute.BeginFrame(nil))
	frame = s.result.Stat.Append(jute.AppendBuffer(frame, s.txn.Op.Data))
	s.reconfigReplies = append(s.reconfigReplies, reconfigReply{conn: r.conn, op: r.op, frame: jute.EndFrame(frame, 0)})
}

// releaseReconfigReplies replies to the reconfigurations that precede an applied entry.
func (s *loop) releaseReconfigReplies() {
	for i := range s.reconfigReplies {
		h := &s.reconfigReplies[i]
		from := len(s.batch.frames)
		s.batch.frames = append(s.batch.frames, h.frame...)
		s.batch.completions = append(s.batch.completions, completion{conn: h.conn, op: h.op, from: from, to: len(s.batch.frames)})
	}
	clear(s.reconfigReplies)
	s.reconfigReplies = s.reconfigReplies[:0]
}

// onMemberships records the active and pending configurations, and connects to all their members.
func (s *loop) onMemberships(ms *zab.Memberships) {
	for _, z := range []*zab.Membership{ms.Active, ms.Pending} {
		if z == nil {
			continue
		}
		m := *s.members.Initial.Load()
		flawed := false
		if z.Version != 0 {
			var err error
			if m, err = membership.ParseMembership(z.Spec); err != nil {
				s.log.Error("configuration not understood", "err", err)
				continue
			}
			flawed = m.LacksElectionPorts() || slices.ContainsFunc(m.Servers, membership.HasWildcardClient)
			m.ResolveWildcards(s.members.Initial.Load())
		}
		if z == ms.Pending {
			s.pendingConfig = &m
		}
		if z == ms.Active {
			s.members.Active.Store(&m)
			s.pendingConfig = nil
			s.configFlawed = flawed
			s.log.Info("configuration", "version", fmt.Sprintf("%x", m.Version), "servers", len(m.Servers))
			if s.cfg.OnMembership != nil {
				s.cfg.OnMembership(membership.Membership{Servers: slices.Clone(m.Servers), Version: m.Version})
			}
		}
	}
	s.updateRelocation()
	s.connectMembers()
	s.publishStatus()
	s.announceInfo()
}

// updateAddressSources records the servers' addresses. The newest configuration decides, committed or not, unless the
// server is confined: started at a new address, it may dial only the addresses that it was given.
func (s *loop) updateAddressSources() []*membership.Membership {
	newestFirst := []*membership.Membership{s.members.Active.Load()}
	for _, m := range []*membership.Membership{s.pendingConfig, s.reportedConfig} {
		if m != nil && m.Version > newestFirst[0].Version {
			newestFirst = slices.Insert(newestFirst, 0, m)
		}
	}
	if s.members.Relocation.Load() == membership.Confined {
		newestFirst = []*membership.Membership{s.members.AddressBook.Load()}
	}
	s.members.AddressSources.Store(&newestFirst)
	return newestFirst
}

// connectMembers opens links to all servers whose addresses are known.
func (s *loop) connectMembers() {
	newestFirst := s.updateAddressSources()
	if s.members.Relocation.Load() == membership.Confined {
		s.peers.DisconnectExcept(newestFirst[0])
	}
	for _, m := range newestFirst {
		for _, spec := range m.Servers {
			there, _ := s.members.Member(spec.ID)
			s.peers.Connect(there, true)
		}
	}
	s.Listeners.FollowMembership()
}

// sendMembers sends the current addresses to a looking server that has an older configuration. That server may not know
// where the leader is now.
func (s *loop) sendMembers(m *zab.Message) {
	if m.Type != zab.MsgNotification || m.State != zab.Looking {
		return
	}
	if active := s.members.Active.Load(); int64(m.Commit) < active.Version {
		s.peers.SendWork(m.From, &peer.Work{Kind: peer.WorkMembers, Data: []byte(active.String())})
	}
}

// onMembers takes newer server addresses from a voter. It uses them only for dialing, since the history alone decides
// who is a member.
func (s *loop) onMembers(from zab.ServerID, w *peer.Work) {
	if !s.cfg.ReconfigEnabled || s.role.Established || !s.zab.Votes(from) {
		return
	}
	m, err := membership.ParseMembership(string(w.Data))
	alreadyTold := s.reportedConfig != nil && m.Version <= s.reportedConfig.Version
	if err != nil || m.Version <= s.members.Active.Load().Version || alreadyTold {
		return
	}
	m.ResolveWildcards(s.members.Initial.Load())
	s.reportedConfig = &m
	s.connectMembers()
}

// warnOfIgnoredConfig warns if the server was reconfigured earlier but now has reconfiguration disabled, and so follows
// its file again. If the other servers do not, the ensemble splits in two.
func (s *loop) warnOfIgnoredConfig(rec *zab.Recovered) {
	n, _ := s.tree.Load().Lookup(tree.ConfigPath)
	var stored *zab.Membership
	if n.Exists() {
		stored = membership.FromZnode(n.Data())
	}
	for _, e := range rec.Entries {
		if m := membership.FromEntry(e.Zxid, e.Data); m != nil {
			stored = m
		}
	}
	if stored == nil {
		return
	}
	file := membership.Membership{Servers: slices.SortedFunc(slices.Values(s.cfg.Servers), func(a, b membership.ServerSpec) int { return cmp.Compare(a.ID, b.ID) })}
	if !slices.Equal(stored.Members, file.Zab().Members) {
		s.log.Warn("INCONSISTENT: the history names other servers than this server was started with, which count without ReconfigEnabled (reconfigEnabled): "+
			"servers that go by the history would be another ensemble", "started with", file.String(), "history", stored.Spec)
	}
}

// initialMembership returns the configuration at the start of the history. A server that joined later has no vote in
// it, and gets one by a reconfiguration.
func (s *loop) initialMembership(rec *zab.Recovered) membership.Membership {
	m := membership.Membership{}
	for _, spec := range s.cfg.Servers {
		lacksVote := !rec.HasVoterMark && (rec.Repairing || (!rec.Bootstrap && !rec.Newcomer))
		if spec.ID == s.cfg.ID && s.cfg.ReconfigEnabled && lacksVote {
			spec.Observer = true
		}
		m.Servers = append(m.Servers, spec)
	}
	m.AssignElectionPorts()
	return m
}
