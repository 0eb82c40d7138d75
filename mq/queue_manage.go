package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/relay"
	"github.com/vivarium-go/vivarium/mq/internal/queue/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// This file counts, lists, purges and deletes queues. A queue's state is spread over the brokers, so most operations go
// to all of them (package queueadmin), and are repeated until every partition's leader has responded.

// QueueInfo describes a queue, and counts its messages in all priorities and partitions. A message that changes its
// state during the count may be counted twice, but is not missed.
type QueueInfo struct {
	Name string
	// Topics has the topic of priority 0, or several if receivers of this name read different ones.
	Topics []string
	// Priorities is the number of levels that have a topic.
	Priorities  int
	DeadLetters string
	Paused      bool
	// Receivers counts the running calls of Receive and Messages. A killed one counts until its session ends.
	Receivers int

	// Ready messages wait for a receiver. The count includes duplicates and messages that will be blocked by their key,
	// until a fetch reaches them.
	Ready int64
	// Locked messages are being handled, or were fetched ahead.
	Locked int64
	// Retrying messages have failed or were postponed, and wait for their next delivery.
	Retrying int64
	// Blocked messages wait behind another of their key, or for the end of a transaction: their own, or an earlier one
	// in their partition.
	Blocked int64
	// Delayed messages are not due yet.
	Delayed int64
	// Dying messages are given up, and their dead letters are not written yet.
	Dying int64
	// Dead counts the queue's dead letters that were neither redriven nor dropped.
	Dead int64
	// Dropped counts the messages that the queue has lost since its last Purge or reset of offsets: those that it gave
	// up without a topic for dead letters, and the offsets that retention removed before it had finished them.
	Dropped int64
	// OldestLock is for how long the longest running delivery has lasted. It shows a handler that hangs.
	OldestLock time.Duration
	// Oldest is the age of the oldest message that is ready, locked, retrying or blocked, since it reached its topic.
	Oldest time.Duration
	// Estimated reports that the brokers have not yet read all of a long backlog. Later calls catch up.
	Estimated bool
	// Err says why the counts are incomplete, or is nil.
	Err error
}

// Unfinished returns how many messages the queue still has to deal with: all but the dead letters.
func (i QueueInfo) Unfinished() int64 {
	return i.Ready + i.Locked + i.Retrying + i.Blocked + i.Delayed + i.Dying
}

// Queues describes the named queues, or all queues and share groups that the client may describe, sorted by name. If a
// part of the cluster does not respond for ClientConfig.RequestTimeout, it returns what it has with an error, and
// QueueInfo.Err says which queues that concerns.
//
// Errors: ErrGroupIDNotFound; errors.ErrUnsupported on Apache Kafka, and beside a broker of an earlier release.
func (c *Client) Queues(ctx context.Context, names ...string) ([]QueueInfo, error) {
	var asked []queueadmin.Queue
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if name == "" {
			return nil, &OpError{Op: "count queues", Err: ErrInvalidGroupID}
		}
		asked = append(asked, queueadmin.Queue{Name: queueadmin.Name(name)})
	}
	infos, err := c.countQueues(ctx, asked...)
	if err != nil {
		err = &OpError{Op: "count queues", Err: err}
	}
	return infos, err
}

// Info is Client.Queues for this queue. If no receiver or declaration has set it up yet, Info counts what the first
// receiver would find.
func (q *Queue) Info(ctx context.Context) (QueueInfo, error) {
	if q.producer.isClosed() {
		return QueueInfo{}, ErrClosed
	}
	infos, err := q.c.countQueues(ctx, q.asConfigured())
	if len(infos) == 0 {
		return QueueInfo{Name: q.cfg.Name, Err: err}, q.failed("count", err)
	}
	return infos[0], q.failed("count", cmp.Or(infos[0].Err, err))
}

// asConfigured describes the queue by its local configuration, which brokers use where they have none stored.
func (q *Queue) asConfigured() queueadmin.Queue {
	return queueadmin.Queue{Name: queueadmin.Name(q.cfg.Name), Topics: q.topics[:1], DeadLetters: q.cfg.DeadLetters, Assumed: (*share.Filter)(&q.cfg.Filter)}
}

