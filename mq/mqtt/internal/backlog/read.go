package backlog

import (
	"container/heap"
	"iter"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// The Index caches messages for the stored sessions of absent clients: one list for each topic filter and partition.
// The lists are filled by scans, which are reads of some range of the log. This file tells for which offsets the lists
// are complete, and reads them. A list can be incomplete for two reasons:
//
//   - Its filter is newer than a scan. If the offsets 0 to 99 were scanned before "a/#" was added, nobody has looked
//     for "a/#" there. So each new filter raises a counter, the generation, and a scan counts only for the filters of
//     its own generation or an earlier one.
//   - The list has dropped its oldest messages: those below its floor.

// Since returns the lowest offset n for which the index has every match of the subscriptions in [n, end). The caller
// passes an end that no scan has gone beyond. Since returns math.MaxInt64 if the index lacks one of the filters.
func (x *Index) Since(subs []*session.Subscription, name Partition, end int64) int64 {
	p := x.partition(name)
	generation, floor := x.requirements(subs, p)
	return max(floor, p.scans.since(generation, end))
}

// Until returns the highest offset n for which the index has every match of the subscriptions in [from, n).
func (x *Index) Until(subs []*session.Subscription, name Partition, from int64) int64 {
	if len(subs) == 0 {
		return math.MaxInt64
	}

	p := x.partition(name)
	generation, floor := x.requirements(subs, p)
	if from < floor {
		return from
	}
	return p.scans.until(generation, from)
}

// requirements says where the index is complete for the subscriptions. Scans must have at least the generation of their
// newest filter, and offsets must be at least floor, below which matches have been dropped.
func (x *Index) requirements(subs []*session.Subscription, p *partition) (generation, floor int64) {
	for _, sub := range subs {
		e, known := x.filters.Get(sub.Filter)
		if !known {
			return 0, math.MaxInt64
		}
		generation = max(generation, e.generation)
		if l := e.listOf(p); l != nil {
			floor = max(floor, l.floor)
		}
	}
	return generation, floor
}

// Lacks reports whether the index has filters, but has not scanned the record at an offset.
func (x *Index) Lacks(name Partition, offset int64) bool {
	const anyGeneration = 0
	// until returns the offset itself if no scan covers it.
	return !x.Empty() && x.partition(name).scans.until(anyGeneration, offset) == offset
}

// HasMessages reports whether the index has a message for any filter of a session.
func (x *Index) HasMessages(name string) bool {
	filled := func(l *list) bool { return len(l.messages) > 0 }
	return slices.ContainsFunc(x.sessions[name], func(e *entry) bool { return slices.ContainsFunc(e.lists, filled) })
}

// Missed reports whether a session that resumes at the offset from may have lost a message that it was owed, because
// the log has deleted the record. A message is owed only if both it and the subscription have a QoS above 0. If the
// index cannot tell what the deleted records were, Missed returns true.
func (x *Index) Missed(subs []*session.Subscription, name Partition, from int64) bool {
	p := x.partition(name)
	if from >= max(p.logStart, p.unseenBelow) {
		return false
	}

	return slices.ContainsFunc(subs, func(sub *session.Subscription) bool {
		if sub.QoS == 0 {
			return false
		}
		e, known := x.filters.Get(sub.Filter)
		if !known || from < p.unseenBelow { // the records may have been deleted before a scan checked them
			return true
		}

		l := e.listOf(p)
		if l == nil {
			return false
		}
		deleted := l.messages[l.countBelow(from):l.countBelow(p.logStart)]
		return slices.ContainsFunc(deleted, func(m *session.Message) bool { return m.QoS > 0 })
	})
}

// Message returns the message at a position, or nil if the index does not have it.
func (x *Index) Message(at session.Position) *session.Message {
	p := x.partitions[Partition{at.Log, at.Partition}]
	if p == nil || at.Offset < p.logStart {
		return nil
	}
	return p.messages[at.Offset].message
}

// Read yields the messages of a partition in order, each with the subscriptions whose filters match it. Beyond the
// offset that Until returns, messages may be missing. The loop's body must neither change the index nor keep the slice.
func (x *Index) Read(subs []*session.Subscription, name Partition, from int64) iter.Seq2[*session.Message, []*session.Subscription] {
	return func(yield func(*session.Message, []*session.Subscription) bool) {
		p := x.partition(name)
		var cursors merger
		for _, sub := range subs {
			e, _ := x.filters.Get(sub.Filter) // the caller has checked with Until that the filter is indexed
			if l := e.listOf(p); l != nil {
				cursors = append(cursors, cursor{sub, l.messages[l.countBelow(max(from, p.logStart)):]})
			}
		}
		cursors = slices.DeleteFunc(cursors, func(r cursor) bool { return len(r.messages) == 0 })
		heap.Init(&cursors)

		var matching []*session.Subscription
		for len(cursors) > 0 {
			m := cursors[0].messages[0]
			matching = matching[:0]
			for len(cursors) > 0 && cursors[0].messages[0] == m {
				matching = append(matching, cursors[0].sub)
				cursors.advance()
			}
			if !yield(m, matching) {
				return
			}
		}
	}
}

// cursor holds the messages of a subscription that Read has yet to yield. There is at least one.
type cursor struct {
	sub      *session.Subscription
	messages []*session.Message
}

// merger is a heap by the offset of the first message.
type merger []cursor

// advance removes the message with the lowest offset.
func (h *merger) advance() {
	top := &(*h)[0]
	top.messages = top.messages[1:]
	if len(top.messages) == 0 {
		heap.Pop(h)
	} else {
		heap.Fix(h, 0)
	}
}

func (h *merger) Len() int           { return len(*h) }
func (h *merger) Less(i, j int) bool { return (*h)[i].messages[0].Offset < (*h)[j].messages[0].Offset }
func (h *merger) Swap(i, j int)      { (*h)[i], (*h)[j] = (*h)[j], (*h)[i] }
func (h *merger) Push(r any)         { *h = append(*h, r.(cursor)) }

func (h *merger) Pop() any {
	*h = (*h)[:len(*h)-1]
	return nil // advance has no use for the element
}
