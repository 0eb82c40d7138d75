package consumergroup

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file decodes and encodes the subscriptions and assignments that classic consumers embed in their requests. A
// classic group passes them on unread, but a consumer group (KIP-848) with classic members has to understand them.
// A profile is the metadata that a member has sent about itself.

// protocolType is the protocol type with which classic consumers join.
const protocolType = "consumer"

// roundRobin names the round robin assignor of classic clients.
const roundRobin = "roundrobin"

// commonAssignors are the assignors built into Kafka's clients. They work even if an assignment's user data is lost.
var commonAssignors = []string{rangeAssignor, roundRobin, "sticky", "cooperative-sticky"}

// classicProfile returns a classic member's profile and the partitions that it owned at its last join, as a non-nil
// slice. It returns false if the member's metadata is too large or is not a consumer's subscription.
func classicProfile(topics Topics, m *classicgroup.HandedMember) (p profile, owned []Partition, ok bool) {
	if 2*classicgroup.ProtocolBytes(m.Protocols) > profileBytesMax { // the member's record stores the topics twice
		return p, nil, false
	}
	sub, err := wire.DecodeSubscription(m.Protocols[0].Metadata) // the member's preferred assignor comes first
	if err != nil {
		return p, nil, false
	}

	p = profile{
		instance: m.InstanceID, clientID: m.ClientID, clientHost: m.ClientHost, rebalanceTimeout: m.RebalanceTimeout,
		sessionTimeout: m.SessionTimeout, protocols: m.Protocols, topics: slices.Compact(slices.Sorted(slices.Values(sub.Topics))),
	}
	if sub.Rack != nil {
		p.rack = *sub.Rack
	}

	owned = []Partition{}
	for _, t := range sub.OwnedPartitions {
		owned = appendPartitions(owned, topics, t.Topic, t.Partitions)
	}
	return p, owned, true
}

// appendPartitions appends those of a topic's partitions that exist.
func appendPartitions(list []Partition, topics Topics, name string, indexes []int32) []Partition {
	id, n, ok := topics.Topic(name)
	for _, i := range indexes {
		if ok && i >= 0 && int(i) < n {
			list = append(list, Partition{id, i})
		}
	}
	return list
}

// decodeAssignment returns the partitions that a classic group's leader assigned to a member. It returns false if the
// assignment is undecodable, or has user data that a custom assignor may depend on.
func decodeAssignment(topics Topics, m *classicgroup.HandedMember) (list []Partition, ok bool) {
	if len(m.Assignment) == 0 {
		return nil, true
	}
	a := kmsg.NewConsumerMemberAssignment()
	if wire.Decode(&a, m.Assignment) != nil {
		return nil, false
	}
	if len(a.UserData) > 0 && !slices.Contains(commonAssignors, m.Protocols[0].Name) {
		return nil, false
	}
	for _, t := range a.Topics {
		list = appendPartitions(list, topics, t.Topic, t.Partitions)
	}
	return list, true
}

// encodeAssignment encodes partitions as a classic assignment. It omits topics that the member does not subscribe to.
func (g *Group) encodeAssignment(m *member, list []ownedPartition) []byte {
	var names []string
	g.eachSubscribedTopic(&m.profile, func(name string) { names = append(names, name) })
	slices.Sort(names)
	a := kmsg.NewConsumerMemberAssignment()
	for _, name := range slices.Compact(names) {
		id, _, ok := g.topics.Topic(name)
		if !ok {
			continue
		}
		t := kmsg.ConsumerMemberAssignmentTopic{Topic: name}
		first, _ := find(list, Partition{Topic: id}) // list is sorted, so this is the topic's first partition
		for i := first; i < len(list) && list[i].Topic == id; i++ {
			t.Partitions = append(t.Partitions, list[i].Index)
		}
		if len(t.Partitions) > 0 {
			a.Topics = append(a.Topics, t)
		}
	}
	return a.AppendTo(nil)
}

// snapshot describes a member as a classic group would.
func (g *Group) snapshot(m *member) classicgroup.MemberSnapshot {
	sub := kmsg.ConsumerMemberMetadata{Topics: m.topics}
	return classicgroup.MemberSnapshot{
		MemberID: m.id, InstanceID: m.instance, ClientID: m.clientID, ClientHost: m.clientHost,
		SessionTimeout: m.sessionTimeout, RebalanceTimeout: m.rebalanceTimeout,
		Metadata: sub.AppendTo(nil), Assignment: g.encodeAssignment(m, mergePartitions(m.assigned, m.toRevoke)),
	}
}

// forcesFallback reports whether this member makes our own clients leave the consumer protocol for the classic one.
// Unless their user has chosen a protocol, those clients get the range assignor here, and offer range and round robin
// in a classic group. They fall back for a classic member that would not vote for range between these two.
func (p *profile) forcesFallback() bool {
	if !p.classic() {
		return false
	}
	for _, assignor := range p.protocols { // in order of preference
		switch assignor.Name {
		case rangeAssignor:
			return false
		case roundRobin:
			return true
		}
	}
	return true
}
