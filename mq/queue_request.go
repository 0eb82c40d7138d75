package mq

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/singleflight"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/relay"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// A stored request is an ordinary message with a reply address. The client reads from that address before it sends the
// first request, so it misses no reply.
//
//  1. The client opens one inbox per topic, which reads a random partition of the reply topic from its end.
//  2. A request carries that partition, the inbox's random name and a request id.
//  3. A responder writes a reply or a rejection to the partition, and the inbox passes it to the waiting caller.
//  4. The request fails once every running queue whose filter matches has rejected it.

const (
	// headerReplyID identifies the request that a reply belongs to.
	headerReplyID = share.HeaderPrefix + "reply.id"
	// headerRejected replaces headerReplyID in a rejection, which clients of earlier releases therefore ignore. The key
	// of that record is the name of the queue, and its value the reason.
	headerRejected = share.HeaderPrefix + "reply.rejected"
)

// responderGrace is how long a request waits for a missing topic, which a responder that is starting may create.
const responderGrace = 750 * time.Millisecond

// ErrRejected means that the receivers of a request have given it up without a reply. The error has the text that the
// handler passed to Reject.
var ErrRejected = errors.New("mq: the request was rejected")

var errNotRequest = errors.New("the message was not sent with Request")

// Request sends a request to a topic and returns the first reply, which a receiver of a Queue on that topic sends with
// Message.Reply. ctx bounds the wait. Its deadline becomes the request's TTL unless the TTL is shorter, so that no
// receiver starts on an abandoned request. A request has no Delay and no Priority. Requests and replies are stored, and
// survive failures of brokers and responders; Relay.Request stores neither, and is faster.
//
// Replies travel through topic + ".replies", which is created with a retention of ten minutes if it is missing. The
// client reads it from the first request until it is closed, or one of the two topics is deleted. Errors:
//
//   - ErrRejected, when a handler has returned Reject or failed the last delivery, and no other queue that has a
//     receiver and wants the request can still reply;
//   - ErrUnknownTopicOrPartition, after 750 ms in which a responder that is starting may create the topic; after 5 s if
//     this client has a Queue on the topic or has sent requests to it;
//   - ctx's, joined with either of those; ErrClosed; those of Producer.Send.
func (c *Client) Request(ctx context.Context, topic string, request *Message) (reply *Message, err error) {
	w := newRequester()
	if _, known := c.inboxes.Load(topic); !known { // track the topic, so that c.missing below can report it
		tracked, untrack := context.WithCancel(context.Background())
		defer untrack()
		c.cluster.Track(tracked, false, nil, topic)
	}
	err = c.request(ctx, topic, request, w, func(m *Message, _ error) bool {
		reply = m
		return false
	})
	switch {
	case reply != nil:
		return reply, nil
	case err == nil:
		err = oneLine(ctx.Err(), w.rejection)
	}
	if ctx.Err() != nil && c.missing(topic) && !errors.Is(err, ErrUnknownTopicOrPartition) {
		err = oneLine(ErrUnknownTopicOrPartition, err)
	}
	return nil, &OpError{Op: "request from", Subject: topic, Err: err}
}

// RequestMany is like Request but yields every reply, until the loop is left or ctx ends: each queue on the topic gets
// the request, and a receiver may reply more than once. An error ends the sequence. Once the request is sent, the end
// of ctx is not an error. ErrRejected comes only if no queue has replied.
func (c *Client) RequestMany(ctx context.Context, topic string, request *Message) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		if err := c.request(ctx, topic, request, newRequester(), yield); err != nil {
			yield(nil, &OpError{Op: "request from", Subject: topic, Err: err})
		}
	}
}

// Reply replies to a request. For Client.Request it returns when the reply is replicated, and does not settle the
// request. For Relay.Request it returns as Relay.Publish does. A reply has no Delay and no Priority. Errors: the
// message is not a request; those of Producer.SendSync or Relay.Publish.
func (m *Message) Reply(ctx context.Context, reply *Message) (err error) {
	switch {
	case m.relayed != nil:
		return m.relayed.reply(ctx, m, reply)
	case m.lease == nil:
		return errNotReceived
	}
	q := m.lease.s.r.q
	reply, call := q.c.sending(ctx, OperationReply, m.Topic, reply)
	defer func() { call.end(err) }()
	r, err := m.replyRecord(m.lease.s.m.topic, reply)
	if err == nil {
		err = checkMessageSize(r)
	}
	if err != nil {
		return q.failed("reply in", err)
	}
	return q.producer.SendSync(ctx, r)
}

