//go:build integration

package model_test

import (
	"maps"
	"slices"
	"time"
)

// This file has the calls that end messages, or their waits.

// managed returns the records, also deleted ones, that Purge, Cancel, retries and lists cover. For an EventQueue those
// are only the records of the caller's topic.
func (m *model) managed(q *queue, caller target) (records []*record) {
	for _, name := range slices.Sorted(maps.Keys(m.topics)) {
		isManaged := name == caller.topic
		if q.coversAllTopics(caller) {
			isManaged = q.subscriptions[name] != nil
		}
		if isManaged {
			records = append(records, m.topics[name].records...)
		}
	}
	return records
}

func (q *queue) coversAllTopics(caller target) bool {
	return caller.kind == jobQueue && len(q.subscriptions) > 0
}

// selects reports whether a call of Cancel or CancelKey is for a record.
func (c *call) selects(r *record) bool {
	if c.key != "" {
		return r.key == c.key
	}
	return r.id == c.id
}

// filterByKey is the filter that a call by key assumes for a queue without a receiver. It leaves out no job.
func (t target) filterByKey() filter {
	if t.kind == jobQueue {
		return everything
	}
	return t.filter
}

func (c *call) callersFilter() filter {
	if c.verb == cancel && c.key != "" {
		return c.target.filterByKey()
	}
	return c.target.filter
}

// end is Purge, Cancel or CancelKey. Cancel is refused for a message that is being dead-lettered.
func (m *model) end(q *queue, c *call) (refused certainty) {
	if c.invalid { // a consumer group would still get the message
		s := q.subscriptions[c.target.topic]
		onlySends := c.verb == cancel && c.target.kind == eventQueue && (s == nil || s.placeholder)
		return atMostPerhaps(certain(onlySends && m.consumed["g"+c.target.topic]))
	}

	for _, r := range only(m.managed(q, c.target), m.hasArrived) { // the call reads ahead, even for an undeclared queue
		m.applyVersions(q, r)
	}
	var ended tally
	foundDue := no
	foundDelayed := false
	for _, r := range m.managed(q, c.target) {
		p := q.progressOf(r)
		if (c.verb == purge && (p.running || r.repeats)) || (c.verb == cancel && !c.selects(r)) {
			continue
		}
		pending := m.isPending(q, r, c.callersFilter())
		ended.add(pending)
		if m.hasArrived(r) {
			foundDue = max(foundDue, pending)
			if pending != no && !p.running && m.hasExpired(r) != no { // the call races with the expiry
				refused = atMostPerhaps(certain(c.key == ""))
				q.addLetter(r, perhaps)
			}
			m.endArrived(q, r, c)
		} else if r.isFor(q.name) {
			foundDelayed = true
			m.endDelayed(q, r, m.isWanted(q, r, c.callersFilter()))
		}
	}
	if c.key != "" {
		m.dropLettersOfKey(q, c, &ended)
	}
	m.checkCount("the result of "+string(c.verb), c.count, ended)

	isDeclared := q.subscriptions[c.target.topic] != nil || q.coversAllTopics(c.target)
	foundNothingDue := foundDue == no || (c.count == 0 && !c.refused)
	if isDeclared || (c.verb == cancel && foundNothingDue && m.excepts(cancelDeclaresIfFound)) {
		return refused
	}
	if c.verb == cancel && foundDue == perhaps && foundDelayed {
		m.giveUp("whether Cancel has found only a delayed message")
	}
	if c.target.kind == eventQueue {
		m.setUp(c.target, asDeclaredSender)
		m.addSubscription(c.target)
	} else {
		m.subscribe(c.step)
	}
	return refused
}

func (m *model) endArrived(q *queue, r *record, c *call) {
	p := q.progressOf(r)
	s := q.subscriptions[r.topic]
	if r.exists == no { // Cancel does not find a trimmed record, even if it is running
		return
	}
	if c.verb == cancel && !r.isFor(q.name) { // nor a hidden one, which the queue may thus leave unread
		p.open = atMostPerhaps(p.open)
		return
	}
	wanted := m.isWanted(q, r, c.callersFilter())
	if c.verb == cancel && wanted != surely && !p.running { // Cancel does not find what the filters leave out
		if wanted == perhaps || p.wasWanted || r.onlyFor != "" {
			p.open = atMostPerhaps(p.open)
		}
		return
	}

	readsID := q.once || c.verb == cancel // Purge does not look for senders' windows
	hasGuarantees := s != nil && !s.placeholder && readsID
	if hasGuarantees && min(r.exists, p.open, wanted) == surely {
		p.remembered = true
	}
	p.open = no
	p.running = false
}

// endDelayed hides a delayed record from a queue, if the queue's filter selects it.
func (m *model) endDelayed(q *queue, r *record, wanted certainty) {
	if r.repeats {
		m.endSchedule(r, wanted)
		return
	}
	if wanted == no {
		return
	}
	if wanted == perhaps {
		m.giveUp("whether a filter has selected a delayed message")
		return
	}
	m.hide(q, r)
}

// hide hides a delayed record from a queue. The record may be cancelled if that was its last reader.
func (m *model) hide(q *queue, r *record) {
	r.hiddenFrom = append(r.hiddenFrom, q.name)
	for _, other := range m.queues {
		if other.subscriptions[r.topic] != nil && r.isFor(other.name) {
			return
		}
	}
	if m.isUsedWithoutQueues(r.topic, r.level) != surely && m.excepts(lonePurgeDropsDelayed) {
		r.exists = min(r.exists, perhaps)
	}
}

// undelay takes a delayed record from all readers.
func (m *model) undelay(c *call) {
	if c.chosen == 0 {
		return
	}
	m.checkCount("the result of undelay", c.count, tally{least: 1, most: 1})
	for _, t := range m.topics {
		t.records = slices.DeleteFunc(t.records, func(r *record) bool { return r.number == c.chosen && !m.hasArrived(r) })
	}
}

func (m *model) retryAll(q *queue, c *call) {
	var retried tally
	for _, r := range only(m.managed(q, c.target), m.hasArrived) {
		p := q.progressOf(r)
		retried.add(m.isRetrying(q, r, c.target.filter))
		p.retryAt = time.Time{}
	}
	m.checkCount("the result of retry", c.count, retried)
}

// isRetrying says whether a record waits for its retry, or because of crashes.
func (m *model) isRetrying(q *queue, r *record, caller filter) certainty {
	p := q.progressOf(r)
	waits := max(certain(p.retryAt.After(m.now)), atMostPerhaps(certain(p.crashes >= 2)))
	return min(m.isPending(q, r, caller), certain(!p.running), waits)
}
