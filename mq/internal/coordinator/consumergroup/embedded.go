package consumergroup

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// The subscriptions and assignments that classic consumers embed in their requests. A classic group passes them on
// unread.

// protocolType is that of classic members that are consumers.
const protocolType = "consumer"

// roundRobin is the assignor that a member with wire.ClassicRange has besides range.
const roundRobin = "roundrobin"

// commonAssignors are those of Kafka's clients. Whatever user data they put into an assignment, they work without it.
var commonAssignors = []string{rangeAssignor, roundRobin, "sticky", "cooperative-sticky"}

// classicProfile returns the profile of a classic member, and what it had when it last joined, which is not nil; false
// if it is no consumer's, or too large.
func classicProfile(topics Topics, m *classicgroup.HandedMember) (p profile, owned []Partition, ok bool) {
	if 2*classicgroup.ProtocolBytes(m.Protocols) > profileBytesMax { // the record has the topics once more
		return p, nil, false
	}
	sub, err := wire.DecodeSubscription(m.Protocols[0].Metadata)
	if err != nil {
		return p, nil, false
	}
	p = profile{
		instance: m.InstanceID, clientID: m.ClientID, clientHost: m.ClientHost, rebalanceTimeout: m.RebalanceTimeout,
		session: m.SessionTimeout, protocols: m.Protocols, topics: slices.Compact(slices.Sorted(slices.Values(sub.Topics))),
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

// decodeAssignment returns what a leader has assigned to a member; false if that cannot be read, or has user data that
// a custom assignor would miss.
func decodeAssignment(topics Topics, m *classicgroup.HandedMember) (list []Partition, ok bool) {
	if len(m.Assignment) == 0 {
		return nil, true
	}
	a := kmsg.NewConsumerMemberAssignment()
	if wire.Decode(&a, m.Assignment) != nil || (len(a.UserData) > 0 && !slices.Contains(commonAssignors, m.Protocols[0].Name)) {
		return nil, false
	}
	for _, t := range a.Topics {
		list = appendPartitions(list, topics, t.Topic, t.Partitions)
	}
	return list, true
}

// encodeAssignment returns partitions as a leader would have assigned them, as far as the member subscribes to their
// topics.
func (g *Group) encodeAssignment(m *member, list []held) []byte {
	var names []string
	g.subscribed(&m.profile, func(name string) { names = append(names, name) })
	slices.Sort(names)
	a := kmsg.NewConsumerMemberAssignment()
	for _, name := range slices.Compact(names) {
		id, _, ok := g.topics.Topic(name)
		t := kmsg.ConsumerMemberAssignmentTopic{Topic: name}
		for i, _ := find(list, Partition{Topic: id}); ok && i < len(list) && list[i].Topic == id; i++ {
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
		SessionTimeout: m.session, RebalanceTimeout: m.rebalanceTimeout,
		Metadata: sub.AppendTo(nil), Assignment: g.encodeAssignment(m, join(m.assigned, m.giving)),
	}
}

// dissents says that this is a classic member which would not vote for range in a classic group with members of
// wire.ClassicRange.
func (p *profile) dissents() bool {
	for _, q := range p.protocols {
		if q.Name == rangeAssignor || q.Name == roundRobin {
			return q.Name == roundRobin
		}
	}
	return p.classic()
}
