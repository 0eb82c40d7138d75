package transfer

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// This file compares the records of one partition in the source cluster with their copies in the target cluster. It
// reads both sides in offset order, and pairs the records through the partition's offset map.

// cursor iterates over a range of offsets of one partition in one cluster. It stops at its first error.
type cursor struct {
	c       *copier
	side    string       // "source" or "target", for messages
	reader  *reader      // nil: the range is empty
	to      int64        // the offset at which the range ends
	records []*mq.Record // fetched, and not yet returned
	err     error
	// skips, if set, says which records next leaves out.
	skips func(*mq.Record) bool
}

func (c *copier) newCursor(cluster *mq.Client, p *partition, s offsetRange) *cursor {
	cur := &cursor{c: c, side: "target", to: s.to}
	if cluster == c.Source {
		cur.side = "source"
	}

	if s.from < s.to {
		cur.reader, cur.err = newReader(cluster, map[mq.TopicPartition]offsetRange{p.TopicPartition: s})
	}
	return cur
}

// next returns the next record that is not skipped. It returns nil at the end of the range, and after an error.
func (cur *cursor) next(ctx context.Context) *mq.Record {
	for r := cur.peek(ctx); r != nil; r = cur.peek(ctx) {
		cur.records = cur.records[1:]
		if cur.skips == nil || !cur.skips(r) {
			return r
		}
	}
	return nil
}

// at returns the record at an offset, or nil, and forgets the records below it.
func (cur *cursor) at(ctx context.Context, offset int64) *mq.Record {
	for r := cur.peek(ctx); r != nil && r.Offset <= offset; r = cur.peek(ctx) {
		if r.Offset == offset {
			return r
		}
		cur.records = cur.records[1:]
	}
	return nil
}

func (cur *cursor) canRead() bool {
	return cur.err == nil && cur.reader != nil && len(cur.reader.remaining) > 0
}

// peek returns the next record without consuming it, or nil. It fetches more records if none is buffered.
func (cur *cursor) peek(ctx context.Context) *mq.Record {
	for advanced := int64(1); len(cur.records) == 0 && cur.canRead(); {
		tp, offset := cur.reader.nextUnread()
		if advanced > 0 {
			cur.c.beginStep("reading %s at offset %d of the %s", tp, offset, cur.side)
		}
		if cur.records, advanced, cur.err = cur.reader.read(ctx); cur.err != nil {
			cur.err = fmt.Errorf("%s: %w", cur.side, cur.err)
		}
	}
	if cur.err != nil || len(cur.records) == 0 || cur.records[0].Offset >= cur.to {
		return nil
	}
	return cur.records[0]
}

func (cur *cursor) close() {
	if cur.reader != nil && cur.reader.Consumer != nil {
		_ = cur.reader.Close()
	}
}

// comparison describes the records of a partition to compare: from an offset of the target to the end of the copy.
type comparison struct {
	*partition
	from                     int64
	sourceRange, targetRange offsetRange // the offsets that each cluster holds
	*settings
}

// progressEvery is how many records are compared between two reports.
const progressEvery = 4096

// compare returns how many records both sides have, and the first difference.
func (c *copier) compare(ctx context.Context, p comparison) (equal int64, err error) {
	first, _ := p.toTarget(p.sourceRange.from)
	first = max(first, p.from, p.targetRange.from)
	doneBefore := c.offsetsDone
	c.offsetsDone += max(p.targetEnd-p.from, 0)
	c.offsetsTotal = max(c.offsetsTotal, c.offsetsDone)
	if p.runIndex(first) == len(p.runs) { // no copied record is left in both clusters
		return 0, nil
	}

	originals := offsetRange{p.toSource(first), min(p.sourceEnd(), p.sourceRange.to)}
	if c.verifyOnly && p.compacted && first <= p.runs[0].target { // records without a key may come before the first copy
		originals.from = p.sourceRange.from
	}

	source := c.newCursor(c.Source, p.partition, originals)
	defer source.close()
	target := c.newCursor(c.Target, p.partition, offsetRange{first, p.targetEnd})
	defer target.close()

	// Two kinds of records have no copy: delayed messages that the target delivers itself, and records without a key in
	// a compacted topic.
	source.skips = func(r *mq.Record) bool {
		if _, isMapped := p.toTarget(r.Offset); isMapped {
			return false
		}
		return c.journal.handovers.inPartition(p.TopicPartition).source.deliveredAt[r.Offset] != nil || (c.verifyOnly && c.dropIfKeyless(r))
	}

	target.skips = func(r *mq.Record) bool { return !p.isCopy(r.Offset) }

	mayBeRemoved := p.compacted || p.deletesFinished // any record, from either side
	original := source.next(ctx)
	copied := target.next(ctx)
	readable := func() bool { return source.err == nil && target.err == nil }
	for (original != nil || copied != nil) && readable() {
		targetOffset, isMapped := p.targetEnd, false
		if original != nil {
			targetOffset, isMapped = p.toTarget(original.Offset)
		}
		switch {
		case copied != nil && copied.Offset < targetOffset:
			if !mayBeRemoved {
				return equal, fmt.Errorf("partition %d: the source lacks the record at offset %d of the target", p.Partition, copied.Offset)
			}
			copied = target.next(ctx)
		case copied == nil || copied.Offset > targetOffset || !isMapped:
			removed := isMapped && mayBeRemoved
			refused := p.compacted && original.Key == nil
			if !removed && !refused {
				return equal, fmt.Errorf("partition %d: the target lacks the record at offset %d of the source", p.Partition, original.Offset)
			}
			original = source.next(ctx)
		default:
			if part := difference(original, copied); part != "" {
				return equal, fmt.Errorf("partition %d: the record at offset %d of the source has %s at offset %d of the target", p.Partition, original.Offset, part, targetOffset)
			}
			equal++
			if equal%progressEvery == 0 {
				c.Progress(doneBefore+targetOffset-p.from, c.offsetsTotal)
			}
			original, copied = source.next(ctx), target.next(ctx)
		}
	}
	c.Progress(c.offsetsDone, c.offsetsTotal)
	return equal, cmp.Or(source.err, target.err)
}

// difference says how two records differ; empty if they do not.
func difference(a, b *mq.Record) string {
	switch {
	case !sameBytes(a.Key, b.Key):
		return "another key"
	case !sameBytes(a.Value, b.Value):
		return "another value"
	case !a.Timestamp.Equal(b.Timestamp):
		return "another timestamp"
	case !slices.EqualFunc(withoutClockHeaders(a.Headers), withoutClockHeaders(b.Headers), func(x, y mq.Header) bool { return x.Key == y.Key && sameBytes(x.Value, y.Value) }):
		return "other headers"
	}
	return ""
}

// sameBytes reports whether two values are equal. A null value differs from an empty one.
func sameBytes(a, b []byte) bool { return bytes.Equal(a, b) && (a == nil) == (b == nil) }