// tellRequester sends the rejection of a request that the verdict gives up. If that fails the requester waits until its
// context ends. Only Reject discloses the handler's error.
func (l *lease) tellRequester(v *verdict) {
	r, reason := l.s.r, "its last delivery has failed"
	if v.kind == share.Reject {
		reason = v.Reason
	}
	r.mu.Lock()
	held := l.state == leaseHanded
	r.mu.Unlock()
	record, err := l.message.replyRecord(l.s.m.topic, &Message{Key: []byte(r.q.cfg.Name), Value: []byte(reason)})
	if !held || err != nil {
		return
	}
	record.Headers[0].Key = headerRejected
	failed := func(_ *Record, err error) {
		if err != nil && !r.stopped() {
			r.q.c.cfg.Logger.Warn("a requester cannot be told that its request is given up", "queue", r.q.cfg.Name, "message", l.String(), "err", err)
		}
	}
	ctx, cancel := context.WithTimeout(r.ctx, closeTimeout)
	defer cancel()
	failed(record, r.q.producer.Send(ctx, record, failed))
}

// replyRecord addresses a reply to m, which came from topic. The request cannot choose the reply topic, because the
// responder writes there with its own permissions.
func (m *Message) replyRecord(topic string, reply *Message) (*Record, error) {
	number, id, _ := strings.Cut(m.replyTo, ":")
	partition, err := strconv.ParseUint(number, 10, 31)
	if err != nil {
		return nil, errNotRequest
	}
	r, err := reply.plainRecord(topic + relay.RepliesSuffix)
	if err == nil {
		r.Partition, r.Headers = int32(partition), append(r.Headers, Header{headerReplyID, []byte(id)})
	}
	return r, err
}

// plainRecord is like record, for a request or a reply.
func (m *Message) plainRecord(topic string) (*Record, error) {
	if m == nil {
		return nil, errNilMessage
	}
	if m.delayed() || m.Priority != 0 {
		return nil, errors.New("requests and replies have no Delay and no Priority")
	}
	return m.record(topic)
}

func (c *Client) request(ctx context.Context, topic string, request *Message, w *requester, yield func(*Message, error) bool) (err error) {
	var h hookedRequest
	request, h.call = c.sending(ctx, OperationRequest, topic, request)
	defer func() { h.end(ctx, err) }()
	r, err := request.plainRecord(topic)
	if err != nil {
		return err
	}
	in, err := c.inbox(ctx, topic)
	if err != nil {
		return err
	}
	if deadline, ok := ctx.Deadline(); ok && (request.TTL == 0 || time.Until(deadline) < request.TTL) {
		r.Headers = append(r.Headers, numberHeader(share.HeaderTTL, max(millisUp(time.Until(deadline)), 1)))
	}
	w.headers = r.Headers
	return in.request(ctx, in.producer, r, w, func(m *Message, _ error) bool { h.replied = true; return yield(m, nil) })
}

// request sends a record with the inbox's reply address, and yields the replies. It ends the use that Client.inbox
// has begun.
func (in *inbox) request(ctx context.Context, producer *Producer, r *Record, w *requester, yield func(*Message, error) bool) error {
	defer in.release()
	id := in.expect(w)
	defer in.forget(w)
	if in.closed.Load() {
		return ErrClosed
	}
	r.Headers = append(r.Headers, Header{headerReplyTo, strconv.AppendUint([]byte(in.address+in.name), id, 10)})
	if err := checkMessageSize(r); err != nil {
		return err
	}
	err := producer.Send(ctx, r, func(_ *Record, err error) {
		if err != nil {
			in.deliver(id, nil, err)
		}
	})
	if err != nil {
		return err
	}
	return in.await(ctx, w, yield)
}

// inbox sends a client's requests to one topic, and reads one partition of the reply topic.
type inbox struct {
	topic    string
	producer *Producer
	consumer *Consumer
	address  string // prefix of headerReplyTo
	name     string // prefix of its request ids
	closed   atomic.Bool
	replies  TopicPartition
	again    redeclarer
	lookups  singleflight.Group // of the topic's responders
	requesters
	// requesters.mu guards these fields. uses counts the running calls. retired is set when the inbox has ended because
	// a topic was deleted.
	uses    int
	retired bool
}

