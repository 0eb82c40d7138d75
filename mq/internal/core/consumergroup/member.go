package consumergroup

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
)

// memberState is a member's progress towards its target assignment. The values are those in Kafka's records.
type memberState int8

const (
	// stable members own their whole target assignment for their epoch.
	stable memberState = 0
	// revoking members have to give partitions back before they enter the next epoch.
	revoking memberState = 1
	// awaiting members wait for partitions that other members have not revoked yet.
	awaiting memberState = 2
)

// member is a member of a group of the consumer protocol (KIP-848). The member itself may use that protocol, or the
// classic one of JoinGroup and SyncGroup.
type member struct {
	id string
	profile
	// epoch is the member epoch. previousEpoch is the epoch before it, which the member still uses if a response was
	// lost.
	epoch, previousEpoch int32
	state                memberState
	// assigned holds the partitions that the member may consume, and toRevoke those that it must revoke. Invariant: a
	// partition is in at most one of these lists, of at most one member.
	assigned, toRevoke []ownedPartition
	// target is the member's target assignment for the group's target epoch.
	target []Partition
	// targetTrimmed means that unsubscribed topics were removed from target after it was computed.
	targetTrimmed bool
	// sessionDeadline is the end of the session. revokeDeadline is the time by which the member must have revoked.
	sessionDeadline, revokeDeadline int64
	// joinOrSyncDeadline is when a classic member must have sent the JoinGroup or SyncGroup that it owes; 0: it owes
	// none.
	joinOrSyncDeadline int64
	// nextHeartbeatAt is when the next heartbeat should arrive, or 0 if that is unknown.
	nextHeartbeatAt int64
	// overdueAt is when the member's silence is to be reported; 0: not at all, or not again.
	overdueAt int64
	// hasProfile is set during loading, once the record with the member's profile has been read.
	hasProfile bool
}

// profile is the metadata that a member has sent about itself.
type profile struct {
	instance, rack, clientID, clientHost string
	rebalanceTimeout                     int64
	// topics are sorted, and none is there twice.
	topics          []string
	regex, assignor string
	// sessionTimeout is the session timeout that the member has asked for, or 0.
	sessionTimeout int64
	// protocols lists a classic member's assignors. It is empty for all other members.
	protocols []classicgroup.Protocol
}

// classic reports whether the member uses the classic protocol.
func (p *profile) classic() bool { return len(p.protocols) > 0 }

// updated returns the profile with the fields that a heartbeat sets.
func (p profile) updated(hb *Heartbeat) profile {
	if hb.Epoch == JoinEpoch { // a joining member inherits only the instance id
		p = profile{instance: p.instance, sessionTimeout: hb.SessionTimeout}
	}
	p.clientID = hb.ClientID
	p.clientHost = hb.ClientHost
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

// sameSubscription reports whether two profiles have the same subscription.
func (p *profile) sameSubscription(q *profile) bool {
	return p.regex == q.regex && slices.Equal(p.topics, q.topics)
}

func (p *profile) equal(q *profile) bool {
	sameClient := p.instance == q.instance && p.clientID == q.clientID
	sameLocation := p.rack == q.rack && p.clientHost == q.clientHost
	sameTimeouts := p.rebalanceTimeout == q.rebalanceTimeout && p.sessionTimeout == q.sessionTimeout
	if !sameClient || !sameLocation || !sameTimeouts {
		return false
	}

	sameProtocol := func(a, b classicgroup.Protocol) bool { return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata) }
	return p.assignor == q.assignor && p.sameSubscription(q) && slices.EqualFunc(p.protocols, q.protocols, sameProtocol)
}

// subscriptionKey is the same for members with the same subscription.
func (p *profile) subscriptionKey() string { return p.regex + "\x00" + strings.Join(p.topics, "\x00") }

// nextDeadline returns the member's earliest deadline. The member is removed if it misses it.
func (m *member) nextDeadline() int64 {
	at := min(m.sessionDeadline, cmp.Or(m.joinOrSyncDeadline, never))
	// A static member at PauseEpoch has left for a while, and has until the end of its session to come back.
	if m.state == revoking && m.epoch != PauseEpoch {
		return min(at, m.revokeDeadline)
	}
	return at
}
