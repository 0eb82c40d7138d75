package consumergroup

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file keeps the membership of share groups: members join, stay and leave by ShareHeartbeat.
//
// The methods do no I/O. Each request has a token, under which its reply goes out: at once (Respond), or when the
// records that the request writes to __consumer_offsets are replicated (write).

// shareGroup holds the members of a share group (KIP-932). Each is assigned every partition of its topics: locks keep
// members apart (package sharepartition), so there is no rebalance, and no record waits while a member is idle. The
// group keeps its name until it is deleted.
type shareGroup struct {
	epoch   int32
	members map[string]*shareMember
	// writeCount counts the group's writes, so that a deletion can tell whether one followed it.
	writeCount int

	// Either flag shows that the group has been used (share_receivers.go).
	hasGroupRecord bool // the log had the group's own record when it was loaded
	hadPlainMember bool // a member without a receiverConfig has joined under this coordinator
}

type shareMember struct {
	rack, clientID, clientHost string
	topics                     []string // ascending
	epoch                      int32    // 0 until this coordinator has handled a heartbeat
	assigned                   []Partition
	deadline                   int64   // the end of the session; 0 from loading until the first tick
	timeout                    int64   // the session timeout at the last heartbeat
	saved                      bool    // the member's state is replicated, so a heartbeat needs no write
	renewed                    renewal // what RenewShare last checked, so that it can skip the same checks
	receiverConfig             uint64  // identifies the queue settings that our own client asks for; 0: none
	firstSeenAt                int64   // when this coordinator first heard of the member
}

// heardFrom reports whether this coordinator has handled a heartbeat of the member. If not, the member is just
// joining, or was loaded from the log, which has no member epochs.
func (m *shareMember) heardFrom() bool { return m.epoch != 0 }

// ShareLimits holds the limits of one share group. Times are in milliseconds.
type ShareLimits struct {
	MembersMax                        int
	SessionTimeout, HeartbeatInterval int64
}

// missingTopicInterval is the heartbeat interval of a member that waits for a topic to be created, in milliseconds.
const missingTopicInterval = 250

// ValidateCommit implements classicgroup.Keeper: a share group has no committed offsets.
func (*shareGroup) ValidateCommit(*classicgroup.Commit, bool) kerr.Code { return kerr.GroupIDNotFound }

// Subscribed implements classicgroup.Keeper.
func (*shareGroup) Subscribed() (map[string]bool, int64) { return nil, 0 }

func (s *shareGroup) state() string {
	if len(s.members) == 0 {
		return "Empty"
	}
	return "Stable"
}

// shareGroup returns the named share group. It creates one if create is set and the name is free.
func (g *Groups) shareGroup(name string, create bool) *shareGroup {
	if create && g.consumer(name) == nil && !g.Has(name) { // no group of KIP-848 and no classic group has the name
		return g.shares.add(name)
	}
	return g.shares.byName[name]
}

// refusesNewShare reports whether this share group is missing and the limit on groups is reached.
func (g *Groups) refusesNewShare(name string) bool {
	return g.cfg.classic.Full(len(g.shares.byName)) && g.shares.byName[name] == nil
}

