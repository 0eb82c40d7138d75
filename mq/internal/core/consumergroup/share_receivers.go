package consumergroup

import "slices"

// The receivers of our own queues are members of share groups, with two additions to KIP-932 that this file supports:
//   - A receiver's heartbeat names the settings that it asks of its queue. Package grouphost combines the settings of
//     all members, which it gets from ShareMembership.
//   - While nothing changes, a receiver sends renewals, which are cheaper than heartbeats. A renewal carries a stamp: a
//     hash of everything that the last heartbeat's response depended on.

// Membership says which receiver configurations the members of a share group have.
type Membership struct {
	ReceiverConfigs []uint64 // identifies the settings of each member that has sent some; sorted
	Plain           bool     // some member has sent no configuration
	Unknown         bool     // some member was loaded from the log, and has sent no heartbeat since
	Used            bool     // the group predates this coordinator, or has had a member without a configuration
	Since           int64    // when this coordinator first heard of the member that asks
}

// ShareMembership returns the membership of a group, for a heartbeat of one of its members.
func (g *Groups) ShareMembership(now int64, name, member string) Membership {
	membership := Membership{Since: now}
	s := g.shares.byName[name]
	if s == nil {
		return membership
	}
	for _, m := range s.members {
		switch {
		case !m.heardFrom():
			membership.Unknown = true
		case m.receiverConfig == 0:
			membership.Plain = true
		default:
			membership.ReceiverConfigs = append(membership.ReceiverConfigs, m.receiverConfig)
		}
	}
	if asking := s.members[member]; asking != nil && asking.heardFrom() {
		membership.Since = asking.firstSeenAt
	}
	slices.Sort(membership.ReceiverConfigs)
	membership.Used = s.hasGroupRecord || s.hadPlainMember // only loading the log sets hasGroupRecord
	return membership
}

// SteadyShare returns a share group's epoch, and whether a member is steady: its record is replicated, and it is
// assigned all partitions of its topics.
func (g *Groups) SteadyShare(name, member string, topics Topics) (epoch int32, steady bool) {
	s := g.shares.byName[name]
	if s == nil || s.members[member] == nil {
		return 0, false
	}
	m := s.members[member]

	// The assignment lists each topic's partitions in order, so it is enough to check the last one of each topic.
	rest := m.assigned
	for _, name := range m.topics {
		id, partitions, _ := topics.Topic(name)
		last := Partition{id, int32(partitions - 1)}
		if partitions == 0 || partitions > len(rest) || rest[partitions-1] != last {
			return 0, false
		}
		rest = rest[partitions:]
	}
	return s.epoch, m.epoch > 0 && m.saved && len(rest) == 0
}

// RenewShare extends a member's session without a full heartbeat, and reports whether it did. The member must be steady
// (see SteadyShare), and stamp must equal stampOf(group epoch). The result of stampOf must change only with the epoch
// and the topics.
func (g *Groups) RenewShare(now int64, name, member string, topics Topics, stamp uint64, stampOf func(epoch int32) uint64) bool {
	s := g.shares.byName[name]
	if s == nil || s.members[member] == nil {
		return false
	}
	m := s.members[member]
	requested := renewal{topics, s.epoch, stamp}
	if m.renewed != requested { // otherwise the last renewal has passed the same checks
		if _, steady := g.SteadyShare(name, member, topics); !steady || stampOf(s.epoch) != stamp {
			m.renewed = renewal{}
			return false
		}
	}
	m.deadline = now + m.timeout
	m.renewed = requested
	return true
}

// renewal holds the inputs of a successful RenewShare. While they are unchanged, its checks are skipped.
type renewal struct {
	topics Topics
	epoch  int32
	stamp  uint64
}
