package backlog

import (
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// An entry is a topic filter of stored sessions, and has a list for each partition. Lists share their messages:
// partition.messages holds each once, with the number of lists that have it.

// list holds the messages of one partition that match one filter.
type list struct {
	partition *partition
	floor     int64              // matches below this offset have been dropped, and are not taken again
	messages  []*session.Message // by offset
	bytes     int
}

// listOf returns the filter's list for a partition, or nil.
func (e *entry) listOf(p *partition) *list {
	for _, l := range e.lists {
		if l.partition == p {
			return l
		}
	}
	return nil
}

func (l *list) countBelow(offset int64) int {
	n := len(l.messages)
	if n == 0 || l.messages[n-1].Offset < offset { // the usual case
		return n
	}
	return sort.Search(n, func(i int) bool { return l.messages[i].Offset >= offset })
}

// insert adds the message at an offset to a list. It calls decode only if no other list has that message.
func (x *Index) insert(l *list, offset int64, decode func() *session.Message) {
	i := l.countBelow(offset)
	known := i < len(l.messages) && l.messages[i].Offset == offset
	if known || offset < l.floor {
		return
	}

	m := l.partition.messages[offset]
	if m.lists == 0 {
		m.message = decode()
		x.messageBytes += messageOverhead + m.message.Size
	}
	m.lists++
	l.partition.messages[offset] = m

	l.messages = slices.Insert(l.messages, i, m.message)
	l.bytes += m.message.Size
	x.messageBytes += pointerOverhead
	x.filled[l] = struct{}{}
	if len(l.messages) > listLengthMax {
		x.dropOldest(l, listLengthMax/4)
	}
}

// dropOldest removes a list's first n messages.
func (x *Index) dropOldest(l *list, n int) {
	if n == 0 {
		return
	}

	for _, m := range l.messages[:n] {
		l.floor = m.Offset + 1
		l.bytes -= m.Size
		x.messageBytes -= pointerOverhead
		if others := l.partition.messages[m.Offset].lists - 1; others > 0 {
			l.partition.messages[m.Offset] = listed{m, others}
		} else {
			delete(l.partition.messages, m.Offset)
			x.messageBytes -= messageOverhead + m.Size
		}
	}

	l.messages = append([]*session.Message(nil), l.messages[n:]...) // frees the larger array
	if len(l.messages) == 0 {
		delete(x.filled, l)
	}
}

// evict frees a quarter of the memory for messages if the index is full. It shortens the largest lists. Their filters
// match many records, so reading the log again for them wastes the least work.
func (x *Index) evict() {
	if x.Bytes() <= x.bytesMax {
		return
	}

	// Cap the bytes of every list, and halve the cap until enough memory is free.
	limit := 0
	for l := range x.filled {
		limit = max(limit, l.bytes)
	}
	target := max(x.bytesMax-x.filterBytes, 0) / 4 * 3
	for x.messageBytes > target && limit > 0 {
		limit /= 2
		for l := range x.filled {
			n := 0
			for bytes := l.bytes; bytes > limit; n++ {
				bytes -= l.messages[n].Size
			}
			x.dropOldest(l, n)
		}
	}
}
