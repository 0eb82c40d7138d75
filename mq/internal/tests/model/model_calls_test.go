//go:build integration

package model_test

import "time"

// This file passes each call to its part of the model, and has the calls on topics and consumer groups.

func (c *call) replay(m *model) {
	m.ordersByKey = m.ordersByKey || c.target.ordered || c.has(inOrder)
	var refused certainty
	if c.target.kind == "" {
		refused = m.callClient(c)
	} else {
		refused = m.callQueue(c)
	}

	switch {
	case c.failure != "":
		m.disagree(string(c.verb)+" fails", "%s", c.failure)
	case c.refused && refused == no:
		m.disagree(string(c.verb)+" is refused", "%s", c.target)
	case !c.refused && refused == surely:
		m.disagree(string(c.verb)+" is not refused", "%s", c.target)
	}
}

// callClient replays a call on a topic or a group, and says whether it should be refused.
func (m *model) callClient(c *call) (refused certainty) {
	name := c.target.topic
	t := m.topics[name]
	switch c.verb {
	case produce:
		m.write(c)
		return m.mayUseLostPartition(name)
	case consume:
		m.consume(c)
		return no
	case retire:
		refused = perhaps
		if g := m.groups[c.target.name]; g != nil {
			refused = not(m.hasOffsets(g))
		}
		delete(m.groups, c.target.name)
		delete(m.consumed, c.target.name)
		return refused
	case create:
		if t == nil {
			m.createTopic(name, &topic{wide: c.has(wide), logs: [2]log{{exists: true}}})
		}
		return certain(t != nil)
	}

	if t == nil {
		return surely
	}
	switch c.verb {
	case retention:
		t.retention = m.shortRetention()
		if c.has(forever) {
			t.retention = -1
		}
	case grow:
		refused = m.hasOrderedJobs(name)
		if !c.refused {
			t.wide = true
			t.resized = true
		}
		return refused
	case trim:
		m.trim(name)
	}
	return no
}

// hasOrderedJobs says whether a topic's growth is refused for the jobs of a queue with OrderByKey.
func (m *model) hasOrderedJobs(topic string) certainty {
	has := atMostPerhaps(certain(len(m.topics[topic].records) > 0 && m.ordersByKey))
	for _, q := range m.queues {
		isDeclared := q.subscriptions[topic] != nil
		isOwnTopic := q.name == topic && len(q.subscriptions) == 0 && m.topics[topic].logs[0].awaits
		if !isDeclared && !isOwnTopic {
			continue
		}
		for _, r := range m.arrived(topic) {
			isOrdered := r.key != "" && (r.orderedFor == q.name || (isDeclared && q.ordered))
			if isOrdered && r.level == 0 && !r.wasDelayed && !r.repeats { // a delayed job may still be on its way
				has = max(has, m.isPending(q, r, everything))
			}
		}
	}
	return has
}

// callQueue replays a call on a queue, and says whether it should be refused.
func (m *model) callQueue(c *call) (refused certainty) {
	q := m.queue(c.target.name)
	switch c.verb {
	case send:
		m.prepareSend(c)
		if c.malformed != (c.has(repeating) && c.uses(optionDelay)) {
			m.disagree("send misjudges its messages", "%s", c.step)
		}
		if c.malformed {
			m.ensureTopic(c.target)
			return surely
		}
		m.write(c)
		return m.mayUseLostPartition(c.target.topic)
	case declare:
		m.declare(c.step)
	case listen:
		m.listen(c.step)
	case finish:
		m.finishHeld(q, c.target.topic)
	case stop:
		m.endReceiver(q, c.target.topic)
	case redrive, resend, drop:
		m.clearLetters(q, c)
	case undelay:
		m.undelay(c)
	case purge, cancel:
		return m.end(q, c)
	case retry:
		m.retryAll(q, c)
	case pause, resume:
		q.paused = c.verb == pause
	case remove:
		isShared := q.refusesSharedDelete(c.target)
		if !c.refused {
			m.deleteQueue(q, c)
		}
		return max(isShared, certain(q.hasReceiver()), atMostPerhaps(certain(q.ghostsUntil.After(c.began))))
	}
	return no
}

// mayUseLostPartition says whether a client writes to a partition that only a deleted topic of the name had.
func (m *model) mayUseLostPartition(topic string) certainty {
	return atMostPerhaps(certain(m.wasWide[topic] && m.excepts(narrowerTopicRefuses)))
}

// createTopic adds a topic. Clients may still go by the number of partitions of a deleted one of this name.
func (m *model) createTopic(name string, t *topic) {
	wasWide, existed := m.wasWide[name]
	t.resized = existed && (wasWide || t.wide)
	m.topics[name] = t
}

// ensureTopic returns a target's topic, which it creates if it is missing.
func (m *model) ensureTopic(by target) *topic {
	if m.topics[by.topic] == nil {
		t := &topic{createdByQueue: by.kind != ""}
		t.logs[0] = newLog(by, by.kind != jobQueue)
		m.createTopic(by.topic, t)
	}
	return m.topics[by.topic]
}

func (m *model) write(c *call) {
	t := m.ensureTopic(c.target)
	exists := surely
	if c.refused { // each message fails or succeeds by itself
		exists = perhaps
	}
	for _, msg := range c.messages {
		r := &record{
			message: msg, recordID: recordID{number: msg.number}, topic: c.target.topic, exists: exists, sent: c.began, sentIn: m.step,
			arrives: c.began.Add(msg.delay).Truncate(time.Millisecond), wasDelayed: msg.delay > 0 || msg.named, mayBeRefused: c.refused,
		}
		if r.repeats {
			m.becomeSchedule(r)
		}
		switch {
		case !c.has(abort):
			m.replaceBy(t, r)
			t.add(r)
		case !r.wasDelayed:
			r.aborted = true
			r.exists = perhaps // no look finds it
			t.add(r)
		}
	}
}

// trim is rule 4.
func (m *model) trim(topic string) {
	trimmed := only(m.arrived(topic), func(r *record) bool { return r.level == 0 })
	for _, r := range trimmed {
		for _, q := range m.queues {
			p := q.progressOf(r)
			q.mayHaveLost = true
			p.remembered = false // a new leader cannot read its ID again

			mayExpireLater := r.mortal && (p.running || m.isBehindKey(q, r) != no)
			q.mayHaveEmptyLetter = q.mayHaveEmptyLetter || (p.open != no && mayExpireLater)
		}
	}
	for _, r := range trimmed {
		r.exists = no
		r.trimmed = true
	}
}

func (m *model) consume(c *call) {
	name := c.target.name
	m.consumed[name] = true
	if m.topics[c.target.topic] == nil {
		return
	}
	if m.groups[name] == nil {
		m.groups[name] = &group{topic: c.target.topic, read: map[*record]bool{}}
	}

	g := m.groups[name]
	want := expectation[recordID]{}
	for _, r := range m.arrived(g.topic) {
		if r.level > 0 {
			continue
		}
		isUnread := max(certain(!g.read[r]), not(m.hasOffsets(g)))
		want.add(r.recordID, min(r.exists, isUnread, certain(r.onlyFor == "" && !r.aborted)))
		g.read[r] = true
	}
	want.check(m, "what a group consumes", c.consumed)
	g.left = m.now
	g.isAway = false
}
