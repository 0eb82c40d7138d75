package transfer

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// This file translates a queue's state in one partition from the source cluster's offsets to the target's. The state
// has the first unfinished offset (Start) and, if it is Detailed, the next offset to read (Next) and the unfinished
// records below Next. The two clusters may have delivered a delayed message at different places in the log, so the
// records that the queue has read in the source need not be a prefix of the target's log.

// unfinishedMax bounds mq.ShareState.Unfinished.
const unfinishedMax = 250_000

// selectingKeys are the settings by which a queue may skip or hold back a record when it first reads it.
var selectingKeys = []string{"queue.filter", "queue.key.pattern", "queue.order.by.key", "queue.duplicate.window.ms"}

// finishedCount returns how many offsets a queue has finished with, which measures its progress.
func finishedCount(s mq.ShareState) int64 {
	if !s.Detailed {
		return s.Start
	}
	return s.Next - int64(len(s.Unfinished))
}

// sameState reports whether two states are equal. It compares details only if both states have them.
func sameState(a, b mq.ShareState) bool {
	if a.Start != b.Start {
		return false
	}
	if !a.Detailed || !b.Detailed {
		return true
	}
	return a.Next == b.Next && a.Recall == b.Recall && slices.Equal(a.Unfinished, b.Unfinished)
}

// translateState returns a queue's state in the target's offsets.
func (c *copier) translateState(q *queue, p *partition, s mq.ShareState) mq.ShareState {
	if !s.Detailed {
		start := c.resumeOffset(p, s.Start)
		if start < p.targetEnd {
			c.leftBehind.add(Queues, p.targetEnd-start, fmt.Sprintf("what queue %q knows of the messages from its first unfinished one on", q.name),
				"the source tells only that offset, so finished messages may come again")
		}
		return mq.ShareState{Start: start}
	}

	handovers := c.journal.handovers.inPartition(p.TopicPartition)
	out := mq.ShareState{Detailed: true}
	for _, r := range s.Unfinished {
		at, ok := p.toTarget(r.Offset)
		if h := handovers.source.deliveredAt[r.Offset]; h != nil {
			at, ok = h.Target, h.Target != undelivered
		}
		r.Offset = at
		if ok {
			out.Unfinished = append(out.Unfinished, r)
		}
	}

	next, unread := readUpTo(p, handovers, s.Next)
	selects := slices.ContainsFunc(selectingKeys, func(key string) bool { return !isOff(q.settings[key].Value) })
	mustReadItself := selects || q.settings == nil || len(unread)+len(out.Unfinished) > unfinishedMax
	if len(unread) > 0 && mustReadItself {
		// An unfinished record is delivered regardless of selectingKeys, so rewind the queue to the first unread
		// record.
		out.Unfinished = slices.DeleteFunc(out.Unfinished, func(r mq.ShareRecord) bool { return r.Offset > unread[0] })
		if again := next - unread[0] - int64(len(unread)); again > 0 {
			c.leftBehind.add(Queues, again, fmt.Sprintf("what queue %q knows of messages that it reads again", q.name),
				"the target has delivered a delayed message in another order than the source")
		}
		next, unread = unread[0], nil
	}

	for _, offset := range unread {
		out.Unfinished = append(out.Unfinished, mq.ShareRecord{Offset: offset})
	}
	slices.SortFunc(out.Unfinished, func(a, b mq.ShareRecord) int { return cmp.Compare(a.Offset, b.Offset) })
	out.Start = next
	out.Next = next
	out.Recall = next
	if len(out.Unfinished) > 0 {
		out.Start = out.Unfinished[0].Offset
	}

	if s.Recall < s.Next {
		out.Recall = min(c.resumeOffset(p, s.Recall), next)
	}
	return out
}

// readUpTo translates the position of a reader that has read the source up to an offset. next is the target's offset
// after the last record that was read. unread lists, ascending, the offsets below next that were not read. It is empty
// unless the two clusters have delivered a delayed message at different positions.
func readUpTo(p *partition, handovers *partitionHandovers, source int64) (next int64, unread []int64) {
	first, _ := p.toTarget(source)
	next = first
	read := func(h *handover) bool { return h.Source != undelivered && h.Source < source }
	for offset, h := range handovers.target.deliveredAt {
		if read(h) {
			next = max(next, offset+1)
		} else if offset < first {
			unread = append(unread, offset)
		}
	}

	for offset := first; offset < next; offset++ {
		if h := handovers.target.deliveredAt[offset]; h == nil || !read(h) {
			unread = append(unread, offset)
		}
	}

	slices.Sort(unread)
	for len(unread) > 0 && unread[len(unread)-1] == next-1 {
		next, unread = next-1, unread[:len(unread)-1]
	}
	return next, unread
}

// resumeOffset translates a reader's offset in the source to the offset in the target from which the reader misses
// nothing.
func (c *copier) resumeOffset(p *partition, source int64) int64 {
	next, unread := readUpTo(p, c.journal.handovers.inPartition(p.TopicPartition), source)
	if len(unread) > 0 {
		return unread[0]
	}
	return next
}
