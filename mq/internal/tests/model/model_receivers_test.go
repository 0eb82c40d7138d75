//go:build integration

package model_test

import (
	"maps"
	"slices"
	"time"
)

// This file has what a receiver may get, what it must get, and what a kill changes.

// A condition is one requirement for a delivery.
type condition struct {
	otherwise string // describes a record that lacks it
	holds     certainty
}

// conditions returns all that the delivery of a record to a receiver requires.
func (m *model) conditions(q *queue, r *record, receiver target) []condition {
	p := q.progressOf(r)
	return []condition{
		{"is deleted", r.exists},
		{"is finished", min(p.open, not(atMostPerhaps(certain(p.overtaken))))},
		{"a run has covered", not(m.isSurelyCovered(q, r))},
		{"is a duplicate", not(m.isDuplicate(q, r))},
		{"is not for its queue", certain(r.isFor(q.name))},
		{"its filter leaves out", certain(receiver.filter.selects(r.number))},
		{"is delayed", certain(m.hasArrived(r))},
		{"has expired", not(m.hasExpired(r))},
		{"is running", certain(!p.running)},
		{"waits for its retry", certain(!p.retryAt.After(m.now))},
		{"waits for its key", not(m.isBlocked(q, r))},
		{"waits after crashes", not(m.waitsAfterCrashes(q, r))},
		{"waits in a paused queue", certain(!q.paused)},
		{"exceeds the limit of its key", not(m.lacksSlot(q, r, receiver))},
		{"is within its key's interval", not(m.isWithinInterval(q, r, receiver))},
		{"waits for an older version", not(m.awaitsVersion(q, r))},
	}
}

// skipConditions is the number of leading conditions that say whether the record is still there for the queue at all.
const skipConditions = 4

// startConditions is the number of trailing conditions that do not keep a version from ending the older ones.
const startConditions = 3

func weakest(conditions []condition) condition {
	return slices.MinFunc(conditions, func(a, b condition) int { return int(a.holds - b.holds) })
}

func (d *delivery) replay(m *model) {
	q := m.queue(d.queue.name)
	m.forgetIntervals(q, d)
	obstacle := "was never written"
	for _, r := range m.topics[d.queue.topic].records {
		if r.recordID != d.record { // one redrive may write two copies of a message, so several can match
			continue
		}
		c := weakest(m.conditions(q, r, d.queue))
		if c.holds != no {
			m.endOlderVersions(q, r)
			m.deliver(q, r, d)
			return
		}
		obstacle = c.otherwise
	}
	m.disagree("a receiver gets a record that "+obstacle, "%s gets %s", d.queue, d.record)
}

func (m *model) deliver(q *queue, r *record, d *delivery) {
	p := q.progressOf(r)
	if p.letter != nil { // that dead letter was only a possibility
		p.letter.exists = no
		p.letter = nil
	}
	p.startedAt = d.at
	p.startedUnder = d.leader
	p.startedIn = m.step
	p.deliveries++
	p.overtaken = false
	p.open = surely
	p.wasTried = true
	p.unwantedJob = false
	p.remembered = true
	switch d.verdict {
	case hold:
		p.running = true
	case fail:
		p.retryAt = d.retryAt
		p.crashes = 0
	case reject:
		q.addLetter(r, surely)
		q.finish(r)
	default:
		m.succeed(q, r, d.queue)
	}
}

// succeed finishes a record whose handler has returned nil.
func (m *model) succeed(q *queue, r *record, receiver target) {
	q.finish(r)
	q.progressOf(r).succeeded = true
	if receiver.results {
		m.results[q.name] = append(m.results[q.name], r)
	}
}

func (f *idle) replay(m *model) {
	m.lastIdle = m.now
	for _, name := range slices.Sorted(maps.Keys(m.queues)) {
		q := m.queues[name]
		for _, topic := range slices.Sorted(maps.Keys(q.subscriptions)) {
			if receiver := q.subscriptions[topic].receiver; receiver != nil {
				m.checkHeld(q, topic, f.held[receiver.target.subscription()])
				m.dropWaitingVersions(q, receiver.target)
				m.checkNothingIsDue(q, receiver.target)
			}
		}
	}
}

// checkHeld checks that no handler has been interrupted, except by Cancel. Not even a broker's death may do that.
func (m *model) checkHeld(q *queue, topic string, held []recordID) {
	want := expectation[recordID]{}
	for _, r := range m.topics[topic].records {
		p := q.progressOf(r)
		if p.running && r.exists == no && !slices.Contains(held, r.recordID) { // the lock of a deleted record may end
			p.running = false
		}
		want.add(r.recordID, certain(p.running))
	}
	want.check(m, "the list of running handlers", held)
}