// inbox returns the inbox for a topic, for one call of request. Its producer and consumer end with the client, or when
// one of its topics is deleted and no request waits.
func (c *Client) inbox(ctx context.Context, topic string) (*inbox, error) {
	if known, ok := c.inboxes.Load(topic); ok && known.(*inbox).use() {
		in := known.(*inbox)
		usable, err := in.check(ctx)
		if usable && err == nil {
			return in, nil
		}
		in.release()
		if err != nil {
			return nil, err
		}
		if c.inboxes.CompareAndDelete(topic, in) {
			_, _ = in.consumer.Close(), in.producer.Close()
		}
	}
	if err := c.checkRequestTopic(ctx, topic); err != nil {
		return nil, err
	}
	producer, err := c.NewProducer(ProducerConfig{Partitioner: messagePartitioner, DisableHooks: true})
	if err != nil {
		return nil, err
	}
	in := &inbox{topic: topic, producer: producer, name: rand.Text(), uses: 1}
	if err := in.open(ctx, c, topic); err != nil {
		return nil, errors.Join(err, producer.Close())
	}
	if _, lost := c.inboxes.LoadOrStore(topic, in); lost {
		_, _ = producer.Close(), in.consumer.Close()
		return c.inbox(ctx, topic)
	}
	if !c.pool.Go(in.run) {
		in.close()
	}
	return in, nil
}

// checkRequestTopic returns an error if the brokers say for responderGrace that a topic does not exist. It leaves other
// failures to the producer. It also returns nil if a queue of this client may be about to create the topic.
func (c *Client) checkRequestTopic(ctx context.Context, topic string) error {
	if err := checkTopicNames(topic); err != nil {
		return err
	}
	var since time.Time
	for {
		resp, err := c.cluster.Metadata(ctx, []string{topic}, false)
		missing := err == nil && len(resp.Topics) == 1 && Error(resp.Topics[0].ErrorCode) == ErrUnknownTopicOrPartition
		switch {
		case ctx.Err() != nil && !since.IsZero():
			return oneLine(ErrUnknownTopicOrPartition, ctx.Err())
		case !missing || c.hasQueueOn(topic):
			return nil
		case since.IsZero():
			since = time.Now()
		case time.Since(since) >= responderGrace:
			return ErrUnknownTopicOrPartition
		}
		_ = c.sleep(ctx, responderGrace/15) // the next round sees the end of ctx
	}
}

func (c *Client) hasQueueOn(topic string) bool {
	return slices.ContainsFunc(childrenOf[*Queue](c), func(q *Queue) bool { return q.cfg.Topic == topic })
}

// open positions the consumer at the end of the reply topic, before the first request is sent.
func (in *inbox) open(ctx context.Context, c *Client, topic string) error {
	if _, err := in.producer.topic(ctx, topic); err != nil {
		return err
	}
	replies := topic + relay.RepliesSuffix
	in.replies.Topic = replies
	if err := in.declare(ctx); err != nil {
		return err
	}
	return c.retry(ctx, func() error {
		ends, err := c.ListOffsets(ctx, replies, OffsetLatest)
		if len(ends) == 0 {
			return oneLine(err, ErrLeaderNotAvailable)
		}
		index := slices.Collect(maps.Keys(ends))[c.random.intN(len(ends))]
		in.replies.Partition = index
		in.address = strconv.Itoa(int(index)) + ":"
		in.consumer, err = c.NewConsumer(ConsumerConfig{Partitions: map[TopicPartition]int64{{replies, index}: ends[index].Offset}, DisableHooks: true})
		return err
	})
}

func (in *inbox) declare(ctx context.Context) error {
	return in.producer.c.ensureOwnedTopic(ctx, in.replies.Topic, map[string]string{"retention.ms": "600000", "segment.ms": "600000"})
}

