package consumergroup

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
)

// memberState is how far a member is on its way to its target, by the numbers in Kafka's records.
type memberState int8

const (
	// settled members have what the target of their epoch gives them.
	settled memberState = 0
	// revoking members have to give partitions back before they enter the next epoch.
	revoking memberState = 1
	// awaiting members are to have partitions that others have not given back.
	awaiting memberState = 2
)

// member is one member.
type member struct {
	id string
	profile
	// epoch is the member's; previous is the one before, in which it goes on if the response that told it of this one
	// was lost.
	epoch, previous int32
	state           memberState
	// assigned is what the member may have, giving what it is to give back. Invariant: a partition is in one of these
	// lists of one member.
	assigned, giving []held
	// target is what the member is to have as of the group's target epoch.
	target []Partition
	// trimmed says that the target has lost topics since then that the member does not subscribe to any more.
	trimmed bool
	// deadline is when its session ends, givingDeadline when it must have given back what it is to.
	deadline, givingDeadline int64
	// stepDeadline is when a classic member must have sent the JoinGroup or SyncGroup that it owes; 0: it owes none.
	stepDeadline int64
	// expected is when its next heartbeat should come; 0: not known.
	expected int64
	// known says that a record has the profile; it is used while the log is loaded.
	known bool
}

// profile is what a member has told of itself.
type profile struct {
	instance, rack, clientID, clientHost string
	rebalanceTimeout                     int64
	// topics are sorted, and none is there twice.
	topics          []string
	regex, assignor string
	// session is the session timeout that the member has asked for, or 0.
	session int64
	// protocols are those of a classic member, which has one at least.
	protocols []classicgroup.Protocol
}

// classic says that the member uses the classic protocol.
func (p *profile) classic() bool { return len(p.protocols) > 0 }

// updated returns the profile with what a heartbeat tells.
func (p profile) updated(hb *Heartbeat) profile {
	if hb.Epoch == JoinEpoch { // nothing stays of a member that this one replaces
		p = profile{instance: p.instance, session: hb.SessionTimeout}
	}
	p.clientID, p.clientHost = hb.ClientID, hb.ClientHost
	if hb.InstanceID != "" {
		p.instance = hb.InstanceID
	}
	if hb.Rack != nil {
		p.rack = *hb.Rack
	}
	if hb.RebalanceTimeout >= 0 {
		p.rebalanceTimeout = hb.RebalanceTimeout
	}
	if hb.Topics != nil {
		p.topics = slices.Compact(slices.Sorted(slices.Values(hb.Topics)))
	}
	if hb.Regex != nil {
		p.regex = *hb.Regex
	}
	if hb.Assignor != nil {
		p.assignor = *hb.Assignor
	}
	return p
}

// subscribes says whether two profiles subscribe to the same.
func (p *profile) subscribes(q *profile) bool {
	return p.regex == q.regex && slices.Equal(p.topics, q.topics)
}

func (p *profile) equal(q *profile) bool {
	return p.instance == q.instance && p.rack == q.rack && p.clientID == q.clientID && p.clientHost == q.clientHost &&
		p.rebalanceTimeout == q.rebalanceTimeout && p.assignor == q.assignor && p.subscribes(q) && p.session == q.session &&
		slices.EqualFunc(p.protocols, q.protocols, func(a, b classicgroup.Protocol) bool { return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata) })
}

// key is the same for members with the same subscription.
func (p *profile) key() string { return p.regex + "\x00" + strings.Join(p.topics, "\x00") }

// due is when something happens to a member that says nothing.
func (m *member) due() int64 {
	at := min(m.deadline, cmp.Or(m.stepDeadline, never))
	if m.state == revoking && m.epoch != PauseEpoch {
		return min(at, m.givingDeadline)
	}
	return at
}
