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

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/relay"
	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// headerReplyID identifies the request that a reply belongs to.
const headerReplyID = share.HeaderPrefix + "reply.id"

var errNotRequest = errors.New("the message was not sent with Request")

// Request sends a request to a topic and returns the first reply, which a receiver of a Queue on that topic sends with
// Message.Reply. ctx bounds the wait. Its deadline becomes the request's TTL unless the TTL is shorter, so that no
// receiver starts on an abandoned request. A request has no Delay and no Priority. Requests and replies are stored, and
// survive failures of brokers and responders; Relay.Request stores neither, and is faster.
//
// Replies travel through topic + ".replies", which is created with a retention of ten minutes if it is missing. The
// client reads it from the first request until it is closed. Errors: ctx's, ErrClosed, those of Producer.Send.
func (c *Client) Request(ctx context.Context, topic string, request *Message) (*Message, error) {
	for reply, err := range c.RequestMany(ctx, topic, request) {
		return reply, err
	}
	return nil, &OpError{Op: "request from", Subject: topic, Err: ctx.Err()}
}

// RequestMany is like Request but yields every reply, until the loop is left or ctx ends: each queue on the topic gets
// the request, and a receiver may reply more than once. An error ends the sequence. Once the request is sent, the end
// of ctx is not an error.
func (c *Client) RequestMany(ctx context.Context, topic string, request *Message) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		if err := c.request(ctx, topic, request, yield); err != nil {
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
		return nil, errors.New("questions and answers have no Delay and no Priority")
	}
	return m.record(topic)
}

func (c *Client) request(ctx context.Context, topic string, request *Message, yield func(*Message, error) bool) (err error) {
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
	return in.request(ctx, in.producer, r, func(m *Message, _ error) bool { h.replied = true; return yield(m, nil) })
}

// request sends a record with the inbox's reply address, and yields the replies.
func (in *inbox) request(ctx context.Context, producer *Producer, r *Record, yield func(*Message, error) bool) error {
	w := newRequester()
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
	producer *Producer
	consumer *Consumer
	address  string // prefix of headerReplyTo
	name     string // prefix of its request ids
	closed   atomic.Bool
	replies  TopicPartition
	again    redeclarer
	requesters
}

// inbox returns the inbox for a topic. Its producer and consumer end with the client.
func (c *Client) inbox(ctx context.Context, topic string) (*inbox, error) {
	if known, ok := c.inboxes.Load(topic); ok {
		in := known.(*inbox)
		if usable, err := in.check(ctx); usable || err != nil {
			return in, err
		}
		if c.inboxes.CompareAndDelete(topic, in) {
			_, _ = in.consumer.Close(), in.producer.Close()
		}
	}
	producer, err := c.NewProducer(ProducerConfig{Partitioner: messagePartitioner, DisableHooks: true})
	if err != nil {
		return nil, err
	}
	in := &inbox{producer: producer, name: rand.Text()}
	if err := in.open(ctx, c, topic); err != nil {
		return nil, errors.Join(err, producer.Close())
	}
	if other, lost := c.inboxes.LoadOrStore(topic, in); lost {
		return other.(*inbox), errors.Join(producer.Close(), in.consumer.Close())
	}
	if !c.pool.Go(in.run) {
		in.close()
	}
	return in, nil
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
	return in.producer.c.ensureTopic(ctx, in.replies.Topic, map[string]string{"retention.ms": "600000", "segment.ms": "600000"})
}

// check creates the reply topic again if it was deleted, and reports whether it still has the inbox's partition.
func (in *inbox) check(ctx context.Context) (usable bool, err error) {
	c := in.producer.c
	if c.missing(in.replies.Topic) {
		if err = in.declare(ctx); err == nil {
			err = c.cluster.Refresh(ctx)
		}
	}
	t := c.cluster.View().Topics[in.replies.Topic]
	return t == nil || len(t.Partitions) == 0 || int(in.replies.Partition) < len(t.Partitions), err
}

// metadataChanged creates a deleted reply topic for the requests that wait.
func (in *inbox) metadataChanged() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if c := in.producer.c; len(in.waiting) > 0 && c.missing(in.replies.Topic) {
		in.again.start(in.producer.ctx, c, in.declare)
	}
}

func (in *inbox) run() {
	defer in.close()
	in.producer.c.cluster.Subscribe(in.producer.ctx, in.metadataChanged)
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
		}
	}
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
		w.err = fmt.Errorf("more than %d answers wait for the loop", repliesMax)
	default:
		w.replies = append(w.replies, reply)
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
