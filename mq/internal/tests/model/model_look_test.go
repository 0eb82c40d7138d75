//go:build integration

package model_test

import (
	"maps"
	"slices"
	"strings"
)

// This file checks what a look has found.

func (f *clusterSeen) replay(m *model) {
	for _, name := range f.groups {
		isQueue := len(m.queue(strings.TrimSuffix(name, ".redrive")).subscriptions) > 0
		if !isQueue && !m.consumed[name] {
			m.disagree("a group stays", "%s", name)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(f.records)) {
		base, _, _ := strings.Cut(name, ".priority")
		if owner, hasLetters := strings.CutPrefix(name, "dlq."); hasLetters {
			m.checkLetterTopic(m.queue(owner), f.records[name])
		} else if m.topics[base] == nil {
			m.disagree("a topic stays", "%s has %v", name, f.records[name])
		}
	}

	for _, name := range slices.Sorted(maps.Keys(m.topics)) {
		m.checkLog(name, 0, f.records[name])
		m.checkLog(name, 1, f.records[priorityTopic(name)])
	}
}

func (m *model) checkLetterTopic(q *queue, found []recordID) {
	if len(q.subscriptions) == 0 {
		m.disagree("a topic of dead letters stays", "that of %s", q.name)
	}
	if q.mayHaveEmptyLetter && slices.ContainsFunc(found, func(id recordID) bool { return id.number == 0 }) {
		m.giveUp(emptyLetter)
	}
	mustBeEmpty := len(q.letters) == 0 && (q.lettersCleared.IsZero() || m.isOverdue(q.lettersCleared))
	hasCleared := m.mustBeErased(q.lettersCleared) && len(found) > len(q.letters)
	if hasCleared || (mustBeEmpty && len(found) > 0) {
		m.disagree("dead letters stay", "%s has %v", q.name, found)
	}
}

// checkLog compares the records of one priority with the model's, and learns which of them exist.
func (m *model) checkLog(topic string, level int, found []recordID) {
	records := only(m.arrived(topic), func(r *record) bool { return r.level == level && !r.aborted })
	want := expectation[recordID]{}
	for _, r := range records {
		want.add(r.recordID, r.exists)
	}
	want.check(m, "a topic", found)

	for _, r := range records {
		switch {
		case !slices.Contains(found, r.recordID):
			r.exists = no
		case want[r.recordID].most > 1: // two copies of one redrive look alike
		case m.isOverdue(r.doomedSince) || m.mustBeErased(r.endedSince):
			m.disagree("a record stays", "%s still has %s", topic, r.recordID)
		default:
			r.exists = surely
		}
	}
}

func (f *queueSeen) replay(m *model) {
	if f.failure != "" {
		m.disagree("looking at a queue fails", "%s: %s", f.queue, f.failure)
	}
	q := m.queue(f.queue.name)
	topics := slices.Collect(maps.Keys(q.subscriptions))
	if len(topics) == 0 {
		m.checkInfo(q, f, []string{f.queue.topic}) // what the first receiver would find
		return
	}
	if q.subscriptions[f.queue.topic] == nil {
		return
	}

	m.checkInfo(q, f, topics)
	want := expectation[int]{}
	for _, r := range m.managed(q, f.queue) {
		want.add(r.number, m.isPending(q, r, f.queue.filter))
	}
	want.check(m, "the list of unfinished messages", f.unfinished)
	m.checkFindKey(q, f)
}

// checkFindKey compares what FindKey has yielded with the key's unfinished messages and dead letters.
func (m *model) checkFindKey(q *queue, f *queueSeen) {
	want := expectation[int]{}
	for _, r := range m.managed(q, f.queue) {
		if r.key == string(key1) {
			want.add(r.number, m.isPending(q, r, f.queue.filterByKey()))
		}
	}
	for _, l := range q.lettersOfKey(f.queue, string(key1)) {
		want.add(l.record.number, l.exists)
	}
	want.check(m, "the list of a key", f.withKey)
}

func (m *model) checkInfo(q *queue, f *queueSeen, topics []string) {
	m.checkLetters(q, f.letters)
	var all, schedules, delayed, locked, retrying, blocked, ready tally
	for _, name := range topics {
		if m.topics[name] == nil {
			continue
		}
		isAbandoned := q.subscriptions[name] != nil && q.subscriptions[name].abandoned
		for _, r := range m.topics[name].records {
			pending := m.isPending(q, r, f.queue.filter)
			if r.repeats {
				schedules.add(pending)
				continue
			}
			all.add(pending)
			switch {
			case !m.hasArrived(r):
				delayed.add(pending)
			case q.progressOf(r).running:
				locked.add(pending)
			default:
				isRetrying := m.isRetrying(q, r, f.queue.filter)
				isBlocked := atMostPerhaps(m.isBehindKey(q, r)) // it counts as ready until a fetch reaches it
				isReserved := atMostPerhaps(certain(isAbandoned))
				locked.add(min(pending, isReserved))
				retrying.add(isRetrying)
				blocked.add(min(pending, isBlocked))
				ready.add(min(pending, not(isRetrying), not(isBlocked), not(isReserved)))
			}
		}
	}

	info := f.info
	m.checkCount("Info.Delayed", int(info.Delayed), delayed)
	m.checkCount("Info.Schedules", int(info.Schedules), schedules)
	m.checkCount("Info.Locked", int(info.Locked), locked)
	m.checkCount("Info.Retrying", int(info.Retrying), retrying)
	m.checkCount("Info.Blocked", int(info.Blocked), blocked)
	m.checkCount("Info.Ready", int(info.Ready), ready)
	m.checkCount("Info.Dying", int(info.Dying), tally{})
	m.checkCount("Info.Unfinished", int(info.Unfinished()), all)
	m.checkCount("Info.Dead", int(info.Dead), tally{least: len(f.letters), most: len(f.letters)})
	if !q.mayHaveLost {
		m.checkCount("Info.Dropped", int(info.Dropped), tally{})
	}
	if info.Paused != q.paused {
		m.disagree("Info.Paused is wrong", "%v", info.Paused)
	}
}
