//go:build integration

package model_test

import (
	"slices"
	"time"
)

// This file has the first three rules on what deletes records. The fourth is the step trim. No sequence has enough
// finished events for brokers in memory to free them.

// applyRetention notes which records of a topic may be gone by now, and which must go.
func (m *model) applyRetention(name string, t *topic) {
	records := m.arrived(name)

	// One record can keep all others of its priority: by age a log loses only whole segments, and the model does not
	// know the records' partitions.
	var spared [2]bool
	spared[0] = m.isHeldByDeletedRecord(t)
	for _, r := range records {
		deletes, byAge := m.deletes(t, r)
		isHeld := m.isHeld(r) != no
		if (byAge && !deletes) || (isHeld && (byAge || t.wide)) {
			spared[r.level] = true
		}
	}

	kept := only(records, func(r *record) bool {
		deletes, _ := m.deletes(t, r)
		return !deletes || m.isHeld(r) != no
	})
	for _, r := range records {
		if deletes, _ := m.deletes(t, r); deletes && m.isHeld(r) != surely {
			r.exists = perhaps
			m.dropForPlaceholders(name)
		}
		m.noteEnd(t, r)
		// A log is cut from its start, so a record that is kept spares the later ones.
		if slices.ContainsFunc(kept, func(k *record) bool { return k == r || (k.level == r.level && mayChangePlaces(k, r)) }) {
			spared[r.level] = true
		}
		if spared[r.level] {
			r.doomedSince = time.Time{}
		} else if r.doomedSince.IsZero() {
			r.doomedSince = m.now
		}
	}
}

// noteEnd notes since when a record is a finished job, which no other record keeps for long.
func (m *model) noteEnd(t *topic, r *record) {
	hasEnded := t.logs[r.level].deletes && m.hasHolder(r.topic) && m.isHeldWith(r, m.mayBeRepeated) == no
	if !hasEnded {
		r.endedSince = time.Time{}
	} else if r.endedSince.IsZero() {
		r.endedSince = m.now
	}
}

// mustBeErased reports whether the brokers have run for ten minutes since a start, which has followed a job's end.
func (m *model) mustBeErased(ended time.Time) bool {
	return !ended.IsZero() && m.upSince.After(ended) && m.now.Sub(m.upSince) > 10*time.Minute
}

// dropForPlaceholders notes that a topic may have deleted an event before its subscriber's declaration. Info.Dropped
// counts it for a queue that has a position already, as after a Purge or a Cancel.
func (m *model) dropForPlaceholders(topic string) {
	for _, q := range m.queues {
		if s := q.subscriptions[topic]; s != nil && !s.holds() {
			q.mayHaveLost = true
		}
	}
}

// isHeldByDeletedRecord reports whether a handler still has a record that was trimmed, or a queue needs its ID. That
// queue holds the later ones.
func (m *model) isHeldByDeletedRecord(t *topic) bool {
	for _, q := range m.queues {
		holds := func(r *record) bool {
			isRemembered := r.trimmed && q.subscriptions[r.topic] != nil && m.needsID(q, r) != no
			return isRemembered || (r.exists == no && q.progressOf(r).running)
		}
		if slices.ContainsFunc(t.records, holds) {
			return true
		}
	}
	return false
}

// deletes reports whether a topic deletes a record that nobody holds, and whether the record's age decides that.
func (m *model) deletes(t *topic, r *record) (deletes, byAge bool) {
	l := t.logs[r.level]
	age := m.now.Sub(r.arrives)
	switch {
	case l.deletes && m.hasHolder(r.topic): // rule 2
		return true, false
	case m.hasOwnRetention(t, r): // rule 1
		return t.retention > 0 && age > t.retention, true
	case l.lifted:
		return false, false
	}
	return age > m.defaultRetention, true // rule 1
}

func (m *model) hasOwnRetention(t *topic, r *record) bool {
	return t.retention != 0 && (r.level == 0 || !m.excepts(priorityIsATopic))
}

// isHeld says whether a queue or a consumer group holds a record (rule 3).
func (m *model) isHeld(r *record) certainty { return m.isHeldWith(r, m.needsID) }

// isHeldWith is isHeld with a rule on when a queue holds a record for its ID.
func (m *model) isHeldWith(r *record, needsID func(*queue, *record) certainty) (held certainty) {
	for _, q := range m.queues {
		if q.subscriptions[r.topic].holds() {
			held = max(held, m.queueHolds(q, r), needsID(q, r))
		}
	}
	for _, g := range m.groups {
		if g.topic == r.topic && r.level == 0 && !g.read[r] && m.hasHolder(r.topic) {
			held = max(held, m.groupHolds(g))
		}
	}
	return held
}

// holds reports whether a subscription, which may be nil, holds records. An EventQueue's placeholder does not.
func (s *subscription) holds() bool { return s != nil && (s.hasJobQueue || !s.placeholder) }

func (m *model) hasHolder(topic string) bool {
	for _, q := range m.queues {
		if q.subscriptions[topic].holds() {
			return true
		}
	}
	return false
}

func (m *model) queueHolds(q *queue, r *record) certainty {
	held := m.isUnfinished(q, r, everything)
	if m.excepts(skippedRecordsWait) {
		held = max(held, atMostPerhaps(q.progressOf(r).open))
	}
	return held
}

// groupHolds says whether a group has been away for so short a time that it holds records.
func (m *model) groupHolds(g *group) certainty {
	switch {
	case g.isAway:
		return no
	case m.now.Sub(g.left) < m.offsetsRetention-5*time.Second:
		return surely
	}
	return perhaps
}

// hasOffsets says whether a group still has its committed offsets. expireOffsets drops a group that surely has none.
func (m *model) hasOffsets(g *group) certainty {
	return max(certain(m.keepsOffsets), m.groupHolds(g))
}

func (m *model) expireOffsets() {
	for name, g := range m.groups {
		expiry := g.left.Add(m.offsetsRetention)
		if m.upSince.Add(day).After(expiry) && m.upSince.After(g.left) && m.excepts(offsetsGetADay) {
			graceIsOver := m.upSince.Sub(g.graceSince) >= 4*day || g.graceSince.Before(g.left)
			if graceIsOver { // restarts in quick succession do not prolong it
				g.graceSince = m.upSince
			}
			expiry = g.graceSince.Add(day)
		}
		g.isAway = m.isOverdue(expiry)
		if g.isAway && !m.keepsOffsets {
			delete(m.groups, name)
		}
	}
}

// isOverdue reports whether the brokers have had the time to delete what they had to from a moment on, which may be
// zero for never.
func (m *model) isOverdue(since time.Time) bool {
	return !since.IsZero() && m.now.Sub(since) > m.settle && m.now.Sub(m.upSince) > m.settle
}
