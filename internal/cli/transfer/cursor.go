package transfer

import (
	"context"
	"fmt"

	"github.com/vivarium-go/vivarium/mq"
)

// cursor iterates over a range of offsets of one partition in one cluster. Like a bufio.Scanner it stops at its first
// error, which the caller finds in err.
type cursor struct {
	beginStep func(format string, args ...any) // reports progress, which resets the copier's timeout
	side      string                           // "source" or "target", for messages
	reader    *reader                          // nil: the range is empty
	to        int64                            // the offset at which the range ends
	records   []*mq.Record                     // fetched, and not yet returned
	err       error
	// skips, if set, says which records next leaves out.
	skips func(*mq.Record) bool
}

func (c *copier) newCursor(cluster *mq.Client, p *partition, s offsetRange) *cursor {
	cur := &cursor{beginStep: c.beginStep, side: "target", to: s.to}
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

// canRead reports whether a part of the range is still to be fetched, and no error has occurred.
func (cur *cursor) canRead() bool {
	return cur.err == nil && cur.reader != nil && len(cur.reader.remaining) > 0
}

// peek returns the next record without consuming it, or nil. It fetches more records if none is buffered.
func (cur *cursor) peek(ctx context.Context) *mq.Record {
	madeProgress := true
	for len(cur.records) == 0 && cur.canRead() {
		if madeProgress { // a read that is stuck must run into the timeout
			tp, offset := cur.reader.nextUnread()
			cur.beginStep("reading %s at offset %d of the %s", tp, offset, cur.side)
		}
		records, advanced, err := cur.reader.read(ctx)
		if err != nil {
			cur.err = fmt.Errorf("%s: %w", cur.side, err)
			return nil
		}
		cur.records = records
		madeProgress = advanced > 0
	}
	if cur.err != nil || len(cur.records) == 0 || cur.records[0].Offset >= cur.to {
		return nil
	}
	return cur.records[0]
}

func (cur *cursor) close() {
	if cur.reader != nil && cur.reader.Consumer != nil { // the Consumer is nil if newReader has failed
		_ = cur.reader.Close()
	}
}
