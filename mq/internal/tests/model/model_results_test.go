//go:build integration

package model_test

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

// This file has the rule for package results: Get describes the newest job of an ID.

// A candidate is a record that Get may describe, and the state that it would report.
type candidate struct {
	record *record
	state  mq.MessageState // results.StateDone, mq.StateDead, or unfinished
	exists certainty
}

// unfinished stands for all states of a job that has yet to end.
const unfinished mq.MessageState = "unfinished"

// applyResults notes that a queue may skip a record whose result a deleted queue of its name has stored.
func (m *model) applyResults(q *queue, r *record) {
	if slices.Contains(m.results[q.name], r) && m.excepts(resultsOutliveDelete) {
		p := q.progressOf(r)
		p.open = atMostPerhaps(p.open)
	}
}

// mayAcceptUnseen reports whether package results may accept a record without calling the handler; see
// resultsOutliveDelete.
func (m *model) mayAcceptUnseen(q *queue, r *record) bool {
	return !q.progressOf(r).wasTried && slices.Contains(m.results[q.name], r)
}

func (f *recordSeen) replay(m *model) {
	if f.failure != "" {
		m.disagree("getting a result fails", "%s: %s", f.queue, f.failure)
	}
	state := f.state
	if state == mq.StateCancelled { // it is listed for a while, if it waits behind its key
		state = ""
	}
	if !slices.Contains([]mq.MessageState{"", results.StateDone, mq.StateDead}, state) {
		state = unfinished
	}

	candidates := m.candidates(f)
	isHiddenBy := func(c, other candidate) bool {
		completesCycle := func(third candidate) bool { return m.formCycle(other, c, third) }
		return other.exists == surely && m.hides(other, c) && !slices.ContainsFunc(candidates, completesCycle)
	}
	for _, c := range candidates {
		matches := c.state == state && (state != results.StateDone || c.record.number == f.result)
		if matches && !slices.ContainsFunc(candidates, func(other candidate) bool { return isHiddenBy(c, other) }) {
			return
		}
	}
	if state != "" || slices.ContainsFunc(candidates, func(c candidate) bool { return c.exists == surely }) {
		m.disagree("Get does not describe the newest job", "%s: ID %s is %q, result %d", f.queue, f.id, f.state, f.result)
	}
}

// candidates returns the results, dead letters and unfinished records that may have an ID.
func (m *model) candidates(f *recordSeen) (all []candidate) {
	q := m.queue(f.queue.name)
	for _, r := range m.results[q.name] {
		all = append(all, candidate{r, results.StateDone, surely})
	}
	for _, l := range q.letters {
		isFound := l.exists
		if l.record.topic != f.queue.topic { // a subscriber's Find covers only its own topic
			isFound = atMostPerhaps(isFound)
		}
		all = append(all, candidate{l.record, mq.StateDead, isFound})
	}
	for _, r := range m.managed(q, f.queue) {
		isFound := min(m.isPending(q, r, f.queue.filter), max(r.exists, perhaps))
		if len(q.subscriptions) > 0 && q.subscriptions[r.topic] == nil { // the filter of the name's other topics applies
			isFound = atMostPerhaps(m.isPending(q, r, everything))
		}
		all = append(all, candidate{r, unfinished, isFound})
	}
	return only(all, func(c candidate) bool { return c.record.id == f.id && c.exists != no })
}

// hides reports whether Get must prefer one candidate to another. A schedule counts once it is due, and ticks go by
// their own times, even if they are redriven.
func (m *model) hides(newer, older candidate) bool {
	a, b := newer.record, older.record
	switch {
	case b.repeats:
		return !a.repeats
	case a.isTick && b.isTick && minuteOfTick(a.number) != minuteOfTick(b.number):
		return minuteOfTick(a.number) > minuteOfTick(b.number)
	case !m.hasArrived(b):
		return false
	case !m.hasArrived(a):
		return !a.repeats
	}

	if a.wasDelayed || b.wasDelayed {
		return a.arrives.Sub(b.arrives) > 3*time.Second
	}
	return a.sentIn > b.sentIn
}

// formCycle reports whether the result of third may replace that of newer, and be replaced by that of older. Ticks go
// by their times, and a plain job by its place in the log, so a redriven tick can make the order of the three a cycle.
func (m *model) formCycle(newer, older, third candidate) bool {
	ticks := only([]candidate{newer, older, third}, func(c candidate) bool { return c.record.isTick })
	return len(ticks) == 2 && !m.hides(newer, third) && !m.hides(third, older)
}
