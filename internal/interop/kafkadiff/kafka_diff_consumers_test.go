package kafkadiff

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaConsumerSlot is the first of four slots that are members by the consumer protocol. Three share the group §k, whose assignor is
// range. The last has §u for itself: how the uniform assignor divides is the server's choice.
const kafkaConsumerSlot = 4

func kafkaConsumerOf(slot int) (group, member string) {
	if member = fmt.Sprint("§m", slot); slot == kafkaConsumerSlot+3 {
		return "§u", member
	}
	return "§k", member
}

// kafkaBeat is a heartbeat that says nothing new.
func kafkaBeat(slot int, epoch int32) *kmsg.ConsumerGroupHeartbeatRequest {
	r := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	r.Group, r.MemberID = kafkaConsumerOf(slot)
	r.MemberEpoch = epoch
	return r
}

func kafkaBeatJoins(slot int, topics ...string) *kmsg.ConsumerGroupHeartbeatRequest {
	r := kafkaBeat(slot, 0)
	r.RebalanceTimeoutMillis, r.SubscribedTopicNames, r.Topics = 600_000, topics, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	if r.Group == "§k" {
		r.ServerAssignor = new("range")
	}
	return r
}

// kafkaBeatOwns says that the member has what it was assigned.
func kafkaBeatOwns(slot int, epoch int32) *kmsg.ConsumerGroupHeartbeatRequest {
	r := kafkaBeat(slot, epoch)
	r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{{TopicID: [16]byte{2}}}
	return r
}

func tourConsumers(versions kafkaVersions, version int16, topic string) []kafkaStep {
	const slot = kafkaConsumerSlot
	group, member := kafkaConsumerOf(slot)
	return stepsNear(versions, version, slot,
		kafkaBeatJoins(slot, topic), kafkaBeatOwns(slot, kafkaLast), kafkaCommit(group, member, kafkaLast, topic, 0, 1, nil),
		&kmsg.ConsumerGroupDescribeRequest{Groups: []string{group}}, kafkaBeat(slot, -1), kafkaDeleteGroups(group))
}

// consumers draws a request of a member of the consumer protocol, or about its group.
func (g *kafkaGen) consumers() {
	slot := kafkaConsumerSlot + pick(g2(g), 0, 0, 0, 1, 1, 1, 2, 3)
	group, member := kafkaConsumerOf(slot)
	epoch := int32(kafkaLast)
	if g.chance(12) {
		epoch += pick[int32](g2(g), -1, 1)
	}
	switch n := g.rng.IntN(100); {
	case n < 55 || !g.begun[slot] && g.chance(70):
		r := g.beat(slot, epoch)
		if g.add(slot, r); r.MemberEpoch == -2 { // a group of which nobody sends heartbeats would stand still there: see allBeat
			back := kafkaBeatJoins(slot, "§a")
			back.InstanceID, g.begun[slot] = new("§i"), true
			g.add(slot, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{group}})
			g.add(slot, back)
		} else if r.MemberEpoch == -1 {
			g.allBeat()
		}
	case n < 67:
		if g.chance(15) {
			member, epoch = "", -1
		}
		g.addIn(slot, kafkaCommit(group, member, epoch, g.topic(), g.partition(), g.offset(), nil), 8, 10)
	case n < 74:
		r := kafkaOffsets(group, false, g.topic()).(*kmsg.OffsetFetchRequest)
		r.Groups[0].MemberID, r.Groups[0].MemberEpoch = &member, epoch
		g.addIn(slot, r, 8, 10)
	case n < 88:
		g.add(slot, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{pick(g2(g), group, group, group, group, "§g", "")}, IncludeAuthorizedOperations: g.chance(20)})
	default:
		list := &kmsg.ListGroupsRequest{TypesFilter: pick(g2(g), nil, []string{"consumer"}, []string{"Classic"})}
		g.add(slot, pick[kmsg.Request](g2(g), list, kafkaDescribeGroups(group), kafkaDeleteGroups(group), kafkaOffsetDelete(group, g.topic(), g.partition())))
	}
}

// allBeat has all that may be members send a heartbeat, after a member has left or topics have changed. Apache's groups act on that with the next
// heartbeat, ours also by themselves: only afterwards the two can be compared.
func (g *kafkaGen) allBeat() {
	for slot := kafkaConsumerSlot; slot < kafkaConsumerSlot+4; slot++ {
		if _, ever := g.begun[slot]; ever {
			r := kafkaBeatOwns(slot, kafkaLast) // with all fields: then ours looks at the topics at once
			r.RebalanceTimeoutMillis, r.SubscribedTopicRegex = 600_000, new("")
			g.addIn(slot, r, 1, 1)
		}
	}
}

// beat draws a heartbeat. Regular expressions are bad ones only: Apache resolves the others in the background, at no certain heartbeat.
func (g *kafkaGen) beat(slot int, epoch int32) *kmsg.ConsumerGroupHeartbeatRequest {
	topics := pick(g2(g), []string{"§a"}, []string{"§a"}, []string{"§a"}, []string{"§a", "§b"}, []string{"§b"})
	r, static := kafkaBeatOwns(slot, epoch), slot == kafkaConsumerSlot+2
	switch n := g.rng.IntN(100); {
	case n < 5 || !g.begun[slot] && g.chance(90):
		r, g.begun[slot] = kafkaBeatJoins(slot, topics...), true
	case n < 17:
		if r, g.begun[slot] = kafkaBeat(slot, -1), false; static && g.chance(70) {
			r.MemberEpoch = -2
		}
	case n < 27:
		r.SubscribedTopicNames = topics
	case n < 45:
		r.Topics = nil
	}
	if static {
		r.InstanceID = new("§i")
	} else if r.MemberEpoch == 0 && g.chance(4) {
		r.SubscribedTopicRegex = new("(")
	}
	if g.chance(8) {
		pick(g2(g),
			func() { r.Group = "" }, func() { r.InstanceID = new("") }, func() { r.RackID = new("") }, func() { r.RackID = new("east") },
			func() { r.ServerAssignor = new("none") }, func() { r.MemberEpoch = -3 },
			func() { r.RebalanceTimeoutMillis = -1 }, func() { r.SubscribedTopicNames = nil }, func() { r.Topics = nil },
		)()
	}
	return r
}
