package transfer

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// This file translates the state of a queue (a share group) in one partition from the source cluster's offsets to the
// target's. The state has the first unfinished offset (Start) and, if it is Detailed, the next offset to read (Next)
// and the unfinished records below Next.
//
// Delayed messages make this more than a lookup. Each cluster appends ("delivers") such a message itself, and a
// handover holds the two offsets. If the source's log is A D B and the target's is A B D, a queue that has read A and D
// has not read a prefix of the target's log. Its Next is then set after D, and B is listed as unfinished.

// unfinishedMax bounds mq.ShareState.Unfinished.
const unfinishedMax = 250_000

// selectingKeys are the settings by which a queue may skip or hold back a record when it first reads it.
var selectingKeys = []string{"queue.filter", "queue.key.pattern", "queue.order.by.key", "queue.duplicate.window.ms"}

// selectingHeaders are the headers by which a record asks for the same.
var selectingHeaders = []string{"vivarium.asks", "vivarium.coalesce", "vivarium.queue"}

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

// translateState returns a queue's state in the target's offsets. What cannot be carried over is counted in
// c.leftBehind, with a description and a reason for the user.
func (c *copier) translateState(ctx context.Context, q *queue, p *partition, s mq.ShareState) mq.ShareState {
	if !s.Detailed {
		start := c.resumeOffset(p, s.Start)
		if start < p.targetEnd {
			c.leftBehind.add(Queues, p.targetEnd-start, fmt.Sprintf("the delivery state of queue %q from its first unfinished message on", q.name),
				"the source reports only that offset, so finished messages may be redelivered")
		}
		return mq.ShareState{Start: start}
	}

	c.hasQueueState[p.TopicPartition] = true
	handovers := c.journal.handovers.inPartition(p.TopicPartition)
	unfinished := translateUnfinished(p, handovers, s.Unfinished)
	next, unread := translateReadPosition(p, handovers, s.Next)

	// The unread records below next are listed as unfinished. But a listed record bypasses selectingKeys and
	// selectingHeaders. If that matters, or the list would be too long, the queue is rewound to the first unread
	// record.
	canList := !q.maySelect() && len(unread)+len(unfinished) <= unfinishedMax && !c.mayAskToSelect(ctx, p, unread)
	if canList {
		for _, offset := range unread {
			unfinished = append(unfinished, mq.ShareRecord{Offset: offset})
		}
	} else if len(unread) > 0 {
		c.reportReadTwice(q, next, unread)
		next = unread[0]
		unfinished = slices.DeleteFunc(unfinished, func(r mq.ShareRecord) bool { return r.Offset > next })
	}

	slices.SortFunc(unfinished, func(a, b mq.ShareRecord) int { return cmp.Compare(a.Offset, b.Offset) })
	out := mq.ShareState{Detailed: true, Start: next, Next: next, Recall: next, Unfinished: unfinished}
	if len(unfinished) > 0 {
		out.Start = unfinished[0].Offset
	}
	// Recall is the first offset in the queue's deduplication window.
	if s.Recall < s.Next {
		out.Recall = min(c.resumeOffset(p, s.Recall), next)
	}
	return out
}

// reportReadTwice counts the records that a queue has read, and reads again once it is rewound from next to unread[0].
func (c *copier) reportReadTwice(q *queue, next int64, unread []int64) {
	if n := next - unread[0] - int64(len(unread)); n > 0 {
		c.leftBehind.add(Queues, n, fmt.Sprintf("the delivery state of the messages that queue %q reads again", q.name),
			"the target has delivered a delayed message in another order than the source")
	}
}

// maySelect reports whether one of selectingKeys is on, or the queue's settings are unknown.
func (q *queue) maySelect() bool {
	return q.settings == nil || slices.ContainsFunc(selectingKeys, func(key string) bool { return !isOff(q.settings[key].Value) })
}

// mayAskToSelect reports whether a record at one of some ascending offsets of the target has one of selectingHeaders,
// or cannot be read.
func (c *copier) mayAskToSelect(ctx context.Context, p *partition, offsets []int64) bool {
	if len(offsets) == 0 {
		return false
	}
	r, err := newReader(c.Target, map[mq.TopicPartition]offsetRange{p.TopicPartition: {offsets[0], offsets[len(offsets)-1] + 1}})
	if err != nil {
		return true
	}
	defer r.Close()

	asks := func(record *mq.Record) bool {
		_, isListed := slices.BinarySearch(offsets, record.Offset)
		return isListed && slices.ContainsFunc(selectingHeaders, func(key string) bool { return hasHeader(record, key) })
	}
	for len(r.remaining) > 0 {
		records, _, err := r.read(ctx)
		if err != nil || slices.ContainsFunc(records, asks) {
			return true
		}
	}
	return false
}

// translateUnfinished gives records their offsets in the target, and leaves out the records that have none. A copied
// record is found in p's offset map, and a delayed message by its handover.
func translateUnfinished(p *partition, handovers *partitionHandovers, records []mq.ShareRecord) (translated []mq.ShareRecord) {
	for _, r := range records {
		at, ok := p.toTarget(r.Offset)
		if h := handovers.source.deliveredAt[r.Offset]; h != nil {
			at, ok = h.Target, h.Target != undelivered
		}
		if ok {
			r.Offset = at
			translated = append(translated, r)
		}
	}
	return translated
}

// translateReadPosition takes the offset up to which a reader has read the source. next is the target's offset
// after the last record that was read. unread lists, ascending, the offsets below next that were not read. It is empty
// unless the two clusters have delivered a delayed message at different positions.
func translateReadPosition(p *partition, handovers *partitionHandovers, source int64) (next int64, unread []int64) {
	firstUnreadCopy, _ := p.toTarget(source)
	wasRead := func(h *handover) bool { return h.Gone || (h.Source != undelivered && h.Source < source) }

	// A delayed message that was read may lie after that copy, and a message that was not read may lie before it.
	next = firstUnreadCopy
	for offset, h := range handovers.target.deliveredAt {
		if wasRead(h) {
			next = max(next, offset+1)
		} else if offset < firstUnreadCopy {
			unread = append(unread, offset)
		}
	}

	for offset := firstUnreadCopy; offset < next; offset++ {
		if h := handovers.target.deliveredAt[offset]; h == nil || !wasRead(h) {
			unread = append(unread, offset)
		}
	}

	// Unread offsets directly below next need no listing: the reader can resume before them.
	slices.Sort(unread)
	for len(unread) > 0 && unread[len(unread)-1] == next-1 {
		next--
		unread = unread[:len(unread)-1]
	}
	return next, unread
}

// resumeOffset translates a reader's offset in the source to the offset in the target from which the reader misses
// nothing.
func (c *copier) resumeOffset(p *partition, source int64) int64 {
	next, unread := translateReadPosition(p, c.journal.handovers.inPartition(p.TopicPartition), source)
	if len(unread) > 0 {
		return unread[0]
	}
	return next
}
