package group

import (
	"maps"
	"slices"
)

// ForgetTopic has all offsets of a topic forgotten that was deleted at a time: in another one of this name they would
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
		if c, known := e.offsets.m[tp]; !ok || known && c.CommitTime > at {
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

func (g *Groups) expire(e *entry, newer map[groupPartition]bool) {
	old := g.expired(e)
	old = slices.DeleteFunc(old, func(tp TopicPartition) bool { return newer[groupPartition{e.name, tp}] || len(e.pending[tp]) > 0 })
	last := len(old) == e.offsets.Len() && len(e.pending) == 0 && e.unused()
	if len(old) > 0 || last {
		g.erase(0, e.name, old, last)
	}
}
