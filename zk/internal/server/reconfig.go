package server

import (
	"errors"
	"fmt"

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
//  1. The leader applies all earlier proposals, validates the request and proposes the configuration (admitReconfig).
//  2. Servers connect to the members of both configurations (members.go).
//  3. After the commit, the leader proposes an empty entry as proof for later leaders (proveMembership).
//  4. When that entry is applied, the client gets its reply (releaseReconfigReplies).
//
// A leader also proposes configurations unasked: the first one (ensureMembership), and a corrected form of one that an
// earlier release has stored (correctMembership).
//
// A Membership is one configuration. Its Version is the zxid of its entry, or 0 if it comes from the server's settings.
// Each entry begins with an Envelope, which names the server and request that it came from, and may carry the tree's
// digest for the other servers to check.

// anyVersion in a reconfiguration request matches any current configuration.
const anyVersion = -1

// mustWait reports whether a refused proposal can be retried later.
func mustWait(err error) bool {
	return errors.Is(err, zab.ErrFull) || errors.Is(err, zab.ErrRollover) || errors.Is(err, zab.ErrReconfig)
}

// admitReconfig decides a reconfiguration once all proposals are applied here, so that no entry in flight can change
// the result. It returns false if the request must wait, and the caller then tries again later.
func (s *loop) admitReconfig(from zab.ServerID, w *peer.Work) bool {
	if s.applied < s.zab.Status().LastZxid {
		return false
	}
	m, code := s.decideReconfig(w)
	if code != jute.CodeOK {
		return s.refuseReconfig(from, w, code)
	}

	err := s.proposeMembership(m, logentry.Envelope{Origin: from, Seq: w.Seq}, s.cfg.ReconfigEnabled)
	switch {
	case err == nil, errors.Is(err, zab.ErrNotLeader): // a former leader has nothing to retry
		return true
	case mustWait(err):
		return false
	}
	s.log.Warn("reconfiguration refused", "err", err)
	return s.refuseReconfig(from, w, jute.CodeSystemError)
}

// refuseReconfig proposes an entry with only an error, so that the reply keeps its place among the client's other
// replies. It returns false if that entry must wait.
func (s *loop) refuseReconfig(from zab.ServerID, w *peer.Work, code jute.Code) bool {
	e := logentry.Envelope{Origin: from, Seq: w.Seq, DigestZxid: s.applied, Digest: s.tree.Load().Digest()}
	txn := tree.Txn{Kind: tree.KindError, Time: s.leaderTime(), Code: code}
	_, err := s.zab.Propose(tree.AppendTxn(logentry.AppendEnvelope(nil, e), &txn))
	return !mustWait(err)
}

// decideReconfig returns the configuration that a request asks for. Its checks and their order are those of ZooKeeper's
// PrepRequestProcessor.
func (s *loop) decideReconfig(w *peer.Work) (*membership.Membership, jute.Code) {
	var txn tree.Txn
	var req jute.ReconfigRequest
	if err := tree.DecodeTxn(w.Data, &txn); err != nil {
		return nil, jute.CodeMarshallingError
	}
	r := jute.NewReader(txn.Value)
	req.Decode(&r)

	active := s.members.Active.Load()
	pending := s.zab.Memberships().Pending
	switch {
	case r.Err() != nil:
		return nil, jute.CodeMarshallingError
	case !s.cfg.ReconfigEnabled:
		return nil, jute.CodeReconfigDisabled
	case pending != nil:
		return nil, jute.CodeReconfigInProgress
	case req.ConfigVersion != anyVersion && req.ConfigVersion != active.Version:
		return nil, jute.CodeBadVersion
	}

	n, _ := s.tree.Load().Lookup(tree.ConfigPath)
	// ZooKeeper checks the ACL last, so the other errors take precedence.
	permitted := s.cfg.SkipACL || s.tree.Load().Allowed(n.ACL(), jute.PermWrite, txn.Auth)
	m, err := s.nextMembership(active, &req)
	if errors.Is(err, membership.ErrServerID) && !permitted { // ZooKeeper accepts such an id, and goes on to the ACL
		return nil, jute.CodeNoAuth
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

// nextMembership returns the configuration that results from a request, or an error if that is not valid.
func (s *loop) nextMembership(active *membership.Membership, req *jute.ReconfigRequest) (*membership.Membership, error) {
	m, err := active.Apply(req)
	if err != nil {
		return nil, err
	}
	participantsMin := 1
	if s.cfg.Standalone { // ZooKeeper's standaloneEnabled: a lone server would be no ensemble, so two must stay
		participantsMin = 2
	}
	if m.Participants() < participantsMin {
		return nil, fmt.Errorf("zk: a configuration with %d participants", m.Participants())
	}
	m.AssignElectionPorts()
	return m, errors.Join(m.CheckAddresses(), m.Zab().Validate())
}

// proposeMembership proposes a configuration without its wildcard client addresses, at which clients would dial their
// own machine.
func (s *loop) proposeMembership(m *membership.Membership, e logentry.Envelope, decidesQuorum bool) error {
	return s.proposeAsIs(m.WithoutWildcardClients(), e, decidesQuorum)
}

// proposeAsIs proposes a configuration, whose version is the zxid that it gets. If decidesQuorum is false, as when
// reconfiguration is disabled, it is only published for reading, with version 0, and no quorum changes.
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
	e.DigestZxid = s.applied
	e.Digest = s.tree.Load().Digest()
	if !decidesQuorum {
		_, err := s.zab.Propose(tree.AppendTxn(logentry.AppendEnvelope(nil, e), &txn))
		return err
	}
	// VersionConfig is a format of the envelope, which marks the entry as a change of membership.
	_, err := s.zab.ProposeMembership(tree.AppendTxn(logentry.AppendEnvelopeVersion(nil, logentry.VersionConfig, e), &txn))
	return err
}

// ensureMembership proposes the startup configuration if the history has none. From then on the history decides. If
// reconfiguration is disabled, the configuration is only published for reading.
func (s *loop) ensureMembership() {
	m := *s.members.Active.Load()
	inHistory := s.cfg.ReconfigEnabled && m.Version != 0
	if inHistory || s.cfg.IsStandalone() {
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

// correctMembership proposes the stored configuration again if it is flawed: it lacks the election ports that Apache's
// parser requires, or has a wildcard client address. The next tick tries again if another reconfiguration is under way.
func (s *loop) correctMembership() {
	m := *s.members.Active.Load()
	nothingToMend := s.lead == nil || m.Version == 0 || !s.configFlawed
	if nothingToMend {
		return
	}
	if superseded := int64(s.zab.Memberships().Active.Version) != m.Version; superseded {
		return // zab has another active configuration than s.members, and proposing m would undo it
	}
	m.AssignElectionPorts()
	const decidesQuorum = true
	err := s.proposeMembership(&m, logentry.Envelope{Origin: zab.ServerID(s.cfg.ID)}, decidesQuorum)
	if err != nil && !mustWait(err) {
		s.log.Debug("configuration not corrected yet", "err", err)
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

// deferReconfigReply builds and holds the reply to the reconfiguration that was just applied.
func (s *loop) deferReconfigReply(r *submission, z zab.Zxid) {
	header := jute.ReplyHeader{Xid: r.op.xid, Zxid: int64(z), Err: s.appliedResult.Err}
	frame := header.Append(jute.BeginFrame(nil))
	frame = s.appliedResult.Stat.Append(jute.AppendBuffer(frame, s.appliedTxn.Op.Data))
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
