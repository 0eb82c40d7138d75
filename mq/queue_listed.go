package mq

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/queue/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// This file has the listed form of a message, and lists and cancels delayed messages.

// ListedMessage is a delayed, running or retrying message, or a dead letter, of a queue. It cannot be settled.
type ListedMessage struct {
	// Message has the Topic and Partition that a delayed message goes to, and in DeliverAt when. For a dead letter
	// Topic, Partition and Offset say where the message was, Deliveries how often it was delivered, and Timestamp when
	// it was given up. A running or retrying message has its place and Deliveries too, and no Timestamp.
	Message
	// Ref names the message for CancelDelayed or RetryNow, or the letter for RedriveLetters and DropLetters, in any
	// process.
	Ref string
	// Cause is the broker's sentence on why it gave the message up. Reason is the handler's error, if that is known.
	Cause, Reason string
}

func listedMessage(ref string, in *queueadmin.Message) *ListedMessage {
	m := &ListedMessage{Ref: ref, Reason: in.LastError, Message: Message{
		Key: in.Key, Value: in.Value, Topic: in.Topic, Partition: in.Index, Priority: levelOf(in.Topic),
		DeliverAt: time.UnixMilli(in.Due), Deliveries: in.Deliveries,
	}}
	for _, h := range in.Headers {
		m.readHeader(string(h.Key), h.Value)
	}
	return m
}

func refOf(partition int32, offset int64) string { return fmt.Sprintf("%d-%d", partition, offset) }

// parseRef undoes refOf.
func parseRef(ref string) (_ int32, _ int64, ok bool) {
	left, right, _ := strings.Cut(ref, "-")
	partition, errPartition := strconv.ParseUint(left, 10, 31)
	offset, errOffset := strconv.ParseUint(right, 10, 62)
	return int32(partition), int64(offset), errPartition == nil && errOffset == nil
}

// parseRefs returns the offsets of some values of ListedMessage.Ref by partition, ascending.
func parseRefs(refs []string) (map[int32][]int64, error) {
	offsets := map[int32][]int64{}
	for _, ref := range refs {
		partition, offset, ok := parseRef(ref)
		if !ok {
			return nil, fmt.Errorf("%.40q is not the Ref of a listed message, such as 0-17: %w", ref, ErrInvalidRequest)
		}
		offsets[partition] = append(offsets[partition], offset)
	}
	for partition, list := range offsets {
		slices.Sort(list)
		offsets[partition] = slices.Compact(list)
	}
	return offsets, nil
}

// levelOf returns the priority of a topic.
func levelOf(topic string) int {
	_, level := share.SplitLevel(topic)
	return level
}

// Delayed yields the queue's delayed messages, in no particular order. One that a broker moves meanwhile may come
// twice, with the same Ref. Unlike Client.DelayedMessages it needs Read only on the queue's topics. An error is the
// last value. Errors: ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Delayed(ctx context.Context) iter.Seq2[*ListedMessage, error] {
	return func(yield func(*ListedMessage, error) bool) {
		if err := q.listDelayed(ctx, yield); err != nil {
			yield(nil, q.failed("list the delayed messages of", err))
		}
	}
}

// listDelayed yields messages page by page, until every partition has returned a negative cursor.
func (q *Queue) listDelayed(ctx context.Context, yield func(*ListedMessage, error) bool) error {
	const what = "listing delayed messages"
	queue, _, err := q.lookUp(ctx, what)
	if err != nil {
		return err
	}

	queue.Cursor = map[int32]int64{}
	for {
		page, _, err := q.atAllBrokers(ctx, what, queueadmin.ListDelayed, queue)
		if err != nil {
			return err
		}
		for _, part := range page.Parts {
			queue.Cursor[part.Index] = part.Cursor
			for _, m := range part.Messages {
				if !yield(listedMessage(refOf(part.Index, m.First), &m), nil) {
					return nil
				}
			}
		}
		if !slices.ContainsFunc(page.Parts, func(part queueadmin.Part) bool { return part.Cursor >= 0 }) {
			return nil
		}
	}
}

// CancelDelayed cancels delayed messages of the queue by their ListedMessage.Ref, and returns how many were still
// waiting. They never reach their topic, so no other queue on the topic gets them either. After a failure of a broker
// the number may be too low. Errors: ErrInvalidRequest for a malformed Ref; ErrClosed; errors.ErrUnsupported as for
// Client.Queues.
func (q *Queue) CancelDelayed(ctx context.Context, refs ...string) (int, error) {
	cancelled, err := q.cancelDelayed(ctx, refs)
	return cancelled, q.failed("cancel delayed messages of", err)
}

func (q *Queue) cancelDelayed(ctx context.Context, refs []string) (cancelled int, _ error) {
	const what = "cancelling delayed messages"
	if _, err := parseRefs(refs); err != nil {
		return 0, err
	}
	queue, _, err := q.lookUp(ctx, what)
	if err != nil {
		return 0, err
	}

	for some := range slices.Chunk(refs, queueadmin.RefsMax) {
		queue.Cancel, _ = parseRefs(some) // all are checked above
		_, n, err := q.atAllBrokers(ctx, what, queueadmin.CancelDelayed, queue)
		cancelled += int(n)
		if err != nil {
			return cancelled, err
		}
	}
	return cancelled, nil
}
