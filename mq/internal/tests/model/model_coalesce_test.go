//go:build integration

package model_test

import (
	"slices"
	"time"
)

// This file has the rules for Message.Coalesce.

// isCopyOf reports whether two records have Coalesce, and the same key, subject, value and priority. A tick is
// a copy only of ticks with its ID.
func (r *record) isCopyOf(other *record) bool {
	if r.isTick != other.isTick || (r.isTick && r.id != other.id) {
		return false
	}
	return r.job != "" && r.job == other.job && r.key == other.key && r.level == other.level && parity(r.number) == parity(other.number)
}

// keepsOrder reports whether a copy must run if it follows a different job of its key.
func (q *queue) keepsOrder(r *record) bool { return q.ordered || r.orderedFor == q.name || r.named }

// runsOfCopies returns the copies of a record that have succeeded, in a run that began after the record had arrived.
func (m *model) runsOfCopies(q *queue, r *record) []*record {
	if r.job == "" {
		return nil
	}
	return only(m.topics[r.topic].records, func(ran *record) bool {
		p := q.progressOf(ran)
		return ran != r && r.isCopyOf(ran) && (m.mayAcceptUnseen(q, ran) || (p.succeeded && !p.startedAt.Before(r.arrives)))
	})
}

// applyCoalescing notes that a queue may skip a copy.
func (m *model) applyCoalescing(q *queue, r *record) {
	p := q.progressOf(r)
	covers := func(ran *record) bool { return !q.keepsOrder(r) || !m.hasOtherJobBetween(q, ran, r) }
	if !p.running && slices.ContainsFunc(m.runsOfCopies(q, r), covers) {
		p.open = atMostPerhaps(p.open)
	}
}

// hasOtherJobBetween reports whether a different job of their key surely runs after one copy, and before another.
func (m *model) hasOtherJobBetween(q *queue, first, second *record) bool {
	records := m.topics[first.topic].records
	from := slices.Index(records, first)
	to := slices.Index(records, second)
	return from < to && slices.ContainsFunc(records[from+1:to], func(other *record) bool {
		isBetween := min(m.precedes(first, other), m.precedes(other, second)) == surely
		runs := q.progressOf(other).wasTried || m.isPending(q, other, everything) == surely
		return isBetween && runs && q.isOrdered(other) && !other.isCopyOf(second)
	})
}

// isSurelyCovered says whether a queue must skip a copy. It need not after an outage or a repeated delivery.
func (m *model) isSurelyCovered(q *queue, r *record) certainty {
	return certain(slices.ContainsFunc(m.runsOfCopies(q, r), func(ran *record) bool {
		p := q.progressOf(ran)
		wasReadable := r.sentIn < p.startedIn && (!r.wasDelayed || p.startedAt.Sub(r.arrives) > 3*time.Second)
		isUndisturbed := p.deliveries == 1 && p.crashes == 0 && p.startedAt.After(m.lastOutage)
		if !wasReadable || !isUndisturbed || m.precedes(ran, r) != surely || q.keepsOrder(ran) != q.keepsOrder(r) {
			return false
		}
		return !q.keepsOrder(r) || !m.mayHaveOtherRun(q, ran, r)
	}))
}

// mayHaveOtherRun reports whether a third record of their key has been delivered since one copy's start, or may be.
func (m *model) mayHaveOtherRun(q *queue, ran, r *record) bool {
	return slices.ContainsFunc(m.topics[r.topic].records, func(other *record) bool {
		if other == ran || other == r || other.key != r.key || other.level != r.level {
			return false
		}
		hasStarted := !q.progressOf(other).startedAt.Before(q.progressOf(ran).startedAt)
		return hasStarted || (!other.isCopyOf(r) && m.hasArrived(other) && m.isPending(q, other, everything) != no)
	})
}
