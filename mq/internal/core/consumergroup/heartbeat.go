package consumergroup

import (
	"cmp"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// ConsumerGroupHeartbeat is the only membership request of KIP-848: with it a member joins, stays, reports its
// partitions and leaves. Three values of its epoch are commands: JoinEpoch, LeaveEpoch, and PauseEpoch, with which a
// static member leaves but keeps its partitions.
//
//  1. check validates the request by itself.
//  2. identify finds the member, and fences one with a wrong epoch. identifyJoiner may add it.
//  3. updateProfile stores the profile: what the member has sent about itself. If the group has changed, computeTargets
//     computes each member's target: the assignment that it should end up with.
//  4. reconcile moves the member one step towards its target, and the reply has the resulting assignment.
//
// Our own client asks for the assignor wire.ClassicRange when its user has chosen no protocol. Group.forcingFallback
// counts the classic members that prefer another assignor. While there is one, such a client is sent back to the
// classic protocol.

// profileBytesMax bounds a member's metadata, because the member's record must fit into one batch.
const profileBytesMax = 512 << 10

// check validates a heartbeat without regard to the group's state.
func (hb *Heartbeat) check(cfg *Config) (kerr.Code, string) {
	switch {
	case hb.Epoch < PauseEpoch:
		return kerr.InvalidRequest, "MemberEpoch is invalid."
	case hb.Epoch == PauseEpoch && hb.InstanceID == "":
		return kerr.InvalidRequest, "InstanceId can't be null."
	case hb.MemberID == "" && (hb.NewMemberID == "" || hb.Epoch != JoinEpoch):
		return kerr.InvalidRequest, "MemberId can't be empty."
	case hb.Epoch == JoinEpoch && hb.RebalanceTimeout < 0:
		return kerr.InvalidRequest, "RebalanceTimeoutMs must be provided in first request."
	case hb.Epoch == JoinEpoch && (hb.Owned == nil || len(hb.Owned) > 0):
		return kerr.InvalidRequest, "TopicPartitions must be empty when (re-)joining."
	case hb.Epoch == JoinEpoch && hb.Topics == nil && hb.Regex == nil:
		return kerr.InvalidRequest, "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
	case hb.Bytes() > profileBytesMax:
		return kerr.InvalidRequest, fmt.Sprintf("The subscription has %d bytes, want %d at most.", hb.Bytes(), profileBytesMax)
	case hb.SessionTimeout != 0 && !cfg.allowsSession(hb.SessionTimeout):
		return kerr.InvalidSessionTimeout, fmt.Sprintf("The session timeout is %d ms, want %d to %d.", hb.SessionTimeout, cfg.classic.SessionTimeoutMin, cfg.classic.SessionTimeoutMax)
	case hb.Assignor != nil && !supportedAssignor(*hb.Assignor):
		return kerr.UnsupportedAssignor, fmt.Sprintf("ServerAssignor %.100q is not supported. Supported assignors: uniform, range.", *hb.Assignor)
	}
	if hb.Regex != nil && *hb.Regex != "" {
		if _, err := compile(*hb.Regex); err != nil {
			return kerr.InvalidRegularExpression, fmt.Sprintf("SubscribedTopicRegex is not valid: %.200s", err)
		}
	}
	return kerr.None, ""
}

// supportedAssignor reports whether a member may ask for this assignor. An empty name means no preference.
func supportedAssignor(name string) bool {
	return name == "" || name == wire.ClassicRange || assignorNamed(name) != nil
}

// heartbeat handles a heartbeat that has passed check.
func (g *Group) heartbeat(hb *Heartbeat) HeartbeatReply {
	switch hb.Epoch {
	case JoinEpoch:
		return g.join(hb)
	case LeaveEpoch, PauseEpoch:
		return g.leave(hb)
	}

	m, code, message := g.identify(hb)
	if code != kerr.None {
		return refused(code, message)
	}
	if m.assignor == wire.ClassicRange && g.forcingFallback > 0 {
		g.restartSession(m) // the member needs its session to commit before it leaves
		return fallBackToClassic
	}
	return g.advance(m, hb)
}

// join handles the heartbeat with which a member joins or rejoins.
func (g *Group) join(hb *Heartbeat) HeartbeatReply {
	if hb.canFallBack() {
		if g.forcingFallback > 0 {
			return fallBackToClassic
		}
		g.delayFirstTarget()
	}
	m, code, message := g.identifyJoiner(hb)
	if code != kerr.None {
		return refused(code, message)
	}

	// autoUpgraded records that a client, and not its user, has chosen this protocol for the group.
	hasOtherMembers := len(g.sortedMembers) > 1
	g.autoUpgraded = hb.canFallBack() || (g.autoUpgraded && hasOtherMembers)
	return g.advance(m, hb)
}

// advance applies an accepted heartbeat: steps 3 and 4 above.
func (g *Group) advance(m *member, hb *Heartbeat) HeartbeatReply {
	m.joinOrSyncDeadline = 0 // only a classic member owes a JoinGroup or SyncGroup
	g.updateProfile(m, m.profile.updated(hb))
	g.computeTargets()
	before := m.assigned
	g.reconcile(m, hb.Owned)
	g.restartSession(m)

	r := HeartbeatReply{MemberID: m.id, Epoch: m.epoch, Interval: g.heartbeatInterval(m), SessionTimeout: g.sessionTimeout(m)}
	g.expectHeartbeat(m, r.Interval)
	m.nextHeartbeatAt = g.now
	if m.state != revoking { // a revoking member sends a heartbeat as soon as it has revoked
		m.nextHeartbeatAt += r.Interval
	}
	if hb.isFull() || !samePartitions(before, m.assigned) {
		r.Assignment = partitions(m.assigned)
	}
	return r
}

// canFallBack reports whether the member may be sent back to the classic protocol.
func (hb *Heartbeat) canFallBack() bool {
	return hb.Assignor != nil && *hb.Assignor == wire.ClassicRange
}

// delayFirstTarget applies the classic protocol's initial rebalance delay when the first member joins.
func (g *Group) delayFirstTarget() {
	if delay := g.cfg.classic.InitialRebalanceDelay; delay > 0 && len(g.sortedMembers) == 0 {
		g.bumpEpoch() // the member waits in this epoch, whose target is empty
		g.targetEpoch = g.epoch
		g.assignAt = g.now + delay
		g.markUnsaved(keyTargetEpoch, "")
	}
}

// identify returns the sender of a heartbeat, which must be a member. An error code comes with its message.
func (g *Group) identify(hb *Heartbeat) (*member, kerr.Code, string) {
	id := cmp.Or(hb.MemberID, hb.NewMemberID)
	m, static := g.members[id], g.byInstanceID[hb.InstanceID]
	isStatic := hb.InstanceID != ""
	switch {
	case m == nil && !isStatic, m != nil && m.classic():
		return nil, kerr.UnknownMemberID, fmt.Sprintf("Member %.100s is not a member of group %.100s.", id, g.name)
	case isStatic && static == nil:
		return nil, kerr.UnknownMemberID, fmt.Sprintf("Instance id %.100s is unknown.", hb.InstanceID)
	case isStatic && static.id != id:
		return nil, kerr.FencedInstanceID, fmt.Sprintf("Static member %.100s with instance id %.100s was fenced by member %.100s.", id, hb.InstanceID, static.id)
	case !m.acceptsEpoch(hb):
		return nil, kerr.FencedMemberEpoch, "The member must abandon all its partitions and rejoin."
	}
	return m, kerr.None, ""
}

// identifyJoiner is identify for a joining member, which is new, rejoins, or replaces the static member with its
// instance id.
func (g *Group) identifyJoiner(hb *Heartbeat) (*member, kerr.Code, string) {
	id := cmp.Or(hb.MemberID, hb.NewMemberID)
	m, static := g.members[id], g.byInstanceID[hb.InstanceID]
	switch {
	case static != nil && static.id != id && !g.replaceable(static):
		return nil, kerr.UnreleasedInstanceID, fmt.Sprintf("Instance id %.100s is owned by member %.100s.", hb.InstanceID, static.id)
	case static != nil && m != nil && m != static:
		return nil, kerr.InvalidRequest, fmt.Sprintf("Member id %.100s and instance id %.100s belong to two members.", id, hb.InstanceID)
	case static != nil:
		return g.replaceStatic(static, id), kerr.None, ""
	case m != nil: // the member rejoins, perhaps with a new instance id
		return m, kerr.None, ""
	case g.cfg.full(len(g.sortedMembers)):
		return nil, kerr.GroupMaxSizeReached, g.cfg.fullMessage()
	}
	return g.admit(id), kerr.None, ""
}

// replaceable reports whether another member may take a static member's instance id. That includes a member that died
// with the coordinator's previous process, and so could not release the id.
func (g *Group) replaceable(m *member) bool {
	return m.epoch == PauseEpoch || m.classic() || g.cfg.classic.DiedWithProcess("", m.clientHost)
}

// acceptsEpoch reports whether a heartbeat has the member's epoch. A member whose last response was lost may use its
// previous epoch, provided that it reports only partitions which are still assigned to it.
func (m *member) acceptsEpoch(hb *Heartbeat) bool {
	if hb.Epoch == m.epoch {
		return true
	}
	missedResponse := hb.Epoch == m.previousEpoch && hb.Epoch < m.epoch
	if !missedResponse || hb.Owned == nil {
		return false
	}
	for _, p := range hb.Owned {
		if _, assigned := find(m.assigned, p); !assigned {
			return false
		}
	}
	return true
}

// replaceStatic gives a static member a new member id. The member keeps its partitions.
func (g *Group) replaceStatic(old *member, id string) *member {
	if old.id == id {
		return old
	}
	m := *old
	m.id = id
	m.epoch = 0
	m.previousEpoch = 0
	g.remove(old)
	g.add(&m)
	g.markMemberUnsaved(id)
	return &m
}

// updateProfile stores a member's profile. It bumps the group epoch if the member is new or has changed its
// subscription or assignor.
func (g *Group) updateProfile(m *member, next profile) {
	if next.equal(&m.profile) {
		return
	}
	old := m.profile
	if old.instance != next.instance {
		delete(g.byInstanceID, old.instance)
		g.byInstanceID[next.instance] = m
	}
	m.profile = next
	g.countSubscription(&m.profile, 1)
	g.countSubscription(&old, -1)
	g.markUnsaved(keyMember, m.id)
	joined := old.rebalanceTimeout == noProfileYet
	if old.sameSubscription(&next) && old.assignor == next.assignor && !joined {
		return
	}
	g.trimTarget(m)
	g.bumpEpoch()
}

// leave removes a member, unless it is a static one that will be back.
func (g *Group) leave(hb *Heartbeat) HeartbeatReply {
	m := g.members[hb.MemberID]
	if hb.InstanceID != "" {
		m = g.byInstanceID[hb.InstanceID]
	}
	switch {
	case m == nil, m.id == hb.MemberID && m.classic():
		return refused(kerr.UnknownMemberID, fmt.Sprintf("Member %.100s is not a member of group %.100s.", hb.MemberID, g.name))
	case m.id != hb.MemberID:
		return refused(kerr.FencedInstanceID, fmt.Sprintf("Instance id %.100s is owned by member %.100s.", hb.InstanceID, m.id))
	case hb.Epoch == PauseEpoch:
		g.pauseStatic(m)
	default:
		g.remove(m)
		g.bumpEpoch()
	}
	return HeartbeatReply{MemberID: m.id, Epoch: hb.Epoch}
}

// pauseStatic keeps a static member's assignment for its successor, and frees the partitions that it was revoking.
func (g *Group) pauseStatic(m *member) {
	g.releasePartitions(m)
	m.epoch = PauseEpoch
	m.toRevoke = nil
	for i := range m.assigned {
		m.assigned[i].assignedEpoch = 0 // the successor starts in epoch 0
	}
	g.claimPartitions(m)
	g.markUnsaved(keyCurrent, m.id)
}
