package queuehost

import (
	"cmp"
	"iter"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// This file picks the messages of a list with queueadmin.Queue.Soonest. They are paged by offset, as in any list.

// dueTime says when the message at an offset is due.
type dueTime struct{ offset, due int64 }

// soonest picks the n messages that are due first. It returns those of their offsets that are not below from,
// ascending.
func soonest(n int, from int64, all iter.Seq[dueTime]) (offsets []int64) {
	var picked []dueTime
	latest := int64(math.MaxInt64) // n earlier messages are due by then
	trim := func() {
		slices.SortFunc(picked, func(a, b dueTime) int { return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.offset, b.offset)) })
		if len(picked) > n {
			picked = picked[:n]
			latest = picked[n-1].due
		}
	}
	for m := range all {
		if m.due > latest {
			continue
		}
		picked = append(picked, m)
		if len(picked)/2 > n {
			trim()
		}
	}
	trim()

	for _, m := range picked {
		if m.offset >= from {
			offsets = append(offsets, m.offset)
		}
	}
	slices.Sort(offsets)
	return offsets
}

// soonestRetries is soonest for retries.
func soonestRetries(n int, from int64, all []sharepartition.Attempt) []sharepartition.Attempt {
	offsets := soonest(n, from, func(yield func(dueTime) bool) {
		for _, a := range all {
			if !yield(dueTime{a.Offset, a.At}) {
				return
			}
		}
	})
	return slices.DeleteFunc(all, func(a sharepartition.Attempt) bool {
		_, picked := slices.BinarySearch(offsets, a.Offset)
		return !picked
	})
}

// soonestDelayed is soonest for a queue's schedules and for its other delayed messages. It picks from each kind
// separately, so that neither crowds the other out.
func (x *delayIndex) soonestDelayed(l *ledPartition, q *managedQueue) (offsets []int64) {
	for _, repeats := range []bool{false, true} {
		offsets = append(offsets, soonest(q.Soonest, q.Cursor[l.Index], x.dueTimes(l, q, repeats))...)
	}
	slices.Sort(offsets)
	return offsets
}

// dueTimes yields the delayed messages that a queue wants: the schedules, or the others.
func (x *delayIndex) dueTimes(l *ledPartition, q *managedQueue, repeats bool) iter.Seq[dueTime] {
	return func(yield func(dueTime) bool) {
		for e := range x.waiting(l, q, 0) {
			if e.wanted && e.repeats == repeats && !yield(dueTime{e.Offset, e.Due}) {
				return
			}
		}
	}
}

// entriesAt yields the entries at some offsets that dueTimes has just yielded.
func (x *delayIndex) entriesAt(q *managedQueue, offsets []int64) iter.Seq[delayEntry] {
	list := x.queues[q.name]
	return func(yield func(delayEntry) bool) {
		for _, offset := range offsets {
			if !yield(list.entries[list.search(offset)]) {
				return
			}
		}
	}
}
