package mq

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/queue/queueadmin"
)

// Running yields the messages that receivers are handling or have fetched ahead, in no particular order. DeliverAt says
// since when. An error is the last value. Errors: ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Running(ctx context.Context) iter.Seq2[*ListedMessage, error] {
	return q.attempts(ctx, "running", queueadmin.ListRunning)
}

// Retrying yields the messages that have failed or were postponed, in no particular order. DeliverAt is the time of the
// next try, and Reason the last error. A partition's leader has that error only in memory, and only while the queue has
// a receiver. An error is the last value. Errors: ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Retrying(ctx context.Context) iter.Seq2[*ListedMessage, error] {
	return q.attempts(ctx, "retrying", queueadmin.ListRetrying)
}

// attempts yields the messages in one state.
func (q *Queue) attempts(ctx context.Context, state string, op queueadmin.Op) iter.Seq2[*ListedMessage, error] {
	return func(yield func(*ListedMessage, error) bool) {
		if err := q.yieldAttempts(ctx, "listing "+state+" messages", op, yield); err != nil {
			yield(nil, q.failed("list the "+state+" messages of", err))
		}
	}
}

func (q *Queue) yieldAttempts(ctx context.Context, what string, op queueadmin.Op, yield func(*ListedMessage, error) bool) error {
	queue, _, err := q.lookUp(ctx, what)
	if err != nil {
		return err
	}

	queue.From = queueadmin.ByPartition[int64]{}
	for more := true; more; {
		page, _, err := q.everywhere(ctx, what, op, queue)
		if err != nil {
			return err
		}

		more = false
		for _, part := range page.Parts {
			queue.From.Set(part.Topic, part.Index, part.Cursor)
			more = more || part.Cursor >= 0
			for _, listed := range part.Messages {
				m := listedMessage(part.Topic+":"+refOf(part.Index, listed.First), &listed)
				m.Offset = listed.First
				if !yield(m, nil) {
					return nil
				}
			}
		}
	}
	return nil
}

// RetryNow makes messages that wait for a retry ready at once, and returns how many were still waiting. It takes the
// Refs that Retrying has yielded; without any it retries all. The delivery counts like any other. After a failure of a
// broker the number may be inexact.
//
// Errors: ErrInvalidRequest for a malformed Ref; ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) RetryNow(ctx context.Context, refs ...string) (int, error) {
	n, err := q.retryNow(ctx, refs)
	return int(n), q.failed("retry messages of", err)
}

func (q *Queue) retryNow(ctx context.Context, refs []string) (total int64, _ error) {
	const what = "retrying messages now"
	var requests []queueadmin.ByPartition[[]int64]
	for some := range slices.Chunk(refs, queueadmin.RefsMax) {
		chosen, err := parseAttemptRefs(some)
		if err != nil {
			return 0, err
		}
		requests = append(requests, chosen)
	}
	if len(refs) == 0 {
		requests = append(requests, nil) // all messages
	}

	queue, _, err := q.lookUp(ctx, what)
	if err != nil {
		return 0, err
	}
	for _, chosen := range requests {
		queue.Chosen = chosen
		_, n, err := q.everywhere(ctx, what, queueadmin.RetryNow, queue)
		total += n
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

// parseAttemptRefs returns the offsets that some Refs of Retrying name.
func parseAttemptRefs(refs []string) (queueadmin.ByPartition[[]int64], error) {
	chosen := queueadmin.ByPartition[[]int64]{}
	for _, ref := range refs {
		topic, rest, _ := strings.Cut(ref, ":")
		partition, offset, ok := parseRef(rest)
		if !ok || topic == "" {
			return nil, fmt.Errorf("%.300q is not the Ref of a retrying message, such as mail:0-17: %w", ref, ErrInvalidRequest)
		}
		chosen.Set(topic, partition, append(chosen[topic][partition], offset))
	}
	return chosen, nil
}
