package mq

import (
	"context"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// An open transaction hides all later records of its partitions, also committed ones. If its producer has crashed, it
// stays open until its timeout. A client that has nothing else to do notes the high watermark of each such partition,
// once, and waits for the last stable offset to reach it. So later transactions do not prolong the wait.

// transactionWaitMax bounds the wait for a transaction that no timeout ends. It exceeds the default of
// transaction.max.timeout.ms.
const transactionWaitMax = 16 * time.Minute

// hiddenRange is the offsets that open transactions hide.
type hiddenRange struct{ lastStable, highWatermark int64 }

// addHidden records what open transactions hide in a partition, if anything.
func (b *backlog) addHidden(tp TopicPartition, lastStable, highWatermark int64) {
	if lastStable < highWatermark {
		b.hidden[fmt.Sprintf("partition %s/%d", tp.Topic, tp.Partition)] = hiddenRange{lastStable, highWatermark}
	}
}

// findHiddenMessages records what open transactions hide from a queue that has nothing else to deliver.
func (c *Client) findHiddenMessages(ctx context.Context, b *backlog, info *queueadmin.Info) error {
	if info.Paused || info.Ready+info.Locked > 0 {
		return nil
	}
	if info.DueUnstable > 0 { // their offsets are in an internal topic, so the wait lasts until none is left
		b.hidden["the delayed messages of queue "+info.Name] = hiddenRange{highWatermark: 1}
	}
	if info.Blocked == 0 {
		return nil
	}

	for _, topic := range info.Topics {
		partitions, _, err := c.logProgress(ctx, topic)
		if err != nil {
			return err
		}
		for index, p := range partitions {
			b.addHidden(TopicPartition{topic, int32(index)}, p.LastStable, p.HighWatermark)
		}
	}
	return nil
}

// transactionWait is the wait for open transactions. The zero value has not begun.
type transactionWait struct {
	began time.Time
	ends  map[string]int64 // the awaited high watermarks, by the keys of backlog.hidden
}

// check reports whether two counts without work show that the awaited transactions have ended. It needs both, since a
// transaction may end between the count of a queue's messages and the listing of its offsets.
func (w *transactionWait) check(now time.Time, counts ...*backlog) (over bool, _ error) {
	open := false
	for _, b := range counts {
		for name, hidden := range b.hidden {
			if w.ends == nil {
				w.began = now
				w.ends = map[string]int64{}
			}
			if _, noted := w.ends[name]; !noted {
				w.ends[name] = hidden.highWatermark
			}
			open = open || hidden.lastStable < w.ends[name]
		}
	}
	if open && now.Sub(w.began) > transactionWaitMax {
		return true, fmt.Errorf("a transaction is still open after %v: %w", transactionWaitMax, context.DeadlineExceeded)
	}
	return !open, nil
}