// check creates the reply topic again if it was deleted, and reports whether it still has the inbox's partition.
func (in *inbox) check(ctx context.Context) (usable bool, err error) {
	c := in.producer.c
	if c.missing(in.replies.Topic) {
		if err = in.declare(ctx); err == nil {
			err = c.cluster.Refresh(ctx, in.replies.Topic)
		}
	}
	t := c.cluster.View().Topics.Get(in.replies.Topic)
	return t == nil || len(t.Partitions) == 0 || int(in.replies.Partition) < len(t.Partitions), err
}

// metadataChanged creates a deleted reply topic for the requests that wait.
func (in *inbox) metadataChanged() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if c := in.producer.c; len(in.waiting) > 0 && c.missing(in.replies.Topic) {
		in.again.start(in.producer.ctx, c, []string{in.replies.Topic}, in.declare)
	}
	in.retireLocked()
}

// use begins a use, unless the inbox has ended.
func (in *inbox) use() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.uses++
	return !in.retired
}

func (in *inbox) release() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.uses--
	in.retireLocked()
}

// retireLocked ends an inbox that is not in use if one of its topics is deleted.
func (in *inbox) retireLocked() {
	if c := in.producer.c; in.uses == 0 && !in.retired && c.missing(in.topic, in.replies.Topic) {
		in.retired = true
		c.inboxes.CompareAndDelete(in.topic, in)
		c.pool.Go(func() { _, _ = in.consumer.Close(), in.producer.Close() })
	}
}

func (in *inbox) run() {
	defer in.close()
	in.producer.c.cluster.Track(in.producer.ctx, false, in.metadataChanged, in.topic, in.replies.Topic)
	for r, err := range in.consumer.Records(context.Background()) {
		if bad, ok := errors.AsType[*UnreadableError](err); ok {
			_ = in.consumer.Seek(bad.TopicPartition, bad.Next) // cannot fail: the partition is assigned
		} else if err != nil {
			if !transport.Temporary(err) {
				in.fail(err)
			}
		} else if id, _ := r.Header(headerReplyID); strings.HasPrefix(string(id), in.name) {
			m := &Message{Key: r.Key, Value: r.Value, Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Timestamp: r.Timestamp}
			for _, h := range r.Headers {
				m.readHeader(h.Key, h.Value)
			}
			number, _ := strconv.ParseUint(string(id[len(in.name):]), 10, 64)
			in.deliver(number, m, nil)
		} else if id, _ := r.Header(headerRejected); strings.HasPrefix(string(id), in.name) {
			number, _ := strconv.ParseUint(string(id[len(in.name):]), 10, 64)
			if in.noteRejection(number, string(r.Key), string(r.Value)) {
				in.producer.c.pool.Go(func() { in.failIfAllRejected(number) })
			}
		}
	}
}

// noteRejection records a queue's rejection of a request that still waits for its first reply. It reports whether the
// rejection is new.
func (in *inbox) noteRejection(id uint64, queue, reason string) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	w := in.waiting[id]
	if w == nil || w.replied || slices.Contains(w.rejectedBy, queue) {
		return false
	}
	w.rejectedBy = append(w.rejectedBy, queue)
	w.rejection = oneLine(w.rejection, fmt.Errorf("%w by queue %.100q: %s", ErrRejected, queue, reason))
	return true
}

// failIfAllRejected ends a request to which no queue can reply any more. If the cluster does not say which queues the
// topic has, the request goes on waiting.
func (in *inbox) failIfAllRejected(id uint64) {
	c := in.producer.c
	found, err, _ := in.lookups.Do("", func() (any, error) { return c.responders(in.producer.ctx, in.topic) })
	in.mu.Lock()
	defer in.mu.Unlock()
	w := in.waiting[id]
	if err != nil || w == nil || w.replied {
		return
	}
	headers := encodedHeaders(w.headers)
	for queue, filter := range found.(map[string]share.Filter) {
		if !slices.Contains(w.rejectedBy, queue) && filter.Matches(share.SubjectOf(headers), headers) {
			return
		}
	}
	w.err = w.rejection
	wake.Up(w.wake)
}

// encodedHeaders returns the headers of a record that was sent, as a filter reads them.
func encodedHeaders(headers []Header) batch.Headers {
	var b batch.Builder
	all := make([]batch.RecordHeader, len(headers))
	for i, h := range headers {
		all[i] = batch.RecordHeader(h)
	}
	_ = b.Append(0, nil, nil, all) // they have fitted a batch before
	r := b.Records()
	r.Next()
	return r.Record().Headers
}

