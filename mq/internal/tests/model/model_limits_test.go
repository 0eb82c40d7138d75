//go:build integration

package model_test

import "time"

// This file has the rules for KeyConcurrency, which the option "limited" sets to 1, and for KeyInterval, which the
// option "paced" sets.

const (
	keyInterval = 20 * time.Second
	// startMargin bounds the time between a leader's delivery and the start of its handler.
	startMargin = time.Second
)

// lacksSlot says whether a record waits because another of its key is running.
func (m *model) lacksSlot(q *queue, r *record, receiver target) (lacks certainty) {
	if !receiver.limited || r.key == "" {
		return no
	}
	for _, other := range m.topics[r.topic].records {
		if other == r || other.level != r.level || other.key != r.key || !q.progressOf(other).running {
			continue
		}
		lacks = max(lacks, other.exists, perhaps)
	}
	if m.topics[r.topic].resized {
		return atMostPerhaps(lacks)
	}
	return lacks
}

// isWithinInterval says whether a record waits because one of its key has just started. A new leader forgets that wait.
func (m *model) isWithinInterval(q *queue, r *record, receiver target) (within certainty) {
	if !receiver.paced || r.key == "" {
		return no
	}
	for _, other := range m.topics[r.topic].records {
		if other.level != r.level || other.key != r.key {
			continue
		}
		p := q.progressOf(other)
		hasSameLeader := p.startedAt.After(m.lastOutage) && p.startedUnder != noLeader
		switch since := m.now.Sub(p.startedAt); {
		case since < keyInterval-startMargin && hasSameLeader && !m.topics[r.topic].resized:
			return surely
		case since < keyInterval+startMargin, other != r && m.mayAcceptUnseen(q, other):
			within = perhaps
		}
	}
	return within
}

const noLeader = -1

// forgetIntervals notes the starts of a delivery's key that another leader has made.
func (m *model) forgetIntervals(q *queue, d *delivery) {
	records := m.topics[d.queue.topic].records
	for _, r := range only(records, func(r *record) bool { return r.recordID == d.record }) {
		for _, other := range records {
			if p := q.progressOf(other); other.key == r.key && other.level == r.level && p.startedUnder != d.leader {
				p.startedUnder = noLeader
			}
		}
	}
}

// isBehindKey is isBlocked for what a queue counts, cancels and expires. A version may also wait for an older one,
// and with a limit a record may wait for its key's turn. The records without a key take turns as one.
func (m *model) isBehindKey(q *queue, r *record) certainty {
	return max(m.isBlocked(q, r), m.hasOlderVersion(q, r), atMostPerhaps(certain(q.limited)))
}
