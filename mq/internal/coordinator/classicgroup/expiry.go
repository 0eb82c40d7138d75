package classicgroup

import (
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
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

// ForgetTopic has all offsets of a topic forgotten that was deleted at a date: in another one of this name they would
// make consumers skip records.
func (g *Groups) ForgetTopic(now int64, topic string, deleted int64) {
	g.now = now
	g.deleted[topic] = max(g.deleted[topic], deleted)
	g.forgetTopics()
}

// forgetTopics forgets offsets of deleted topics. A tombstone would take newer offsets with it that are on their way or
// pending, and without one the old offset is there again if these come to nothing: it is left until that is known.
func (g *Groups) forgetTopics() {
	g.forgetAt = g.now + forgetPeriod
	newer, left := g.committing(), map[string]bool{}
	for _, e := range g.ordered {
		old := slices.DeleteFunc(e.outdated(g.deleted), func(tp TopicPartition) bool {
			wait := newer[groupPartition{e.name, tp}] || slices.ContainsFunc(e.pending[tp], func(p pendingOffset) bool {
				return p.CommitTime > g.deleted[tp.Topic]
			})
			left[tp.Topic] = left[tp.Topic] || wait
			return wait
		})
		if len(old) > 0 {
			g.erase(0, e.name, old, false)
		}
	}
	maps.DeleteFunc(g.deleted, func(topic string, _ int64) bool { return !left[topic] })
}

// outdated returns the partitions with an offset from before their topic was deleted, pending or not, by topic and
// number.
func (e *entry) outdated(deleted map[string]int64) []TopicPartition {
	var out []TopicPartition
	for tp, c := range e.offsets.m {
		if at, ok := deleted[tp.Topic]; ok && c.CommitTime <= at {
			out = append(out, tp)
		}
	}
	for tp, pending := range e.pending {
		at, ok := deleted[tp.Topic]
		if c, known := e.offsets.m[tp]; !ok || (known && c.CommitTime > at) {
			continue // what is pending from before is older than that
		}
		if slices.ContainsFunc(pending, func(p pendingOffset) bool { return p.CommitTime <= at }) {
			out = append(out, tp)
		}
	}
	slices.SortFunc(out, TopicPartition.compare)
	return slices.Compact(out)
}

// Expire has the offsets forgotten that have expired at now, and at once every empty group that has none: anybody can
// make one up. Offsets that newer ones are about to replace stay, and so do groups with an open transaction.
func (g *Groups) Expire(now int64) {
	g.now = now
	newer := g.committing()
	for _, e := range g.ordered {
		g.expire(e, newer)
	}
}

// catchUp is the check that follows loading. It leaves an empty group without offsets to a later check if the group was
// in use within the last interval: Kafka has no check at that time, so clients expect to find the group.
func (g *Groups) catchUp() {
	g.caughtUp = true
	newer := g.committing()
	for _, e := range g.ordered {
		if !e.blank() || g.SafeDate(g.now)-e.group.stateTime >= g.cfg.ExpiryPeriod() {
			g.expire(e, newer)
		}
	}
}

func (g *Groups) expire(e *entry, newer map[groupPartition]bool) {
	old := g.expired(e)
	old = slices.DeleteFunc(old, func(tp TopicPartition) bool { return newer[groupPartition{e.name, tp}] || len(e.pending[tp]) > 0 })
	last := len(old) == e.offsets.Len() && len(e.pending) == 0 && e.unused()
	if len(old) > 0 || last {
		g.erase(0, e.name, old, last)
	}
}
