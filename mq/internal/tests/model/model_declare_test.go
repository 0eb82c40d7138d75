//go:build integration

package model_test

import "time"

// This file has what senders, Declare and Receive set up.

func valueOf(s step) queueValue { return queueValue{target: s.caller(), elsewhere: s.has(elsewhere)} }

// A role says in which capacity a queue sets its topics up.
type role int

const (
	asRedriver role = iota
	asSender
	asDeclaredSender
	asReceiver // or in a declaration
)

// preparation is what a Queue value's sender has set up.
type preparation struct {
	topic    *topic // it may have been deleted since
	declared bool   // the sender has declared its queue
}

// stillHolds reports whether the sender's messages are as safe as when it was prepared.
func (m *model) stillHolds(p preparation, by target) bool {
	q := m.queues[by.name]
	isDeclared := q != nil && q.subscriptions[by.topic] != nil
	if isDeclared && by.kind == jobQueue {
		isDeclared = q.subscriptions[by.topic].holds()
	}
	if isDeclared || p.declared {
		return isDeclared
	}
	return by.kind != jobQueue || (p.topic.keepsAll(0) && (!by.levels || p.topic.keepsAll(1)))
}

// keepsAll reports whether the topic of a priority has its own settings to keep every job.
func (t *topic) keepsAll(level int) bool {
	l := t.logs[level]
	if level == 0 && t.retention != 0 {
		return !l.deletes && t.retention < 0
	}
	return !l.deletes && l.lifted
}

// hasRetention reports whether the topic of a priority has a retention.ms of its own.
func (t *topic) hasRetention(level int) bool {
	return t.logs[level].lifted || (level == 0 && t.retention != 0)
}

// isReleased reports whether the topic of a priority is as a deletion has left it, or has only been given a limit
// since.
func (t *topic) isReleased(level int) bool {
	return t.logs[level].releasedBy != "" && !t.keepsAll(level)
}

// mayAwaitWorker reports whether the topic of a priority may have the jobs of a queue that has only sent.
func (t *topic) mayAwaitWorker(level int) bool {
	l := t.logs[level]
	return l.forJobs && !l.deletes && t.hasRetention(level) && !t.isReleased(level)
}

// prepareSend sets up what a Queue value needs for its messages. It does so at its first send, and again after the
// deletion of a topic or of the queue. Only a write shows it that another client has deleted the queue.
func (m *model) prepareSend(c *call) {
	s := c.step
	by := s.target
	before := m.prepared[valueOf(s)]
	t := m.topics[by.topic]
	hasSameTopics := t != nil && before.topic == t && (!by.levels || t.logs[1].exists)
	if hasSameTopics && (c.malformed || m.stillHolds(before, by)) {
		return
	}
	if c.malformed && before.topic != nil {
		m.giveUp("whether a sender that writes nothing has noticed the deletion of its topic")
	}

	keepsAll := m.setUp(by, asSender)
	declares := by.kind == jobQueue && !keepsAll
	m.prepared[valueOf(s)] = preparation{topic: m.topics[by.topic], declared: declares}
	if declares {
		m.setUp(by, asDeclaredSender)
		m.addSubscription(by)
	}
}

// setUp creates a queue's topics, and decides which of them delete finished jobs. It reports whether they keep a job
// without a declaration.
func (m *model) setUp(by target, as role) (keepsAll bool) {
	t := m.ensureTopic(by)
	keepsAll = by.name == by.topic
	isShared := by.kind == eventQueue
	for level := range t.logs {
		l := &t.logs[level]
		if level > 0 && !by.levels && (as != asReceiver || !l.exists) {
			break
		}
		if !l.exists {
			*l = newLog(by, isShared)
			l.deletes = l.deletes || t.logs[0].deletes
		}

		hasOwnName := by.name == by.topic
		switch {
		case isShared:
			keepsAll = false
		case l.deletes:
			l.lifted = true
			keepsAll = false
		case !hasOwnName && level == 0 && t.mayAwaitWorker(level):
			isShared = true
		case l.forJobs || (t.isReleased(level) && l.releasedBy == by.name):
			keepsAll = keepsAll && t.keepsAll(level)
			if as >= asDeclaredSender {
				l.startDeleting()
			}
		case l.used == perhaps && !t.hasRetention(level):
			m.giveUp("whether a refused call has written a topic's first record")
		case l.used == no && !t.hasRetention(level):
			keepsAll = false
			if as != asRedriver {
				l.startDeleting()
			}
		default:
			isShared = level == 0
			keepsAll = false
		}
	}
	return keepsAll
}

func newLog(by target, isShared bool) log {
	if isShared {
		return log{exists: true}
	}
	return log{exists: true, forJobs: true, lifted: true, deletes: by.name != by.topic, awaits: by.name == by.topic}
}

func (l *log) startDeleting() {
	l.deletes = true
	l.lifted = true
	l.awaits = false
	l.releasedBy = ""
}

// subscribe declares a queue on a topic, without a filter.
func (m *model) subscribe(s step) *subscription {
	m.setUp(s.target, asReceiver)
	sub := m.addSubscription(s.target)
	sub.onlySenders = false
	return sub
}

func (m *model) addSubscription(by target) *subscription {
	q := m.queue(by.name)
	if q.subscriptions[by.topic] == nil {
		q.subscriptions[by.topic] = &subscription{
			since: m.now, placeholder: true, onlySenders: true, wants: map[filter]certainty{}, unattended: map[filter]time.Duration{},
		}
	}
	sub := q.subscriptions[by.topic]
	if sub.placeholder {
		sub.hasJobQueue = sub.hasJobQueue || by.kind == jobQueue
	}
	return sub
}

// addFilter is the part of Declare and Receive that keeps the filters of other receivers.
func (m *model) addFilter(s step) *subscription {
	q := m.queue(s.target.name)
	q.ordered = s.target.ordered
	m.ordersByKey = m.ordersByKey || q.ordered
	q.limited = s.target.limited || s.target.paced
	q.once = s.target.once

	sub := m.subscribe(s)
	sub.since = m.now
	sub.hasJobQueue = (sub.hasJobQueue && !sub.placeholder) || s.target.kind == jobQueue
	sub.hasSubscriber = sub.hasSubscriber || s.target.kind == eventQueue
	sub.placeholder = false
	sub.hasPriority = sub.hasPriority || s.target.levels
	for _, f := range []filter{onlyOdd, onlyEven} {
		if s.target.filter.includes(f) {
			sub.wants[f] = surely
			sub.unattended[f] = 0
		}
	}
	return sub
}

func (m *model) listen(s step) {
	m.addFilter(s).receiver = &s
}

// declare also ends the filters of the receivers that are not running.
func (m *model) declare(s step) {
	sub := m.addFilter(s)
	hasGhosts := m.queue(s.target.name).ghostsUntil.After(m.now)
	for f := range sub.wants {
		isInUse := s.target.filter.includes(f) || (sub.receiver != nil && sub.receiver.target.filter.includes(f))
		if !isInUse {
			sub.wants[f] = min(sub.wants[f], atMostPerhaps(certain(hasGhosts)))
		}
	}
}
