package mq

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file has the listed form of a message, reads lists from the brokers, and cancels delayed messages.
//
// The Ref of a delayed message or a dead letter is "partition-offset", within the topic that holds such messages. Any
// other Ref is "topic:partition-offset", because a queue has a topic for each priority.

// ListedMessage is an unfinished message or a dead letter of a queue. It cannot be settled.
type ListedMessage struct {
	// Some fields of Message depend on State:
	//
	//   - A delayed message goes to Topic and Partition at the time DeliverAt. It was last stored at Timestamp.
	//     A stored schedule is a delayed message with Repeat, and DeliverAt is its next tick.
	//   - A dead letter was at Topic, Partition and Offset. It was delivered Deliveries times, and dead-lettered at the
	//     time Timestamp.
	//   - Any other message is at Topic, Partition and Offset since Timestamp, and was delivered Deliveries times.
	//     Its DeliverAt is when its running delivery began, or when its retry is due, or else zero.
	Message
	// Ref names a delayed message for CancelDelayed, a dead letter for RedriveLetters and DropLetters, and any other
	// message for RetryNow and CancelListed, in any process.
	Ref string
	// Cause is the broker's explanation of why it dead-lettered the message. Reason is the handler's error, if that is
	// known.
	Cause, Reason string
	State         MessageState
	// OriginalTimestamp is the Timestamp that a dead letter had as a message. It is zero unless the message has an ID.
	OriginalTimestamp time.Time
}

// messageList yields messages. An error is the last value.
type messageList = iter.Seq2[*ListedMessage, error]

// listedStates has the state of all messages that an operation lists.
var listedStates = map[queueadmin.Op]MessageState{
	queueadmin.ListDelayed:  StateDelayed,
	queueadmin.FindDelayed:  StateDelayed,
	queueadmin.ListRunning:  StateRunning,
	queueadmin.ListRetrying: StateRetrying,
}

// listedMessage converts a message that an operation has found in a partition.
func listedMessage(op queueadmin.Op, place queueadmin.Place, in *queueadmin.Message) *ListedMessage {
	m := &ListedMessage{
		Ref: refOf(place.Index, in.First), Reason: in.LastError,
		Key: in.Key, Value: in.Value, Topic: in.Topic, Partition: in.Index, Priority: levelOf(in.Topic), Deliveries: in.Deliveries,
	}
	m.Repeat = scheduleOf(string(in.Repeat))
	m.State = cmp.Or(listedStates[op], MessageState(in.Status)) // in a list of several states, the broker names each
	if m.State != StateDelayed {
		m.Ref = place.Topic + ":" + m.Ref
		m.Offset = in.First
	}
	if in.Timestamp != 0 {
		m.Timestamp = time.UnixMilli(in.Timestamp)
	}
	if in.Due != 0 {
		m.DeliverAt = time.UnixMilli(in.Due)
	}

	for _, h := range in.Headers {
		m.readHeader(string(h.Key), h.Value)
	}
	m.clipHeaders()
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

// parseRefsWithoutTopic returns the offsets that Refs of the form "partition-offset" name, by partition, ascending.
func parseRefsWithoutTopic(refs []string) (map[int32][]int64, error) {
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

// Delayed yields the queue's delayed messages and schedules, in no particular order. A message that a broker moves
// meanwhile may be yielded twice, with the same Ref. Unlike Client.DelayedMessages it needs Read only on the queue's
// topics. An error ends the sequence. Errors: ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Delayed(ctx context.Context) iter.Seq2[*ListedMessage, error] {
	return q.listAll(ctx, "delayed", queueadmin.ListDelayed)
}

// listAll yields the queue's messages that an operation lists. kind describes them in errors.
func (q *Queue) listAll(ctx context.Context, kind string, op queueadmin.Op) messageList {
	return q.listSoonest(ctx, kind, op, 0)
}

// listSoonest is listAll with a value for queueadmin.Queue.Soonest.
func (q *Queue) listSoonest(ctx context.Context, kind string, op queueadmin.Op, soonest int) messageList {
	what := fmt.Sprintf("listing %s messages", kind)
	action := fmt.Sprintf("list the %s messages of", kind)
	return func(yield func(*ListedMessage, error) bool) {
		queue, _, err := q.lookUp(ctx, what)
		if err != nil {
			yield(nil, q.failed(action, err))
			return
		}
		queue.Soonest = soonest
		for m, err := range q.list(ctx, what, op, queue) {
			if !yield(m, q.failed(action, err)) {
				return
			}
		}
	}
}

// list asks all brokers for one page of messages after another. Each partition's part of a page has the offset at which
// its next page begins, or a negative one after the last page. what names the feature in errors.
func (q *Queue) list(ctx context.Context, what string, op queueadmin.Op, queue queueadmin.Queue) messageList {
	return func(yield func(*ListedMessage, error) bool) {
		queue.From = queueadmin.ByPartition[int64]{}
		ends := listEnds{}
		for more := true; more; {
			queue.Cursor = queue.From[delay.Topic] // lists of delayed messages read Cursor, and the others read From
			page, _, err := q.atAllBrokers(ctx, what, op, queue)
			if err != nil {
				yield(nil, err)
				return
			}

			more = false
			for _, part := range page.Parts {
				ends.cut(&part)
				queue.From.Set(part.Topic, part.Index, part.Cursor)
				more = more || part.Cursor >= 0
				for i := range part.Messages {
					if !yield(listedMessage(op, part.Place, &part.Messages[i]), nil) {
						return
					}
				}
			}
		}
	}
}

// listEnds has the first queueadmin.Part.End that each partition has reported.
type listEnds map[queueadmin.Place]int64

// cut takes the messages that have arrived since the first page out of a part, and ends the partition's list there.
func (ends listEnds) cut(part *queueadmin.Part) {
	if part.End == nil {
		return
	}
	end, known := ends[part.Place]
	if !known {
		end = *part.End
		ends[part.Place] = end
	}

	part.Messages = slices.DeleteFunc(part.Messages, func(m queueadmin.Message) bool { return m.First >= end })
	if part.Cursor >= end {
		part.Cursor = -1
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
	if _, err := parseRefsWithoutTopic(refs); err != nil {
		return 0, err
	}
	queue, _, err := q.lookUp(ctx, what)
	if err != nil {
		return 0, err
	}

	for some := range slices.Chunk(refs, queueadmin.RefsMax) {
		queue.Cancel, _ = parseRefsWithoutTopic(some) // all are checked above
		_, n, err := q.atAllBrokers(ctx, what, queueadmin.CancelDelayed, queue)
		cancelled += int(n)
		if err != nil {
			return cancelled, err
		}
	}
	return cancelled, nil
}