func (c *Client) countQueues(ctx context.Context, asked ...queueadmin.Queue) (infos []QueueInfo, _ error) {
	const what = "counting the messages of queues"
	var since time.Time
	err := c.manage(ctx, what, true, func(ctx context.Context, cluster *queueadmin.Cluster) error {
		counted, err := cluster.Count(ctx, asked...)
		infos, err = nil, manageError(what, err)
		for _, in := range counted {
			info := QueueInfo{
				Name: in.Name, DeadLetters: in.DeadLetters, Paused: in.Paused, Receivers: in.Receivers, Ready: in.Ready, Locked: in.Locked,
				Retrying: in.Retrying, Blocked: in.Blocked, Delayed: in.Delayed, Dying: in.Dying, Dead: in.Dead,
				Dropped: in.Dropped, OldestLock: time.Duration(in.LockMillis) * time.Millisecond,
				Oldest: time.Duration(in.OldestMillis) * time.Millisecond, Estimated: in.Estimated, Err: manageError(what, in.Error),
			}
			info.Topics, info.Priorities = in.Bases()
			if info.Err == nil && !in.Exists && len(in.Topics) == 0 {
				info.Err = ErrGroupIDNotFound
			}
			infos = append(infos, info)
			if info.Err != nil && (err == nil || !transport.Temporary(err)) {
				err = fmt.Errorf("queue %s: %w", info.Name, info.Err)
			}
		}
		if err != nil && c.lastsFor(&since, c.cfg.RequestTimeout) {
			return final(err)
		}
		return err
	})
	return infos, err
}

// manage calls attempt with the current brokers until it succeeds or fails permanently. what names the feature in
// errors. readOnly shortens the first attempt's timeout: a broker that is cut off has
// resigned, so its response is not needed.
func (c *Client) manage(ctx context.Context, what string, readOnly bool, attempt func(context.Context, *queueadmin.Cluster) error) error {
	return c.retry(ctx, func() error {
		conn, err := c.cluster.AnyConn(ctx)
		if err != nil {
			return err
		}
		if !conn.IsVivarium() || conn.SetVersion(new(kmsg.DescribeShareGroupOffsetsRequest)) != nil {
			return unsupported(what)
		}
		timeout := c.cfg.RequestTimeout
		if readOnly && len(c.cluster.View().Brokers) > 1 {
			timeout = min(timeout, 2*nonLeaderWait)
			readOnly = false
		}
		ctx, cancel := c.running().WithTimeout(ctx, timeout)
		defer cancel()
		err = attempt(ctx, &queueadmin.Cluster{Brokers: slices.Sorted(maps.Keys(c.cluster.View().Brokers)), Send: c.RoundTrip})
		if err != nil {
			c.cluster.RefreshSoon()
		}
		return err
	})
}

// manageError converts an error of package queueadmin, which may be a nil *queueadmin.Error.
func manageError(what string, err error) error {
	switch e, ok := err.(*queueadmin.Error); {
	case !ok:
		return err
	case e == nil:
		return nil
	case Error(e.Code) == ErrUnsupportedVersion:
		return unsupported(what)
	default:
		return fmt.Errorf("%s: %w", e.Text, Error(e.Code))
	}
}

// atAllBrokers sends an operation to all brokers, and retries until one attempt covers every partition. It returns that
// attempt's result, and how many messages all attempts have changed.
func (q *Queue) atAllBrokers(ctx context.Context, what string, op queueadmin.Op, queue queueadmin.Queue) (r *queueadmin.Result, changed int64, _ error) {
	if q.producer.isClosed() {
		return nil, 0, ErrClosed
	}
	err := q.c.manage(ctx, what, op == queueadmin.Describe, func(ctx context.Context, cluster *queueadmin.Cluster) error {
		results, err := cluster.Do(ctx, op, queue)
		if err != nil {
			return manageError(what, err)
		}
		r = results[queue.Name]
		for i := range r.Parts {
			changed += r.Parts[i].Changed
		}
		return manageError(what, r.Error)
	})
	return r, changed, err
}

// atCoordinator sends an operation to the coordinator of a group.
func (q *Queue) atCoordinator(ctx context.Context, what, group string, op queueadmin.Op, queue queueadmin.Queue) (r queueadmin.Result, _ error) {
	k := &groupClient{c: q.c, group: group, class: transport.ProduceClass}
	err := k.do(ctx, (&queueadmin.Request{Op: op, Queues: []queueadmin.Queue{queue}}).Message(), func(resp kmsg.Response) error {
		results, err := queueadmin.Results(resp)
		if err != nil || len(results) != 1 {
			return cmp.Or(manageError(what, err), ErrProtocol)
		}
		r = results[0]
		return manageError(what, r.Error)
	})
	return r, err
}

