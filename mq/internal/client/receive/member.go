package receive

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// member is the receiver's part for the topic of one priority.
type member struct {
	r        *Receiver
	index    int // in Receiver.members
	priority int
	started  int64
	topic    Topic
	sessions []*Session // by ascending broker
	orphans  map[Key]*orphan

	ready           []*Lease // the fetched messages, oldest first, and some that have ended since
	awaitingHandler int      // the leases in the state fetched
	balance         share.Balance

	retries     *member // reads the retry topic of this member's priority; may be nil
	retriesNext bool    // it is the turn of that member
}

// Topic is what the caller knows of the topic of one priority.
type Topic struct {
	// Partitions are those that the group has assigned to the member, in ascending order.
	Partitions []Placement
	// Refused says that the member may not read the topic, which then counts as empty.
	Refused bool
	// Deleted says that the topic is known not to exist. ID is that of the topic with its name, or zero if not known.
	Deleted bool
	ID      [16]byte
}

// Placement is a partition with its leader, which is NoLeader if that is not known.
type Placement struct {
	share.Part
	Leader, LeaderEpoch int32
}

// NoLeader is a Placement.Leader.
const NoLeader = -1

// AddMember adds the member for the next higher priority.
func (r *Receiver) AddMember(now int64) {
	r.levels = append(r.levels, r.addMember(now, len(r.levels)))
}

// AddRetryMember adds the member for the retry topic of the highest priority.
func (r *Receiver) AddRetryMember(now int64) {
	priority := len(r.levels) - 1
	r.levels[priority].retries = r.addMember(now, priority)
}

func (r *Receiver) addMember(now int64, priority int) *member {
	r.advance(now)
	m := &member{r: r, index: len(r.members), priority: priority, started: r.now, orphans: map[Key]*orphan{}}
	r.members = append(r.members, m)
	return m
}

// Priorities returns how many priorities have a member.
func (r *Receiver) Priorities() int { return len(r.levels) }

// countSessions adds to Receiver.sessionCount. A retry topic is empty most of the time, so its sessions take no share
// of the prefetching from the others.
func (m *member) countSessions(n int) {
	if !m.readsRetries() {
		m.r.sessionCount += n
	}
}

func (m *member) readsRetries() bool { return m.r.levels[m.priority] != m }

func (m *member) hasReadyRetry() bool { return m.retries != nil && len(m.retries.ready) > 0 }

// takeTurn returns the member or its retry member. They alternate while both have messages.
func (m *member) takeTurn() *member {
	if m.hasReadyRetry() && (m.retriesNext || len(m.ready) == 0) {
		m.retriesNext = false
		return m.retries
	}
	m.retriesNext = true
	return m
}

// Route gives each partition of a member to the session with its leader. Members are numbered as they were added.
func (r *Receiver) Route(now int64, member int, topic Topic) {
	r.advance(now)
	if r.stage == closing {
		return
	}
	m := r.members[member]
	m.topic = topic
	for _, s := range m.sessions {
		s.assigned = nil
	}
	for _, p := range topic.Partitions {
		if p.Leader != NoLeader {
			s := m.sessionWith(p.Leader)
			s.assigned = append(s.assigned, p.Part)
		}
	}
	if len(r.members) > 1 { // handlers may wait for a session that has lost its partitions
		r.wakeHandlers()
	}
	m.wakeSessions()
}

// sessionWith returns the member's session with a broker, which it adds if there is none.
func (m *member) sessionWith(broker int32) *Session {
	i, found := slices.BinarySearchFunc(m.sessions, broker, func(s *Session, broker int32) int { return cmp.Compare(s.Broker, broker) })
	if found {
		return m.sessions[i]
	}

	s := &Session{Member: m.index, Priority: m.priority, Broker: broker, r: m.r, member: m, leases: map[Key]*Lease{}}
	s.expectBacklog() // until the first response, the broker may have messages
	m.sessions = slices.Insert(m.sessions, i, s)
	m.countSessions(1)
	m.r.emit(Event{Kind: EventOpen, Session: s})
	return s
}

// leaderEpoch returns the latest known epoch of a partition, or -1.
func (t *Topic) leaderEpoch(part share.Part) int32 {
	i, found := slices.BinarySearchFunc(t.Partitions, part, Placement.Compare)
	if !found {
		return -1
	}
	return t.Partitions[i].LeaderEpoch
}

// gone reports whether a partition's topic has been deleted, or replaced by another of its name.
func (t *Topic) gone(part share.Part) bool {
	replaced := t.ID != [16]byte{} && t.ID != part.Topic
	return replaced || t.Deleted
}

// fullyRouted reports whether the member has partitions, and a session for each.
func (t *Topic) fullyRouted() bool {
	return len(t.Partitions) > 0 && !slices.ContainsFunc(t.Partitions, func(p Placement) bool { return p.Leader == NoLeader })
}
