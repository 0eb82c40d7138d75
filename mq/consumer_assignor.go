package mq

import (
	"cmp"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Assignor divides the partitions of a group's topics among its members (the "protocol" of a classic group). The
// member that the broker elects leader runs it. It must be deterministic.
type Assignor interface {
	// Name identifies the assignor in the group. The assignors of this package have Kafka's names, "range" and
	// "roundrobin".
	Name() string
	// Assign returns the partitions of each member, by member id. partitions holds the number of partitions of each
	// topic that exists; members are in order of their instance ids, or else of their ids.
	Assign(members []GroupMember, partitions map[string]int32) map[string][]TopicPartition
}

// GroupMember is a member as an Assignor sees it.
type GroupMember struct {
	ID         string
	InstanceID string // empty for a dynamic member
	Topics     []string
	Owned      []TopicPartition // its previous partitions, if it reports them
}

// The assignors that every Kafka client has. RangeAssignor gives each member a contiguous range of each topic, so that
// equal partition numbers of different topics go to one member. RoundRobinAssignor deals all partitions out in turn,
// which is more even.
var (
	RangeAssignor      Assignor = rangeAssignor{}
	RoundRobinAssignor Assignor = roundRobinAssignor{}
)

type rangeAssignor struct{}

func (rangeAssignor) Name() string { return "range" }

func (rangeAssignor) Assign(members []GroupMember, partitions map[string]int32) map[string][]TopicPartition {
	assigned := make(map[string][]TopicPartition, len(members))
	for _, topic := range slices.Sorted(maps.Keys(partitions)) {
		var subscribed []string
		for _, m := range members {
			if slices.Contains(m.Topics, topic) {
				subscribed = append(subscribed, m.ID)
			}
		}
		if len(subscribed) == 0 {
			continue
		}

		each := int(partitions[topic]) / len(subscribed)
		extra := int(partitions[topic]) % len(subscribed)
		next := int32(0)
		for i, id := range subscribed {
			n := each
			if i < extra {
				n++
			}
			for range n {
				assigned[id] = append(assigned[id], TopicPartition{topic, next})
				next++
			}
		}
	}
	return assigned
}

type roundRobinAssignor struct{}

func (roundRobinAssignor) Name() string { return "roundrobin" }

func (roundRobinAssignor) Assign(members []GroupMember, partitions map[string]int32) map[string][]TopicPartition {
	assigned := make(map[string][]TopicPartition, len(members))
	turn := 0
	for _, topic := range slices.Sorted(maps.Keys(partitions)) {
		if !slices.ContainsFunc(members, func(m GroupMember) bool { return slices.Contains(m.Topics, topic) }) {
			continue
		}
		for p := range partitions[topic] {
			for !slices.Contains(members[turn%len(members)].Topics, topic) {
				turn++
			}
			id := members[turn%len(members)].ID
			assigned[id] = append(assigned[id], TopicPartition{topic, p})
			turn++
		}
	}
	return assigned
}

// encodeSubscription encodes a member's metadata for JoinGroup (the "consumer" embedded protocol, version 1).
func encodeSubscription(topics []string, owned []TopicPartition) []byte {
	m := kmsg.NewConsumerMemberMetadata()
	m.Version = 1
	m.Topics = slices.Sorted(slices.Values(topics))
	for topic, numbers := range byTopic(owned) {
		m.OwnedPartitions = append(m.OwnedPartitions, kmsg.ConsumerMemberMetadataOwnedPartition{Topic: topic, Partitions: numbers})
	}
	slices.SortFunc(m.OwnedPartitions, func(a, b kmsg.ConsumerMemberMetadataOwnedPartition) int { return cmp.Compare(a.Topic, b.Topic) })
	return m.AppendTo(nil)
}

// decodeMember decodes a member's subscription. After an error the member has no topics.
func decodeMember(m *kmsg.JoinGroupResponseMember) (GroupMember, error) {
	gm := GroupMember{ID: m.MemberID, InstanceID: deref(m.InstanceID)}
	meta, err := wire.DecodeSubscription(m.ProtocolMetadata)
	if err != nil {
		return gm, err
	}
	gm.Topics = meta.Topics
	for _, op := range meta.OwnedPartitions {
		for _, p := range op.Partitions {
			gm.Owned = append(gm.Owned, TopicPartition{op.Topic, p})
		}
	}
	return gm, nil
}

// compareMembers orders static members by instance id and others by member id, as Kafka does.
func compareMembers(a, b GroupMember) int {
	key := func(m GroupMember) string { return cmp.Or(m.InstanceID, m.ID) }
	return cmp.Or(cmp.Compare(key(a), key(b)), cmp.Compare(a.ID, b.ID))
}
