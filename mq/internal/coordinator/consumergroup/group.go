package consumergroup

import (
	"cmp"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// never is a time that does not come.
const never = math.MaxInt64

// Group is one group. See the package's comment.
type Group struct {
	cfg    *Config
	name   string
	now    int64
	topics Topics
	// epoch grows whenever members, subscriptions or topics change; target is the epoch that the members' targets are
	// for.
	epoch, target int32
	// hash stands for the topics that members subscribe to, as of epoch.
	hash int64
	// members by id; ordered are the same, by id, static those with an instance id, by that.
	members map[string]*member
	ordered []*member
	static  map[string]*member
	// invited are the ids that classic newcomers were told to come back with, and until when.
	invited map[string]int64
	// owners are the members that have a partition, or are giving it back.
	owners map[Partition]*member
	// names counts the members that subscribe to a topic by its name; patterns are the regular expressions in use.
	names    map[string]int
	patterns map[string]*pattern
	// classic counts the members of the classic protocol, dissenting those of them that prefer another assignor than
	// range.
	classic, dissenting int
	// unchosen says that a member with wire.ClassicRange has joined since the group was last joined empty.
	unchosen bool
	// told is how many bytes members have told of what they subscribe to.
	told int64
	// assignAt is the earliest time of the next target, next when Tick has something to do.
	assignAt, next int64
	// emptySince is the date at which the last member went. During loading it is 0 unless the group's record has it.
	emptySince int64
	// unsaved are the records that say something else than the group, or are on their way to say it.
	unsaved map[recordKey]bool
}

func newGroup(cfg *Config, name string, topics Topics, now int64) *Group {
	return &Group{
		cfg: cfg, name: name, now: now, topics: topics, next: never, emptySince: cfg.date(now),
		members: map[string]*member{}, static: map[string]*member{}, owners: map[Partition]*member{},
		names: map[string]int{}, patterns: map[string]*pattern{}, unsaved: map[recordKey]bool{}, invited: map[string]int64{},
	}
}

// changed says that a record is to be written.
func (g *Group) changed(kind int16, name string) { g.unsaved[recordKey{kind, name}] = true }

// memberChanged says that all records of a member are to be written.
func (g *Group) memberChanged(id string) {
	g.changed(keyMember, id)
	g.changed(keyTarget, id)
	g.changed(keyCurrent, id)
}

// due has Tick look at the group at a time.
func (g *Group) due(at int64) { g.next = min(g.next, at) }

// search finds the place of a member in the order.
func (g *Group) search(id string) (int, bool) {
	return slices.BinarySearchFunc(g.ordered, id, func(m *member, id string) int { return cmp.Compare(m.id, id) })
}

// add adds a member.
func (g *Group) add(m *member) {
	g.members[m.id] = m
	i, _ := g.search(m.id)
	g.ordered = slices.Insert(g.ordered, i, m)
	if m.instance != "" {
		g.static[m.instance] = m
	}
	g.subscribe(&m.profile, 1)
	for _, list := range [][]held{m.assigned, m.giving} {
		for _, h := range list {
			g.owners[h.Partition] = m
		}
	}
}

// admit adds a newcomer, which update gives its profile.
func (g *Group) admit(id string) *member {
	m := &member{id: id}
	m.rebalanceTimeout = -1 // so that its profile is another one in any case
	g.add(m)
	return m
}

// remove removes members: what they had is free.
func (g *Group) remove(gone ...*member) {
	for _, m := range gone {
		delete(g.members, m.id)
		if g.static[m.instance] == m {
			delete(g.static, m.instance)
		}
		g.subscribe(&m.profile, -1)
		g.release(m)
		g.memberChanged(m.id)
	}
	g.ordered = slices.DeleteFunc(g.ordered, func(m *member) bool { return g.members[m.id] != m })
	if len(g.ordered) == 0 {
		g.emptySince = g.cfg.date(g.now)
		g.changed(keyGroup, "")
	}
}

// release makes free what a member has.
func (g *Group) release(m *member) {
	for _, list := range [][]held{m.assigned, m.giving} {
		for _, h := range list {
			if g.owners[h.Partition] == m {
				delete(g.owners, h.Partition)
			}
		}
	}
}

// bump begins an epoch: the targets are to be computed anew.
func (g *Group) bump() {
	g.epoch++
	g.hash = g.hashTopics()
	g.changed(keyGroup, "")
	g.due(g.assignAt)
}

// Tick moves time to now, in milliseconds: it removes members whose time is over, and computes targets that were put
// off.
func (g *Group) Tick(now int64) {
	g.now = max(g.now, now)
	if g.now < g.next {
		return
	}
	g.next = never
	var late []*member
	for _, m := range g.ordered {
		if at := m.due(); at <= g.now {
			late = append(late, m)
		} else {
			g.due(at)
		}
	}
	if len(late) > 0 {
		g.remove(late...)
		g.bump()
	}
	g.assign()
}

// settings returns what is set for the group.
func (g *Group) settings() Settings {
	if g.cfg.Settings == nil {
		return Settings{}
	}
	return g.cfg.Settings(g.name)
}

// sessionTimeout is how long a member may be silent, in milliseconds.
func (g *Group) sessionTimeout(m *member) int64 {
	if m.classic() { // it cannot be told of another
		return m.session
	}
	return cmp.Or(g.settings().SessionTimeout, g.cfg.bounded(m.session), g.cfg.SessionTimeout)
}

// touch restarts a member's session.
func (g *Group) touch(m *member) {
	m.deadline = g.now + g.sessionTimeout(m)
	g.due(m.due())
}

// awaited returns a member that has part of m's target, or nil.
func (g *Group) awaited(m *member) *member {
	for _, p := range m.target {
		if owner := g.owners[p]; owner != nil && owner != m {
			return owner
		}
	}
	return nil
}

// handoverTime is how long a member takes to give a partition back if it is quick, in milliseconds.
const handoverTime = 10

// interval is when a member is to send its next heartbeat, in milliseconds. The members of a group send 200 a second
// together, but each of them one a second at most and one every Config.HeartbeatInterval at least: small groups hear of
// changes sooner. A group that sets an interval gets exactly that. A member that waits for something comes ten times as
// often, and right after the member that it waits for.
func (g *Group) interval(m *member) int64 {
	longest := g.cfg.HeartbeatInterval
	n := cmp.Or(g.settings().HeartbeatInterval, min(longest, max(longest/5, 5*int64(len(g.ordered)), g.cfg.HeartbeatIntervalMin)))
	if m.session > 0 {
		n = min(n, g.sessionTimeout(m)/3)
	}
	if m.state == awaiting || (m.epoch < g.epoch && m.state != revoking) {
		n /= 10
		if owner := g.awaited(m); owner != nil {
			n = min(n, max(owner.expected-g.now, g.now-owner.expected)+handoverTime) // ever more rarely while it is late
		}
	}
	return max(n, 1)
}

// state is the group's state, by Kafka's names.
func (g *Group) state() string {
	switch {
	case len(g.ordered) == 0:
		return "Empty"
	case g.epoch > g.target:
		return "Assigning"
	case slices.ContainsFunc(g.ordered, func(m *member) bool { return m.state != settled || m.epoch != g.target }):
		return "Reconciling"
	}
	return "Stable"
}

// describe describes the group.
func (g *Group) describe() Description {
	d := Description{Group: g.name, State: g.state(), Epoch: g.epoch, AssignmentEpoch: g.target, Assignor: g.assignor()}
	for _, m := range g.ordered {
		has := partitions(slices.Concat(m.assigned, m.giving))
		slices.SortFunc(has, Partition.compare)
		d.Members = append(d.Members, MemberDescription{
			MemberID: m.id, InstanceID: m.instance, Rack: m.rack, ClientID: m.clientID, ClientHost: m.clientHost, Epoch: m.epoch,
			Topics: m.topics, Regex: m.regex, Assigned: has, Target: m.target, Classic: m.classic(),
		})
	}
	return d
}

// checkEpoch says why a member's request is not one of this epoch of it.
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
