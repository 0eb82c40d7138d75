package mq

import (
	"context"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file gives the console the ends of a queue's long lists: the messages that are due first, and the newest dead
// letters.

func init() {
	queueseam.SoonestDelayed = func(ctx context.Context, q any, n int) any {
		return q.(*Queue).listSoonest(ctx, "delayed", queueadmin.ListDelayed, n)
	}
	queueseam.SoonestRetrying = func(ctx context.Context, q any, n int) any {
		return q.(*Queue).listSoonest(ctx, "retrying", queueadmin.ListRetrying, n)
	}
	queueseam.NewestLetters = func(ctx context.Context, q any, n int) any {
		return q.(*Queue).newestLetters(ctx, n)
	}
}

// newestLetters yields at least the n newest dead letters of each partition.
func (q *Queue) newestLetters(ctx context.Context, n int) messageList {
	return func(yield func(*ListedMessage, error) bool) {
		more := true
		var starts map[int32]ListedOffset
		_, err := q.eachLetterPartition(ctx, q.cfg.DeadLetters, listLetters, func(d *redriver) error {
			if !more || d.marks.Next(0) >= d.end {
				return nil
			}
			if starts == nil {
				starts, _ = q.c.ListOffsets(ctx, d.tp.Topic, OffsetEarliest) // they only end the search sooner
			}
			return d.scanNewest(ctx, starts[d.tp.Partition].Offset, n, func(letter *Record) bool {
				more = yield(listedLetter(letter), nil)
				return more
			})
		})
		if err != nil && more {
			yield(nil, q.failed("list the dead letters of", err))
		}
	}
}

// scanNewest passes open letters to take, until it has passed the n newest or take returns false. Other queues' letters
// and marked ones lie between them, so it reads ranges of doubling length, from the end back to the offset start.
func (d *redriver) scanNewest(ctx context.Context, start int64, n int, take func(*Record) bool) error {
	stored := d.marks
	start = stored.Next(max(start, 0))
	more := true
	for length := int64(n); more && n > 0 && d.end > start; length *= 2 {
		from := max(d.end-length, start)
		d.marks = share.Redriven{}
		d.marks.Join(&stored)
		d.marks.Add(0, from) // scan begins at the first offset without a mark

		err := d.scan(ctx, func(letters []*Record, _, _ int64) (bool, error) {
			for i := 0; more && i < len(letters); i++ {
				more = take(letters[i])
			}
			n -= len(letters)
			return more, nil
		})
		if err != nil {
			return err
		}
		d.end = min(d.end, from)
	}
	return nil
}