// tryAtCoordinator makes one attempt at an operation that replaces several requests. After an error the caller falls
// back to those requests.
func (q *Queue) tryAtCoordinator(ctx context.Context, op queueadmin.Op, queue queueadmin.Queue) error {
	conn, err := q.c.cluster.AnyConn(ctx)
	switch {
	case err != nil:
		return err
	case q.producer.isClosed():
		return ErrClosed
	case !conn.IsVivarium():
		return errors.ErrUnsupported
	}

	queue.Name = queueadmin.Name(q.cfg.Name)
	request := &queueadmin.Request{Op: op, Queues: []queueadmin.Queue{queue}}
	coordinator := &groupClient{c: q.c, group: q.cfg.Name, queue: true, class: transport.ProduceClass}
	return coordinator.once(ctx, 0, request.Message(), func(resp kmsg.Response) error {
		results, err := queueadmin.Results(resp)
		if err != nil || len(results) != 1 {
			return cmp.Or(manageError(string(op), err), ErrProtocol)
		}
		return manageError(string(op), results[0].Error)
	})
}

// lookUp returns the queue with the topics that the cluster has stored for it. If the cluster has none, lookUp uses the
// topics of the local configuration, and known is false.
func (q *Queue) lookUp(ctx context.Context, what string) (queue queueadmin.Queue, known bool, _ error) {
	queue = q.asConfigured()
	r, _, err := q.atAllBrokers(ctx, what, queueadmin.Describe, queueadmin.Queue{Name: queue.Name, DeadLetters: queue.DeadLetters})
	if known = err == nil && len(r.Definition.Topics) > 0; err == nil && !known {
		r, _, err = q.atAllBrokers(ctx, what, queueadmin.Describe, queue)
	}
	if err == nil {
		queue.Topics, queue.DeadLetters = r.Definition.Topics, r.Definition.DeadLetters
	}
	return queue, known, err
}

// Purge finishes the queue's messages without handling them, and returns their number: those that are ready, retrying,
// blocked by their key or delayed. It skips locked messages and dead letters, and works while receivers run. Messages
// that are sent during the call, or wait for a transaction, may be purged or not. A queue that is not set up yet is
// declared first.
//
// Other queues and consumer groups on the topic keep their messages, also the delayed ones. After a failure of a
// broker the number may be too low. Errors: ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Purge(ctx context.Context) (int64, error) {
	const what = "purging a queue"
	queue, known, err := q.lookUp(ctx, what)
	if err == nil && !known {
		err = q.Declare(ctx)
	}

	var users queueadmin.Result
	if err == nil {
		users, err = q.atCoordinator(ctx, what, q.cfg.Name, queueadmin.Users, queue)
	}
	total := int64(0)
	queue.Unused = users.Unused
	for _, op := range []queueadmin.Op{queueadmin.PurgeDelayed, queueadmin.Purge} { // Purge catches a message that becomes due meanwhile
		if err == nil {
			var n int64
			_, n, err = q.atAllBrokers(ctx, what, op, queue)
			total += n
		}
	}
	return total, q.failed("purge", err)
}

// Delete deletes the queue from the cluster: its progress, settings and delayed messages, and its topics with those of
// its priorities, dead letters and replies. It keeps and returns the topics that another queue or a consumer group
// uses, and those that no queue has created: they lack the configuration queue.owned=true. Their delayed messages
// still arrive, but for no queue of this name. Like any new queue, a later one of this name reads a kept topic from its
// oldest record. To empty a queue, call Purge.
//
// After a failure, call Delete again. A later Send or Receive creates the queue anew. Errors: ErrNonEmptyGroup while
// the queue has receivers; ErrClosed; errors.ErrUnsupported as for Client.Queues.
func (q *Queue) Delete(ctx context.Context) (kept []string, _ error) {
	kept, err := q.delete(ctx)
	return kept, q.failed("delete", err)
}

