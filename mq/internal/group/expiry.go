package group

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// consumerProtocol is the protocol type of groups whose members say which topics they subscribe to.
const consumerProtocol = "consumer"

// ExpiredOffsets returns the partitions whose offsets are to be forgotten at now, by topic and number; times are in
// milliseconds. Offsets live for the retention, as in Kafka since 2.1 (KIP-211):
//
//   - from their commit, if the group never had members: its consumers only keep their offsets here;
//   - from when the last member went, if the group is empty, or from their commit if that came later;
//   - from their commit, if the group has members and none of them subscribes to the topic;
//   - and for as long as a member subscribes to the topic, however quiet that is.
//
// An offset with an ExpireTime goes by that instead of the retention. A group that is in a rebalance, or whose members
// do not say what they subscribe to, forgets nothing.
func (g *Group) ExpiredOffsets(o *Offsets, now, retention int64) []TopicPartition {
	since := int64(0)
	switch {
	case g.state == Empty && g.Idle():
		if g.protocolType != "" {
			since = g.stateTime
		}
	case g.state != Stable:
		return nil
	}
	old := o.expired(now, since, retention)
	if g.state == Empty || len(old) == 0 {
		return old
	}
	subscribed, ok := g.subscribed()
	if !ok {
		return nil
	}
	return slices.DeleteFunc(old, func(tp TopicPartition) bool { return subscribed[tp.Topic] })
}

// expired returns the partitions whose offsets are older than the retention, counted from since at the earliest.
func (o *Offsets) expired(now, since, retention int64) []TopicPartition {
	return slices.DeleteFunc(o.Partitions(), func(tp TopicPartition) bool {
		c := o.m[tp]
		if c.ExpireTime > 0 {
			return now < c.ExpireTime
		}
		return now-max(c.CommitTime, since) < retention
	})
}

// subscribed returns the topics that members subscribe to; false if one of them does not say.
func (g *Group) subscribed() (map[string]bool, bool) {
	if g.protocolType != consumerProtocol {
		return nil, false
	}
	topics := make(map[string]bool)
	for _, m := range g.members {
		sub := kmsg.NewConsumerMemberMetadata()
		if err := wire.Decode(&sub, m.metadata(g.protocol)); err != nil {
			return nil, false
		}
		for _, t := range sub.Topics {
			topics[t] = true
		}
	}
	return topics, true
}