// checkNothingIsDue checks that an idle receiver has had all its records, and notes which ones its queue has skipped.
func (m *model) checkNothingIsDue(q *queue, receiver target) {
	if q.paused {
		return
	}
	q.subscriptions[receiver.topic].abandoned = false
	for _, r := range m.arrived(receiver.topic) {
		p := q.progressOf(r)
		conditions := m.conditions(q, r, receiver)
		isUnwanted := m.isWanted(q, r, everything) == no && !p.wasWanted && r.onlyFor == ""
		switch {
		case weakest(conditions).holds == surely:
			m.disagree("a receiver misses a record", "%s does not get %s", receiver, r.recordID)
		case weakest(conditions[skipConditions:]).holds == surely: // it would have come, if it were still there
			p.remembered = p.remembered || (r.exists == surely && p.open == surely)
			mayBeSkipped := m.isDuplicate(q, r) != no || m.mayAcceptUnseen(q, r) || m.mayHaveNewerVersion(r)
			mayBeCovered := len(m.runsOfCopies(q, r)) > 0
			if p.unwantedJob && p.open != no && p.letter != nil && !q.mayHaveLost && !mayBeSkipped && !mayBeCovered {
				p.letter.exists = surely
			}
			p.open = no
		case isUnwanted:
			p.skipped = true
			p.open = no
		case !r.isFor(q.name):
			p.open = no
		case m.isDuplicate(q, r) == surely && m.isBehindKey(q, r) == no: // behind its key it may still count as unread
			p.open = no
		}
	}
}

// waitsAfterCrashes says whether a record is a suspect that waits before its next run. The wait follows a
// reservation, which a new leader begins only when a receiver uses the queue.
func (m *model) waitsAfterCrashes(q *queue, r *record) certainty {
	p := q.progressOf(r)
	waited := min(m.now.Sub(m.lastOutage), m.now.Sub(q.subscriptions[r.topic].since))
	waits := []time.Duration{0, 0, 5 * time.Second, 30 * time.Second, 2 * time.Minute, 10 * time.Minute, 30 * time.Minute}
	longest := waits[min(p.crashes, len(waits)-1)] * 5 / 4
	return atMostPerhaps(certain(p.crashes >= 2 && waited < longest+reservation))
}

// sessionTimeout is how long a killed receiver stays a member of its queue, with a margin.
const sessionTimeout = 55 * time.Second

// An outage loses nothing, and brings back no finished record. The handlers that it kills have not finished theirs.
func (f *outage) replay(m *model) {
	m.lastOutage = m.now
	isKilled := func(elsewhere bool) bool { return f.verb == kill || (f.verb == crash && elsewhere) }
	maps.DeleteFunc(m.prepared, func(v queueValue, _ preparation) bool { return f.verb == restart || isKilled(v.elsewhere) })

	for _, q := range m.queues {
		if q.ghostsUntil.After(m.lastIdle) && f.verb != crash { // a new coordinator gives them a new session
			q.ghostsUntil = m.now.Add(sessionTimeout)
		}
		for topic, s := range q.subscriptions {
			receiverDies := s.receiver != nil && isKilled(s.receiver.has(elsewhere))
			if receiverDies || f.verb == kill || f.verb == bounce {
				m.countCrash(q, topic)
			}
			if f.verb != crash && m.excepts(outageForgetsSkips) {
				m.forgetSkips(q, topic)
			}
			isEmbedder := s.receiver != nil && !s.receiver.has(elsewhere) && !m.isCluster()
			if f.verb == bounce && isEmbedder && m.excepts(embedderLosesLocks) {
				m.interruptHandlers(q, topic)
			}
			if receiverDies {
				m.endReceiver(q, topic)
				s.abandoned = true
				q.ghostsUntil = m.now.Add(sessionTimeout)
			}
		}
	}
}

// countCrash makes suspects of all records that may have been in flight.
func (m *model) countCrash(q *queue, topic string) {
	for _, r := range m.records(topic) {
		p := q.progressOf(r)
		p.crashes++
		if p.crashes > 6 && p.open != no {
			m.giveUp("whether a seventh crash has made a dead letter")
		}
	}
}

// forgetSkips lets a queue read again what its filters have left out.
func (m *model) forgetSkips(q *queue, topic string) {
	for _, r := range m.records(topic) {
		if p := q.progressOf(r); p.skipped {
			p.open = perhaps
			p.skipped = false
		}
	}
}

func (m *model) endReceiver(q *queue, topic string) {
	q.subscriptions[topic].receiver = nil
	m.interruptHandlers(q, topic)
}

func (m *model) interruptHandlers(q *queue, topic string) {
	for _, r := range m.topics[topic].records {
		q.progressOf(r).running = false
	}
}

// finishHeld lets the running handlers of a subscription succeed.
func (m *model) finishHeld(q *queue, topic string) {
	for r, p := range q.progress {
		if r.topic == topic && p.running {
			m.succeed(q, r, q.subscriptions[topic].receiver.target)
		}
	}
}
