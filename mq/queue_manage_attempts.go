package mq

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// Waiting yields the ready and the blocked messages, in the order of each partition's log. Each has its State, within
// the limits stated at [StateReady]. A message whose retry is due is ready, and has its Deliveries and, as Reason, its
// last error. Messages that are sent after the loop has got its first one are left out.
//
// Waiting searches as [Queue.Find] does, and needs the same ACLs as Retrying. It reads a page at a time, so a loop that
// stops early does not pay for a long queue. An error ends the sequence. Errors: ErrClosed; errors.ErrUnsupported as
// for Client.Queues.
func (q *Queue) Waiting(ctx context.Context) iter.Seq2[*ListedMessage, error] {
	return q.listAll(ctx, "waiting", queueadmin.ListWaiting)
}

// Running yields the messages that receivers are handling or have fetched ahead, in no particular order. DeliverAt is
// when the delivery began, or about when a leader has reserved the message after a crash or a lost connection. An error
// ends the sequence. Errors: ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Running(ctx context.Context) iter.Seq2[*ListedMessage, error] {
	return q.listAll(ctx, "running", queueadmin.ListRunning)
}

// Retrying yields the messages that have failed, were postponed, or wait because of crashes, in no particular order.
// DeliverAt is the time of the next attempt. Reason is the last error, which may be shortened, or describes the wait
// after crashes. Once its retry is due, a message is in [Queue.Waiting] instead. An error ends the sequence. Errors:
// ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Retrying(ctx context.Context) iter.Seq2[*ListedMessage, error] {
	return q.listAll(ctx, "retrying", queueadmin.ListRetrying)
}

// RetryNow makes messages ready at once, by the Refs that Retrying has yielded, and returns how many were still
// waiting. After a failure of a broker that number may be inexact. The extra delivery counts like any other.
//
// RetryNow also clears the crash count of a message that waits because of crashes. The message then runs beside others
// like a new one, and without Message.Suspect. With DurableLocks, RetryNow skips a message that an earlier leader may
// have locked.
//
// Errors: ErrInvalidRequest for a malformed Ref; ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) RetryNow(ctx context.Context, refs ...string) (int, error) {
	if _, err := parseRefsWithTopic(refs); err != nil {
		return 0, q.failed("retry messages of", err)
	}

	total := 0
	for some := range slices.Chunk(refs, queueadmin.RefsMax) {
		chosen, _ := parseRefsWithTopic(some) // all were checked above, so that a malformed Ref changes nothing
		n, err := q.retryChosen(ctx, chosen)
		total += n
		if err != nil {
			return total, q.failed("retry messages of", err)
		}
	}
	return total, nil
}

// RetryAllNow is RetryNow for all messages that Retrying would yield.
func (q *Queue) RetryAllNow(ctx context.Context) (int, error) {
	n, err := q.retryChosen(ctx, nil)
	return n, q.failed("retry messages of", err)
}

// retryChosen retries some messages, or all if chosen is nil. While a partition has no leader it repeats the request,
// but not for the partitions that are done: their messages may have failed again, and would use up their deliveries.
func (q *Queue) retryChosen(ctx context.Context, chosen queueadmin.ByPartition[[]int64]) (retried int, _ error) {
	const what = "retrying messages now" // names the feature in errors
	queue, _, err := q.lookUp(ctx, what)
	if err != nil {
		return 0, err
	}

	queue.Chosen = chosen
	queue.From = queueadmin.ByPartition[int64]{}
	const readOnly = false
	err = q.c.manage(ctx, what, readOnly, func(ctx context.Context, cluster *queueadmin.Cluster) error {
		results, err := cluster.Do(ctx, queueadmin.RetryNow, queue)
		if err != nil {
			return manageError(what, err)
		}
		for _, part := range results[queue.Name].Parts {
			retried += int(part.Changed)
			if !part.Unfinished {
				queue.From.Set(part.Topic, part.Index, -1) // the next attempt skips this partition
			}
		}
		return manageError(what, results[queue.Name].Error)
	})
	return retried, err
}

// parseRefsWithTopic returns the offsets that Refs of the form "topic:partition-offset" name.
func parseRefsWithTopic(refs []string) (queueadmin.ByPartition[[]int64], error) {
	chosen := queueadmin.ByPartition[[]int64]{}
	for _, ref := range refs {
		topic, rest, _ := strings.Cut(ref, ":")
		partition, offset, ok := parseRef(rest)
		if !ok || topic == "" {
			return nil, fmt.Errorf("%.300q is not the Ref of a message in a topic, such as mail:0-17: %w", ref, ErrInvalidRequest)
		}
		chosen.Set(topic, partition, append(chosen[topic][partition], offset))
	}
	return chosen, nil
}
