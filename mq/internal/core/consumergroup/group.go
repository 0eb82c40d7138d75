package consumergroup

import (
	"cmp"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// never is a deadline that is never reached.
const never = math.MaxInt64

// Group is one group of the consumer protocol (KIP-848). Each change of members, subscriptions or topics raises the
// group's epoch. The coordinator computes a target assignment for that epoch, and each member moves to its target
// through its own heartbeats. A Group changes only its memory, and notes in unsaved which records must be written.
type Group struct {
	cfg    *Config
	name   string
	now    int64
	topics Topics
	// epoch grows whenever members, subscriptions or topics change; targetEpoch is the epoch that the members' targets
	// are for.
	epoch, targetEpoch int32
	// topicsHash is the result of hashTopics when the epoch began.
	topicsHash int64
	// members indexes the members by id, and sortedMembers sorts them by id. byInstanceID indexes static members by
	// instance id.
	members       map[string]*member
	sortedMembers []*member
	byInstanceID  map[string]*member
	// pendingIDs maps the member ids handed out with MEMBER_ID_REQUIRED to their expiry times.
	pendingIDs map[string]int64
	// owners maps each partition to the member that is assigned it or is still revoking it.
	owners map[Partition]*member
	// subscribersByTopic counts the members that subscribe to a topic by its name; patterns are the regular expressions
	// in use.
	subscribersByTopic map[string]int
	patterns           map[string]*pattern
	// classicMembers counts the members of the classic protocol. forcingFallback counts those of them that would not
	// vote for the range assignor; see profile.forcesFallback.
	classicMembers, forcingFallback int
	// autoUpgraded is set when our own client joins by this protocol although its user has chosen none. The group is
	// then shown to classic tools too (DescribeAsClassic), until another kind of member joins the empty group.
	autoUpgraded bool
	// metadataBytes is the total size of the members' subscriptions, in bytes.
	metadataBytes int64
	// assignAt is the earliest time at which computeTargets may run again. nextTickAt is the time at which Tick next
	// has work.
	assignAt, nextTickAt int64
	// emptySince is the date at which the last member went. During loading it is 0 unless the group's record has it.
	emptySince int64
	// unsaved holds the keys of the records that are out of date and must be written.
	unsaved map[recordKey]bool
}

func newGroup(cfg *Config, name string, topics Topics, now int64) *Group {
	return &Group{
		cfg: cfg, name: name, now: now, topics: topics, nextTickAt: never, emptySince: cfg.date(now),
		members: map[string]*member{}, byInstanceID: map[string]*member{}, owners: map[Partition]*member{},
		subscribersByTopic: map[string]int{}, patterns: map[string]*pattern{}, unsaved: map[recordKey]bool{}, pendingIDs: map[string]int64{},
	}
}

// markUnsaved marks a record for writing.
func (g *Group) markUnsaved(kind int16, name string) { g.unsaved[recordKey{kind, name}] = true }

// markMemberUnsaved marks a member's three records for writing: its profile (the metadata that it has sent about
// itself), its target assignment and its current assignment.
func (g *Group) markMemberUnsaved(id string) {
	g.markUnsaved(keyMember, id)
	g.markUnsaved(keyTarget, id)
	g.markUnsaved(keyCurrent, id)
}

// scheduleTick makes Tick examine the group no later than at.
func (g *Group) scheduleTick(at int64) { g.nextTickAt = min(g.nextTickAt, at) }

// search returns the position of a member id in sortedMembers.
func (g *Group) search(id string) (int, bool) {
	return slices.BinarySearchFunc(g.sortedMembers, id, func(m *member, id string) int { return cmp.Compare(m.id, id) })
}

func (g *Group) add(m *member) {
	g.members[m.id] = m
	i, _ := g.search(m.id)
	g.sortedMembers = slices.Insert(g.sortedMembers, i, m)
	if m.instance != "" {
		g.byInstanceID[m.instance] = m
	}
	g.countSubscription(&m.profile, 1)
	g.claimPartitions(m)
}

// claimPartitions records a member as the owner of its partitions, including those that it is revoking.
func (g *Group) claimPartitions(m *member) {
	for _, list := range [][]ownedPartition{m.assigned, m.toRevoke} {
		for _, h := range list {
			g.owners[h.Partition] = m
		}
	}
}

// noProfileYet is the rebalance timeout of a member between admit and its first updateProfile.
const noProfileYet = -1

// admit adds a new member without a profile. The caller must then call updateProfile.
func (g *Group) admit(id string) *member {
	m := &member{id: id}
	m.rebalanceTimeout = noProfileYet
	g.add(m)
	return m
}

// remove removes members and frees their partitions.
func (g *Group) remove(gone ...*member) {
	for _, m := range gone {
		delete(g.members, m.id)
		if g.byInstanceID[m.instance] == m {
			delete(g.byInstanceID, m.instance)
		}
		g.countSubscription(&m.profile, -1)
		g.releasePartitions(m)
		g.markMemberUnsaved(m.id)
	}
	g.sortedMembers = slices.DeleteFunc(g.sortedMembers, func(m *member) bool { return g.members[m.id] != m })
	if len(g.sortedMembers) == 0 {
		g.emptySince = g.cfg.date(g.now)
		g.markUnsaved(keyGroup, "")
	}
}

// releasePartitions frees the partitions that a member owns.
func (g *Group) releasePartitions(m *member) {
	for _, list := range [][]ownedPartition{m.assigned, m.toRevoke} {
		for _, h := range list {
			if g.owners[h.Partition] == m {
				delete(g.owners, h.Partition)
			}
		}
	}
}

// bumpEpoch begins a new group epoch, and schedules a new target assignment.
func (g *Group) bumpEpoch() {
	g.epoch++
	g.topicsHash = g.hashTopics()
	g.markUnsaved(keyGroup, "")
	g.scheduleTick(g.assignAt)
}

// Tick advances time to now, in milliseconds. It removes members that missed a deadline, and computes a postponed
// target assignment.
func (g *Group) Tick(now int64) {
	g.now = max(g.now, now)
	if g.now < g.nextTickAt {
		return
	}
	g.nextTickAt = never
	var late []*member
	for _, m := range g.sortedMembers {
		g.reportIfOverdue(m)
		if at := m.nextDeadline(); at <= g.now {
			late = append(late, m)
		} else {
			g.scheduleTick(at)
		}
	}
	if len(late) > 0 {
		g.remove(late...)
		g.bumpEpoch()
	}
	g.computeTargets()
}

// settings returns the group's dynamic configuration.
func (g *Group) settings() Settings {
	if g.cfg.Settings == nil {
		return Settings{}
	}
	return g.cfg.Settings(g.name)
}

// sessionTimeout is how long a member may be silent, in milliseconds.
func (g *Group) sessionTimeout(m *member) int64 {
	if m.classic() { // the classic protocol cannot tell a member to use another timeout
		return m.sessionTimeout
	}
	return cmp.Or(g.settings().SessionTimeout, g.cfg.clampSessionTimeout(m.sessionTimeout), g.cfg.SessionTimeout)
}

func (g *Group) restartSession(m *member) {
	m.sessionDeadline = g.now + g.sessionTimeout(m)
	m.overdueAt = 0 // cancels the report of a late heartbeat
	g.scheduleTick(m.nextDeadline())
}

// blockingOwner returns another member that still owns a partition of m's target, or nil.
func (g *Group) blockingOwner(m *member) *member {
	for _, p := range m.target {
		if owner := g.owners[p]; owner != nil && owner != m {
			return owner
		}
	}
	return nil
}

// handoverTime is how long a fast member takes to revoke a partition, in milliseconds.
const handoverTime = 10

// heartbeatInterval returns the time until a member's next heartbeat, in milliseconds.
// A member that awaits partitions or a new target sends ten times as often as usual, and just after the member that
// still owns one of those partitions.
func (g *Group) heartbeatInterval(m *member) int64 {
	usual := g.usualHeartbeatInterval(m)
	awaitsPartitions := m.state == awaiting
	awaitsTarget := m.epoch < g.epoch && m.state != revoking // a revoking member must first give partitions back
	if !awaitsPartitions && !awaitsTarget {
		return max(usual, 1)
	}

	interval := usual / 10
	if owner := g.blockingOwner(m); owner != nil {
		// Wait until the owner's heartbeat is due. If it is late, back off: wait as long again as it has been late.
		ownerDueIn := owner.nextHeartbeatAt - g.now
		ownerLateBy := g.now - owner.nextHeartbeatAt
		interval = min(interval, max(ownerDueIn, ownerLateBy)+handoverTime)
	}
	return max(interval, 1)
}

// usualHeartbeatInterval aims at 200 heartbeats a second for the whole group, so that small groups learn of changes
// sooner. An interval in the group's settings takes precedence.
func (g *Group) usualHeartbeatInterval(m *member) int64 {
	const millisPerMember = 1000 / 200
	longest := g.cfg.HeartbeatInterval
	shortest := max(longest/5, g.cfg.HeartbeatIntervalMin)
	bySize := min(longest, max(shortest, millisPerMember*int64(len(g.sortedMembers))))
	interval := cmp.Or(g.settings().HeartbeatInterval, bySize)
	if m.sessionTimeout > 0 { // the member has chosen its own, which may be short
		return min(interval, g.sessionTimeout(m)/3)
	}
	return interval
}

// state is the group's state, by Kafka's names.
func (g *Group) state() string {
	switch {
	case len(g.sortedMembers) == 0:
		return "Empty"
	case g.epoch > g.targetEpoch:
		return "Assigning"
	case slices.ContainsFunc(g.sortedMembers, func(m *member) bool { return m.state != stable || m.epoch != g.targetEpoch }):
		return "Reconciling"
	}
	return "Stable"
}

func (g *Group) describe() Description {
	d := Description{Group: g.name, State: g.state(), Epoch: g.epoch, AssignmentEpoch: g.targetEpoch, Assignor: g.assignor()}
	for _, m := range g.sortedMembers {
		has := partitions(slices.Concat(m.assigned, m.toRevoke))
		slices.SortFunc(has, Partition.compare)
		d.Members = append(d.Members, MemberDescription{
			MemberID: m.id, InstanceID: m.instance, Rack: m.rack, ClientID: m.clientID, ClientHost: m.clientHost, Epoch: m.epoch,
			Topics: m.topics, Regex: m.regex, Assigned: has, Target: m.target, Classic: m.classic(),
		})
	}
	return d
}

// checkEpoch returns the member, and an error code if it is unknown or its epoch is not the given one.
func (g *Group) checkEpoch(id string, epoch int32) (*member, kerr.Code) {
	m := g.members[id]
	switch {
	case m == nil:
		return nil, kerr.UnknownMemberID
	case m.epoch != epoch:
		return m, kerr.StaleMemberEpoch
	}
	return m, kerr.None
}