// ShareHeartbeat handles a ShareGroupHeartbeat, after SetTopics. The reply is a HeartbeatReply.
func (g *Groups) ShareHeartbeat(now int64, name string, hb Heartbeat) {
	limits := g.cfg.Share(name)
	g.evictLoadedMembers(now, name, &hb, limits.MembersMax)
	s, refusal := g.admitShare(name, &hb, limits.MembersMax)
	if s == nil {
		g.shares.Respond(hb.Token, refusal)
		return
	}

	m := s.members[hb.MemberID]
	if hb.Epoch == LeaveEpoch {
		delete(s.members, hb.MemberID)
		s.epoch++
		g.saveShareMember(now, name, m, hb.Token, HeartbeatReply{MemberID: hb.MemberID, Epoch: LeaveEpoch})
		return
	}

	if !m.heardFrom() {
		m.firstSeenAt = now
	}
	m.update(&hb)
	m.receiverConfig = hb.ReceiverConfig
	s.hadPlainMember = s.hadPlainMember || hb.ReceiverConfig == 0
	m.deadline = now + limits.SessionTimeout
	m.timeout = limits.SessionTimeout
	g.shares.noteDeadline(m.deadline)
	allTopicsExist := s.assign(m, g.topics)

	r := HeartbeatReply{MemberID: hb.MemberID, Epoch: m.epoch, Interval: limits.HeartbeatInterval}
	if !allTopicsExist {
		r.Interval = min(r.Interval, missingTopicInterval)
	}
	if hb.Epoch != m.epoch || hb.Topics != nil { // the member's assignment is out of date, or it has sent a subscription
		r.Assignment = m.assigned
	}
	if m.saved {
		g.shares.Respond(hb.Token, r)
		return
	}
	g.saveShareMember(now, name, m, hb.Token, r)
}

// saveShareMember writes the group's epoch and a member's record or tombstone, and sends r once they are replicated.
func (g *Groups) saveShareMember(now int64, name string, m *shareMember, token fsm.Token, r HeartbeatReply) {
	reply := func(code kerr.Code) any {
		m.saved = code == kerr.None
		if !m.saved {
			return refused(code, "")
		}
		return r
	}
	s := g.shares.byName[name]
	g.shares.write(now, name, &fsm.PendingWrite{Token: token, Reply: reply}, s.record(name), s.memberRecord(name, r.MemberID))
}

// evictLoadedMembers lets a new member of a full group replace a member that was loaded from the log and has sent no
// heartbeat since. Each new coordinator restarts all sessions, so the members of a process that keeps crashing with its
// broker would otherwise never expire. A replaced member that is alive joins again.
func (g *Groups) evictLoadedMembers(now int64, name string, hb *Heartbeat, membersMax int) {
	s := g.shares.byName[name]
	full := s != nil && len(s.members) >= membersMax
	if !full || hb.Epoch != JoinEpoch || s.members[hb.MemberID] != nil {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(s.members)) {
		if !s.members[id].heardFrom() && len(s.members) >= membersMax {
			delete(s.members, id)
			g.shares.write(now, name, &fsm.PendingWrite{}, s.memberRecord(name, id))
		}
	}
}

// admitShare returns the group with the heartbeat's member in it, or nil and the reply.
func (g *Groups) admitShare(name string, hb *Heartbeat, membersMax int) (*shareGroup, HeartbeatReply) {
	switch {
	case hb.Epoch < LeaveEpoch:
		return nil, refused(kerr.InvalidRequest, fmt.Sprintf("the member epoch is %d, want -1 or more", hb.Epoch))
	case hb.Epoch == JoinEpoch && len(hb.Topics) == 0:
		return nil, refused(kerr.InvalidRequest, "a member that joins must name its topics")
	case hb.Bytes()+int64(len(hb.Topics)) > profileBytesMax:
		return nil, refused(kerr.InvalidRequest, fmt.Sprintf("the subscription has more than %d bytes", profileBytesMax))
	case hb.Epoch == JoinEpoch && g.refusesNewShare(name):
		return nil, g.tooManyGroups()
	}

	s := g.shareGroup(name, hb.Epoch == JoinEpoch)
	if s == nil {
		return nil, refused(kerr.GroupIDNotFound, fmt.Sprintf("%.100q is not the name of a share group", name))
	}
	switch m := s.members[hb.MemberID]; {
	case m != nil && m.epoch > 0 && hb.Epoch > m.epoch: // the epoch of a member that was only loaded is unknown
		return nil, refused(kerr.FencedMemberEpoch, fmt.Sprintf("the member epoch is %d, want %d", hb.Epoch, m.epoch))
	case m != nil:
		return s, HeartbeatReply{}
	case hb.Epoch != JoinEpoch:
		return nil, refused(kerr.UnknownMemberID, "")
	case len(s.members) >= membersMax:
		return nil, refused(kerr.GroupMaxSizeReached, fmt.Sprintf("group.share.max.size is %d", membersMax))
	}
	s.members[hb.MemberID] = &shareMember{clientID: hb.ClientID, clientHost: hb.ClientHost}
	return s, HeartbeatReply{}
}