func (q *Queue) delete(ctx context.Context) (kept []string, _ error) {
	const what = "deleting a queue"
	if q.cfg.DeadLetters == "" {
		switch err := q.tryAtCoordinator(ctx, queueadmin.DeleteOrphan, queueadmin.Queue{Topics: q.topics[:1]}); {
		case err == nil:
			q.created.done.Store(false)
			q.deletesFinished.Store(false)
			return nil, nil
		case errors.Is(err, ErrNonEmptyGroup):
			return nil, err
		}
	}

	queue, _, err := q.lookUp(ctx, what)
	if err != nil {
		return nil, err
	}

	queue.Deleting = true
	all := queue
	all.Topics = slices.Clone(queue.Topics)
	for _, topic := range queue.Topics {
		if replies := topic + relay.RepliesSuffix; share.BaseTopic(topic) == topic && backend.CheckTopicName(replies) == "" {
			all.Topics = append(all.Topics, replies)
		}
	}

	if queue.DeadLetters != "" {
		all.Topics = append(all.Topics, queue.DeadLetters)
	}
	users, err := q.atCoordinator(ctx, what, q.cfg.Name, queueadmin.Users, all)
	if err != nil {
		return nil, err
	}

	queue.Unused = users.Unused
	if _, _, err := q.atAllBrokers(ctx, what, queueadmin.PurgeDelayed, queue); err != nil {
		return nil, err
	}
	// The group is deleted last, because a repeated call needs it to find the topics.
	for _, topic := range users.Unused {
		if base, ok := strings.CutSuffix(topic, relay.RepliesSuffix); ok && slices.Contains(users.Used, base) && !slices.Contains(queue.Topics, topic) {
			continue // a topic that is kept still needs its reply topic
		}
		if err := q.c.DeleteTopics(ctx, topic); err != nil && !errors.Is(err, ErrUnknownTopicOrPartition) {
			return nil, err
		}
	}

	q.created.done.Store(false)
	q.deletesFinished.Store(false)
	// Without dead letters the client needs no right on the group of redrives.
	if err := q.deleteRedriven(ctx); err != nil && (queue.DeadLetters != "" || !errors.Is(err, ErrGroupAuthorizationFailed)) {
		return nil, err
	}
	_, err = q.atCoordinator(ctx, what, q.cfg.Name, queueadmin.Delete, queueadmin.Queue{Name: queue.Name})
	return users.Used, err
}

// deleteRedriven deletes the group that holds the progress of redrives, but not a queue that has its name.
func (q *Queue) deleteRedriven(ctx context.Context) error {
	name := q.cfg.Name + share.RedriveSuffix
	if len(name) > backend.GroupNameMax {
		return nil
	}
	info, err := q.c.DescribeGroup(ctx, name)
	if err == nil && info.Type != "share" {
		err = q.c.DeleteGroups(ctx, name)
	}
	if errors.Is(err, ErrGroupIDNotFound) {
		return nil
	}
	return err
}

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
	const what = "listing delayed messages"
	return func(yield func(*ListedMessage, error) bool) {
		queue, _, err := q.lookUp(ctx, what)
		queue.Cursor = map[int32]int64{}
		for more := true; more && err == nil; {
			var r *queueadmin.Result
			if r, _, err = q.atAllBrokers(ctx, what, queueadmin.ListDelayed, queue); err != nil {
				break
			}
			more = false
			for _, part := range r.Parts {
				queue.Cursor[part.Index], more = part.Cursor, more || part.Cursor >= 0
				for _, d := range part.Messages {
					if !yield(listedMessage(refOf(part.Index, d.First), &d), nil) {
						return
					}
				}
			}
		}
		if err != nil {
			yield(nil, q.failed("list the delayed messages of", err))
		}
	}
}

// CancelDelayed cancels delayed messages of the queue by their ListedMessage.Ref, and returns how many were still
// waiting. They never reach their topic, so no other queue on the topic gets them either. After a failure of a broker
// the number may be too low. Errors: ErrInvalidRequest for a malformed Ref; ErrClosed; errors.ErrUnsupported as for
// Client.Queues.
func (q *Queue) CancelDelayed(ctx context.Context, refs ...string) (int, error) {
	const what = "cancelling delayed messages"
	var queue queueadmin.Queue
	_, err := parseRefs(refs)
	if err == nil {
		queue, _, err = q.lookUp(ctx, what)
	}
	total := 0
	for some := range slices.Chunk(refs, queueadmin.RefsMax) {
		if err == nil {
			var n int64
			queue.Cancel, _ = parseRefs(some)
			_, n, err = q.atAllBrokers(ctx, what, queueadmin.CancelDelayed, queue)
			total += int(n)
		}
	}
	return total, q.failed("cancel delayed messages of", err)
}
