package consumergroup

import (
	"cmp"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A consumer protocol group may contain classic members. The coordinator computes their assignments, so none of them is
// the group's leader. Their generation is their member epoch, and their requests map to reconciliation as follows:
//  1. Heartbeat tells the member to rejoin whenever it has partitions to revoke or take, or an epoch to enter.
//  2. JoinGroup acts as a heartbeat that reports the partitions which the member owns.
//  3. SyncGroup returns the member's assignment.
//
// Reconciliation (KIP-848) moves each member to its target assignment, which was computed for targetEpoch. A member is
// revoking while it must give partitions back, awaiting while other members still own some of its new ones, and then
// stable.
//
// The methods of Groups route a request. consumerAt returns the consumer protocol group of a name, or nil, in which
// case the embedded classic groups (g.Groups) get the request.

// Join passes a JoinGroup to the group of that name. A classic group replaces an empty consumer protocol group.
func (g *Groups) Join(now int64, name string, j classicgroup.Join) {
	if g.shares.byName[name] != nil {
		g.reply(j.Token, classicgroup.JoinReply{Token: j.Token, Code: kerr.InconsistentGroupProtocol, Generation: -1, MemberID: j.MemberID})
		return
	}
	if j.MemberID == "" && g.closures[name] != nil { // a former member first learns below that its id is unknown
		g.reply(j.Token, classicgroup.JoinReply{Token: j.Token, Code: kerr.CoordinatorLoadInProgress, Generation: -1})
		return
	}
	e := g.consumerAt(now, name)
	if e != nil && len(e.sortedMembers) > 0 {
		g.refreshTopics(e)
		g.respondWhenSaved(e, j.Token, e.classicJoin(&j))
		return
	}
	if e != nil && j.MemberID == "" {
		g.delete(e)
	}
	g.Groups.Join(now, name, j)
}

// Sync passes a SyncGroup to the group of that name.
func (g *Groups) Sync(now int64, name string, s classicgroup.Sync) {
	if e := g.consumerAt(now, name); e != nil {
		g.refreshTopics(e)
		g.respondWhenSaved(e, s.Token, e.classicSync(&s))
		return
	}
	g.Groups.Sync(now, name, s)
}

// Heartbeat passes a classic member's heartbeat to the group of that name.
func (g *Groups) Heartbeat(now int64, name, member, instance string, generation int32) kerr.Code {
	if e := g.consumerAt(now, name); e != nil {
		return e.classicHeartbeat(member, instance, generation)
	}
	return g.Groups.Heartbeat(now, name, member, instance, generation)
}

// Leave removes members, and returns one code for each. Administrators use it to remove members of either protocol.
func (g *Groups) Leave(now int64, name string, leavers []classicgroup.Leaver) []kerr.Code {
	e := g.consumerAt(now, name)
	if e == nil {
		return g.Groups.Leave(now, name, leavers)
	}
	codes := make([]kerr.Code, len(leavers))
	for i, l := range leavers {
		if static := e.byInstanceID[l.InstanceID]; static != nil && l.MemberID == "" {
			l.MemberID = static.id
		}
		m, code := e.findMember(l.MemberID, l.InstanceID)
		codes[i] = code
		if code == kerr.None {
			e.remove(m)
		}
	}
	if slices.Contains(codes, kerr.None) {
		e.bumpEpoch()
		g.save(e)
	}
	return codes
}

// findMember returns the member that a request of the classic protocol names.
func (g *Group) findMember(id, instance string) (*member, kerr.Code) {
	m := g.members[id]
	if instance != "" {
		m = g.byInstanceID[instance]
	}
	switch {
	case m == nil:
		return nil, kerr.UnknownMemberID
	case m.id != id:
		return nil, kerr.FencedInstanceID
	}
	return m, kerr.None
}

// classicJoin handles a JoinGroup.
func (g *Group) classicJoin(j *classicgroup.Join) classicgroup.JoinReply {
	refuse := func(code kerr.Code, memberID string) classicgroup.JoinReply {
		return classicgroup.JoinReply{Code: code, Generation: -1, MemberID: memberID}
	}
	if code := g.checkJoin(j); code != kerr.None {
		return refuse(code, j.MemberID)
	}
	joiner := classicgroup.MemberSnapshot{
		InstanceID: j.InstanceID, ClientID: j.ClientID, ClientHost: j.ClientHost,
		SessionTimeout: j.SessionTimeout, RebalanceTimeout: cmp.Or(max(j.RebalanceTimeout, 0), j.SessionTimeout),
	}
	newProfile, owned, ok := classicProfile(g.topics, &classicgroup.HandedMember{MemberSnapshot: joiner, Protocols: j.Protocols})
	if !ok {
		return refuse(kerr.InconsistentGroupProtocol, j.MemberID)
	}

	m, code := g.identifyClassic(j)
	if code == kerr.MemberIDRequired {
		return refuse(code, j.NewMemberID)
	}
	if code != kerr.None {
		return refuse(code, j.MemberID)
	}

	newProfile.instance = cmp.Or(newProfile.instance, m.instance)
	g.updateProfile(m, newProfile)
	g.computeTargets()
	g.reconcile(m, owned)
	m.joinOrSyncDeadline = g.now + m.rebalanceTimeout
	g.restartSession(m)
	return classicgroup.JoinReply{Generation: m.epoch, ProtocolType: protocolType, Protocol: m.protocols[0].Name, MemberID: m.id}
}

// checkJoin validates a JoinGroup. The classic members must have an assignor in common, because the group may be
// downgraded later.
func (g *Group) checkJoin(j *classicgroup.Join) kerr.Code {
	acceptedByAll := func(p classicgroup.Protocol) bool {
		return !slices.ContainsFunc(g.sortedMembers, func(m *member) bool { return !m.accepts(p.Name) })
	}
	switch {
	case g.topics == nil: // the topics' metadata has not arrived yet
		return kerr.CoordinatorLoadInProgress
	case !g.cfg.classic.AllowsSession(j.SessionTimeout):
		return kerr.InvalidSessionTimeout
	case j.ProtocolType != protocolType || !slices.ContainsFunc(j.Protocols, acceptedByAll):
		return kerr.InconsistentGroupProtocol
	}
	return kerr.None
}

// accepts reports whether the member supports an assignor in a classic group. It returns true for a member that never
// uses the classic protocol.
func (p *profile) accepts(assignor string) bool {
	if p.assignor == wire.ClassicRange { // a consumer protocol member that can fall back to the classic protocol
		return assignor == rangeAssignor || assignor == roundRobin
	}
	return !p.classic() || slices.ContainsFunc(p.protocols, func(q classicgroup.Protocol) bool { return q.Name == assignor })
}

// identifyClassic returns the sender of a JoinGroup, and adds it if it is new. It refuses the id of an expired member,
// which would otherwise resume at its old positions in partitions that other members have consumed since.
func (g *Group) identifyClassic(j *classicgroup.Join) (*member, kerr.Code) {
	if static := g.byInstanceID[j.InstanceID]; static != nil && j.MemberID == "" {
		return g.replaceStatic(static, j.NewMemberID), kerr.None
	}
	m, code := g.findMember(j.MemberID, j.InstanceID)
	_, isPending := g.pendingIDs[j.MemberID] // MEMBER_ID_REQUIRED has handed out this id, which is good for one join
	delete(g.pendingIDs, j.MemberID)
	maps.DeleteFunc(g.pendingIDs, func(_ string, expiry int64) bool { return expiry <= g.now })

	isNew := j.MemberID == "" || (j.InstanceID == "" && isPending)
	switch {
	case m == nil && isNew:
		return g.admitClassic(j)
	case m == nil:
		return nil, code
	case !m.classic():
		return nil, kerr.UnknownMemberID
	}
	return m, kerr.None
}

// admitClassic adds a new member, unless the group is full or the member must first come back with an id.
func (g *Group) admitClassic(j *classicgroup.Join) (*member, kerr.Code) {
	switch {
	case g.cfg.full(len(g.sortedMembers) + len(g.pendingIDs)):
		return nil, kerr.GroupMaxSizeReached
	case j.MemberID == "" && j.InstanceID == "" && j.RequireKnownMemberID:
		g.pendingIDs[j.NewMemberID] = g.now + j.SessionTimeout
		return nil, kerr.MemberIDRequired
	}
	return g.admit(cmp.Or(j.MemberID, j.NewMemberID)), kerr.None
}

// renewClassic checks a classic member's id and generation, and renews its session.
func (g *Group) renewClassic(id, instance string, generation int32) (*member, kerr.Code) {
	m, code := g.findMember(id, instance)
	switch {
	case code != kerr.None:
		return nil, code
	case !m.classic():
		return nil, kerr.UnknownMemberID
	case m.epoch != generation:
		return nil, kerr.IllegalGeneration
	}
	g.restartSession(m)
	return m, kerr.None
}

// classicSync handles a SyncGroup.
func (g *Group) classicSync(s *classicgroup.Sync) classicgroup.SyncReply {
	m, code := g.renewClassic(s.MemberID, s.InstanceID, s.Generation)
	if code != kerr.None {
		return classicgroup.SyncReply{Code: code}
	}
	wrongType := s.ProtocolType != "" && s.ProtocolType != protocolType
	wrongProtocol := s.Protocol != "" && !m.accepts(s.Protocol)
	if wrongType || wrongProtocol {
		return classicgroup.SyncReply{Code: kerr.InconsistentGroupProtocol}
	}
	// A revoking member is behind the target too, but needs this response to learn which partitions it must revoke.
	mustRejoin := m.epoch < g.targetEpoch && m.state != revoking
	if mustRejoin || g.topics == nil {
		return classicgroup.SyncReply{Code: kerr.RebalanceInProgress}
	}
	m.joinOrSyncDeadline = 0
	return classicgroup.SyncReply{ProtocolType: protocolType, Protocol: cmp.Or(s.Protocol, m.protocols[0].Name), Assignment: g.encodeAssignment(m, m.assigned)}
}

// classicHeartbeat handles a Heartbeat. A member that awaits partitions is told to rejoin only when all of them are
// free, since each rejoin may pause the partitions that it already has.
func (g *Group) classicHeartbeat(id, instance string, generation int32) kerr.Code {
	m, code := g.renewClassic(id, instance, generation)
	if code != kerr.None {
		return code
	}
	blocked := m.epoch == g.targetEpoch && m.state == awaiting && g.blockingOwner(m) != nil
	reconciled := m.epoch == g.targetEpoch && m.state == stable
	if reconciled || blocked {
		return kerr.None
	}
	m.joinOrSyncDeadline = cmp.Or(m.joinOrSyncDeadline, g.now+m.rebalanceTimeout)
	g.scheduleTick(m.joinOrSyncDeadline)
	return kerr.RebalanceInProgress
}