func (m *shareMember) update(hb *Heartbeat) {
	if hb.Rack != nil && *hb.Rack != m.rack {
		m.rack = *hb.Rack
		m.saved = false
	}
	if topics := slices.Compact(slices.Sorted(slices.Values(hb.Topics))); hb.Topics != nil && !slices.Equal(topics, m.topics) {
		m.topics = topics
		m.saved = false
	}
}

// assign sets a member's partitions, with a new epoch if they changed, and reports whether all its topics exist.
func (s *shareGroup) assign(m *shareMember, topics Topics) (complete bool) {
	assigned := make([]Partition, 0, len(m.assigned))
	complete = true
	for _, name := range m.topics {
		id, n, ok := topics.Topic(name)
		complete = complete && ok
		for index := range int32(n) {
			assigned = append(assigned, Partition{id, index})
		}
	}
	if !m.heardFrom() || !slices.Equal(assigned, m.assigned) {
		s.epoch++
		m.epoch = s.epoch
		m.assigned = assigned
		m.saved = false
	}
	return complete
}

// DescribeShare describes a share group; false if there is none with this name.
func (g *Groups) DescribeShare(name string) (Description, bool) {
	s := g.shares.byName[name]
	if s == nil {
		return Description{}, false
	}
	d := Description{Group: name, State: s.state(), Epoch: s.epoch, AssignmentEpoch: s.epoch, Assignor: "simple"}
	for _, id := range slices.Sorted(maps.Keys(s.members)) {
		m := s.members[id]
		d.Members = append(d.Members, MemberDescription{
			MemberID: id, Rack: m.rack, ClientID: m.clientID, ClientHost: m.clientHost, Epoch: m.epoch, Topics: m.topics, Assigned: m.assigned,
		})
	}
	return d, true
}

// checkEmpty returns None if the group exists and has no members. s may be nil.
func (s *shareGroup) checkEmpty() kerr.Code {
	switch {
	case s == nil:
		return kerr.GroupIDNotFound
	case len(s.members) > 0:
		return kerr.NonEmptyGroup
	}
	return kerr.None
}

// VacantShare replies None if the name is an empty share group, which it creates if create is set.
func (g *Groups) VacantShare(now int64, token fsm.Token, name string, create bool) {
	if create && g.refusesNewShare(name) {
		g.shares.Respond(token, kerr.PolicyViolation)
		return
	}
	s := g.shareGroup(name, create)
	if code := s.checkEmpty(); code != kerr.None {
		g.shares.Respond(token, code)
		return
	}
	g.shares.write(now, name, &fsm.PendingWrite{Token: token, Reply: codeReply}, s.record(name))
}

// DeleteShare deletes an empty share group. The reply is a code.
func (g *Groups) DeleteShare(now int64, token fsm.Token, name string) {
	s := g.shares.byName[name]
	if code := s.checkEmpty(); code != kerr.None {
		g.shares.Respond(token, code)
		return
	}
	countWithTombstone := s.writeCount + 1 // the write below raises the count
	forget := func(_ int64, code kerr.Code) {
		recreated := s.writeCount != countWithTombstone // for example, a member has joined meanwhile
		if code == kerr.None && !recreated {
			delete(g.shares.byName, name)
		}
	}
	tombstone := fsm.Record{Key: s.record(name).Key}
	g.shares.write(now, name, &fsm.PendingWrite{Token: token, Reply: codeReply, Then: forget}, tombstone)
}

func codeReply(code kerr.Code) any { return code }