// responders returns the share groups that have a member on a topic, as far as the client may see them, with their
// filters. If the client may not read a group's settings, the group gets a filter that matches everything.
func (c *Client) responders(ctx context.Context, topic string) (map[string]share.Filter, error) {
	found := map[string]share.Filter{}
	err := c.retry(ctx, func() error {
		err := c.eachCoordinator(ctx, func(ctx context.Context, id int32) error { return c.addResponders(ctx, id, topic, found) })
		if err != nil {
			c.cluster.RefreshSoon()
		}
		return err
	})
	for name := range found {
		entries, _ := c.DescribeGroupConfigs(ctx, name)
		found[name], _ = share.ParseFilter(byName(entries)[share.KeyFilter].Value)
	}
	return found, err
}

// addResponders adds to found the responding groups that one broker coordinates.
func (c *Client) addResponders(ctx context.Context, broker int32, topic string, found map[string]share.Filter) error {
	resp, err := c.cluster.Request(ctx, broker, transport.QuickClass, &kmsg.ListGroupsRequest{TypesFilter: []string{"share"}, StatesFilter: []string{"Stable"}}, 0)
	if err != nil {
		return err
	}
	listed, req := resp.(*kmsg.ListGroupsResponse), kmsg.NewPtrShareGroupDescribeRequest()
	for _, g := range listed.Groups {
		req.GroupIDs = append(req.GroupIDs, g.Group)
	}
	if listed.ErrorCode != 0 || len(req.GroupIDs) == 0 {
		return codeError(listed.ErrorCode)
	}
	if resp, err = c.cluster.Request(ctx, broker, transport.QuickClass, req, 0); err != nil {
		return err
	}
	for _, g := range resp.(*kmsg.ShareGroupDescribeResponse).Groups {
		if code := Error(g.ErrorCode); code != 0 && code.Retriable() {
			return code
		}
		for _, m := range g.Members {
			if slices.Contains(m.SubscribedTopicNames, topic) {
				found[g.GroupID] = share.Filter{}
			}
		}
	}
	return nil
}

func (in *inbox) close() {
	in.closed.Store(true)
	in.fail(ErrClosed)
}

// repliesMax bounds the replies to one request that wait to be yielded.
const repliesMax = 10_000

// requesters holds the callers that wait for replies, by request id. The zero value is empty.
type requesters struct {
	ids     atomic.Uint64
	mu      sync.Mutex
	waiting map[uint64]*requester
}

// requester waits for the replies to one request.
type requester struct {
	id      uint64
	wake    chan struct{}
	replies []*Message
	err     error
	replied bool
	// Only stored requests have these: the request's headers, the queues that have given it up, and their reasons.
	headers    []Header
	rejectedBy []string
	rejection  error
}

func newRequester() *requester { return &requester{wake: make(chan struct{}, 1)} }

// expect registers w and returns its request id, which is never 0.
func (a *requesters) expect(w *requester) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waiting == nil {
		a.waiting = map[uint64]*requester{}
	}
	w.id = a.ids.Add(1)
	a.waiting[w.id] = w
	return w.id
}

func (a *requesters) forget(w *requester) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, w.id)
}

// await yields replies until an error is delivered, which it returns, or until the loop is left or ctx ends.
func (a *requesters) await(ctx context.Context, w *requester, yield func(*Message, error) bool) (err error) {
	for err == nil {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return nil
		}
		a.mu.Lock()
		replies := w.replies
		w.replies, err = nil, w.err
		a.mu.Unlock()
		for _, m := range replies {
			if !yield(m, nil) {
				return nil
			}
		}
	}
	return err
}

// deliver passes a reply or an error to the caller that waits for id, if there still is one.
func (a *requesters) deliver(id uint64, reply *Message, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	w := a.waiting[id]
	switch {
	case w == nil:
		return
	case err != nil:
		w.err = err
	case len(w.replies) == repliesMax:
		w.err = fmt.Errorf("more than %d replies wait for the loop", repliesMax)
	default:
		w.replies, w.replied = append(w.replies, reply), true
	}
	wake.Up(w.wake)
}

// fail passes an error to all waiting callers.
func (a *requesters) fail(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, w := range a.waiting {
		w.err = err
		wake.Up(w.wake)
	}
}
