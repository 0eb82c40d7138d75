package modeltest_test

import (
	"maps"
	"slices"
)

// This file has Queue.Delete.

// priorityTopic returns the name of the topic of priority 1.
func priorityTopic(topic string) string { return topic + ".priority1" }

// isUsed says whether the topic of a priority is not one queue's alone: another reader uses it, or no queue owns it.
func (m *model) isUsed(topic string, level int, queue string) (used certainty) {
	for _, q := range m.queues {
		if q.name != queue && q.subscriptions[topic] != nil {
			return surely
		}
	}
	if level > 0 {
		return no
	}

	if t := m.topics[topic]; !t.createdByQueue || (t.creator == "" && m.excepts(subscribersOwnNothing)) {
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
		if used := m.isUsed(name, 0, q.name); used == not(kept) {
			m.disagree("delete keeps the wrong topics", "%v; the model differs on %s", c.kept, name)
		}
		if kept == surely {
			m.leaveTopic(q, name, c)
		} else {
			m.deleteTopic(q, name, c)
		}
	}

	// The value that makes the call also ends the wait that it has begun by sending.
	value := valueOf(c.step)
	if p := m.prepared[value]; p.topic != nil && c.target.kind == eventQueue {
		m.endWait(c.target.topic, max(certain(p.bySend), perhaps))
	}
	delete(m.prepared, value)
}

// endWait lets the brokers' retention apply to a topic that has no queue.
func (m *model) endWait(name string, happens certainty) {
	t := m.topics[name]
	if t == nil || m.hasQueue(name) {
		return
	}
	for level, awaits := range t.awaitsQueue {
		t.awaitsQueue[level] = min(awaits, not(happens))
	}
}

// deleteTopic deletes a topic with its last reader.
func (m *model) deleteTopic(q *queue, name string, c *call) {
	priorityStays := slices.Contains(c.kept, priorityTopic(name)) && m.excepts(subscribersOwnNothing)
	hiddenRecordStays := m.excepts(purgeOutlivesDelete) &&
		slices.ContainsFunc(m.records(name), func(r *record) bool { return !m.hasArrived(r) && !r.isFor(q.name) })
	if priorityStays || hiddenRecordStays { // the model has no topic of which only a part exists
		m.gaveUp = true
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
		t.awaitsQueue[1] = no
	}
	for _, r := range t.records {
		if !m.hasArrived(r) {
			r.hiddenFrom = append(r.hiddenFrom, q.name)
			r.hiddenByDelete = true
		} else if !r.hiddenByDelete && !m.excepts(purgeOutlivesDelete) {
			r.hiddenFrom = only(r.hiddenFrom, func(queue string) bool { return queue != q.name })
		}
	}
	if q.subscriptions[name] != nil {
		m.endWait(name, surely)
	}
}
