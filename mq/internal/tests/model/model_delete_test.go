//go:build integration

package model_test

import (
	"maps"
	"slices"
)

// This file has Queue.Delete.

// priorityTopic returns the name of the topic of priority 1.
func priorityTopic(topic string) string { return topic + ".priority1" }

// isUsed says whether the topic of a priority is not one queue's alone: another reader uses it, or no queue owns it.
func (m *model) isUsed(topic string, level int, queue string) certainty {
	for _, q := range m.queues {
		if q.name != queue && q.subscriptions[topic] != nil {
			return surely
		}
	}
	return m.isUsedWithoutQueues(topic, level)
}

// isUsedWithoutQueues says whether a consumer group, or whoever has created a topic, may read one of its priorities.
func (m *model) isUsedWithoutQueues(topic string, level int) (used certainty) {
	if level > 0 {
		return no
	}

	if t := m.topics[topic]; !t.createdByQueue || (!t.logs[0].forJobs && m.excepts(subscribersOwnNothing)) {
		return surely
	}
	for _, g := range m.groups {
		if g.topic == topic {
			used = max(used, m.groupHolds(g))
		}
	}
	return used
}

func (m *model) deleteQueue(q *queue, c *call) {
	delete(m.queues, q.name)
	topics := slices.Sorted(maps.Keys(q.subscriptions))
	if len(topics) == 0 {
		topics = []string{c.target.topic}
	}
	for _, name := range topics {
		if m.topics[name] == nil {
			continue
		}
		kept := certain(slices.Contains(c.kept, name))
		used := max(m.isUsed(name, 0, q.name), certain(m.mayHoldOthersJobs(name, 0, c.target)))
		if used == not(kept) {
			m.disagree("delete keeps the wrong topics", "%v; the model differs on %s", c.kept, name)
		}
		if kept == surely {
			m.leaveTopic(q, name, c)
		} else {
			m.deleteTopic(q, name, c)
		}
	}
	maps.DeleteFunc(m.prepared, func(v queueValue, _ preparation) bool {
		return v.target.name == q.name && v.elsewhere == c.has(elsewhere)
	})
}

// mayHoldOthersJobs reports whether Delete keeps a topic for a JobQueue that may have only sent to it.
func (m *model) mayHoldOthersJobs(name string, level int, by target) bool {
	awaitsWorker := m.topics[name].mayAwaitWorker(level)
	return by.name != name && (awaitsWorker || (by.kind == eventQueue && m.excepts(subscribersOwnNothing)))
}

// refusesSharedDelete says whether Delete would take the messages of an EventQueue's other topics.
func (q *queue) refusesSharedDelete(by target) certainty {
	readsOthers := slices.ContainsFunc(slices.Collect(maps.Keys(q.subscriptions)), func(topic string) bool { return topic != by.topic })
	if by.kind != eventQueue || !readsOthers {
		return no
	}
	return max(perhaps, certain(slices.ContainsFunc(q.letters, func(l *letter) bool { return l.exists == surely })))
}

// deleteTopic deletes a topic with its last reader.
func (m *model) deleteTopic(q *queue, name string, c *call) {
	priorityStays := slices.Contains(c.kept, priorityTopic(name)) && m.excepts(subscribersOwnNothing)
	hiddenRecordStays := m.excepts(purgeOutlivesDelete) &&
		slices.ContainsFunc(m.records(name), func(r *record) bool { return !m.hasArrived(r) && !r.isFor(q.name) })
	if priorityStays || hiddenRecordStays {
		m.giveUp("what stays of a topic that is deleted in part")
	}
	m.wasWide[name] = m.wasWide[name] || m.topics[name].wide
	delete(m.topics, name)
	maps.DeleteFunc(m.groups, func(_ string, g *group) bool { return g.topic == name })
}

// leaveTopic takes a deleted queue off a topic that stays.
func (m *model) leaveTopic(q *queue, name string, c *call) {
	t := m.topics[name]
	if m.isUsed(name, 1, q.name) == no && !slices.Contains(c.kept, priorityTopic(name)) {
		t.records = only(t.records, func(r *record) bool { return r.level == 0 })
		t.logs[1] = log{}
	}
	for level := range t.logs {
		l := &t.logs[level]
		wasJobQueue := c.target.kind == jobQueue || (q.name == name && l.forJobs)
		awaitedQueue := q.name == name && l.awaits && !l.deletes
		if awaitedQueue || (l.deletes && wasJobQueue && !m.hasJobQueue(name)) {
			l.deletes = false
			l.lifted = false
			l.awaits = false
			l.releasedBy = q.name
			if level == 0 {
				t.retention = max(t.retention, 0)
			}
		}
	}
	for _, r := range t.records {
		if r.repeats { // it belongs to the topic
			continue
		}
		if !m.hasArrived(r) {
			m.hide(q, r)
			r.hiddenByDelete = true
		} else if !r.hiddenByDelete && !m.excepts(purgeOutlivesDelete) {
			r.hiddenFrom = only(r.hiddenFrom, func(queue string) bool { return queue != q.name })
		}
	}
}

// hasJobQueue reports whether a JobQueue is among a topic's queues.
func (m *model) hasJobQueue(topic string) bool {
	for _, q := range m.queues {
		if s := q.subscriptions[topic]; s != nil && s.hasJobQueue {
			if s.hasSubscriber {
				m.giveUp("whether an EventQueue has taken a JobQueue's name over")
			}
			return true
		}
	}
	return false
}
