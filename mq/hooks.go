package mq

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
)

// This file calls ClientConfig.OnSend and OnHandle, by which programs trace and measure. A hook is called when an
// operation begins, and returns a function that must be called exactly once with the outcome. A hookCall holds that
// function meanwhile, for each of the ways to send and to handle.

// Operation describes one record or message that is sent or handled, for ClientConfig.OnSend and OnHandle. A hook may
// change Headers, and keep the Operation until its done function returns. The other fields are for reading.
type Operation struct {
	Kind OperationKind
	// Topic is the topic that is written or read. For a reply it is the topic of the request.
	Topic string
	// Group is the name of the consumer group, queue or subscription group that handles. It is empty in OnSend.
	Group string
	// Partition and Offset are -1 where they are not known. In OnSend they are known once done is called without an
	// error, except for delayed and relayed messages, requests and replies.
	Partition int32
	Offset    int64
	// Key and Value must not be modified. Those of OnSend are valid only until the hook returns.
	Key, Value []byte
	// Subject and ID are those of a Message.
	Subject, ID string
	// Deliveries counts the attempts at handling, including this one. It is 0 where nothing counts them.
	Deliveries int
	// Headers is a copy. What the hook leaves in it is sent, or given to the handler.
	Headers HeaderCarrier
}

// OperationKind says how a record or message travels. Its values are fit for labels of metrics and names of spans.
type OperationKind string

// The kinds are the same for sending and handling.
const (
	OperationRecord  OperationKind = "record"  // Producer, Transaction, Consumer
	OperationQueue   OperationKind = "queue"   // Queue
	OperationRelay   OperationKind = "relay"   // Relay.Publish, Subscription
	OperationRequest OperationKind = "request" // Request and RequestMany, of Client and of Relay
	OperationReply   OperationKind = "reply"   // Message.Reply
)

// HeaderCarrier gives headers the methods of OpenTelemetry's TextMapCarrier. To use it on a Record or a Message, write
// (*mq.HeaderCarrier)(&r.Headers).
type HeaderCarrier []Header

// Get returns the value of the last header with the key, or "" if there is none.
func (c *HeaderCarrier) Get(key string) string {
	value, _ := (&Record{Headers: *c}).Header(key)
	return string(value)
}

// Set replaces all headers with the key by one. It makes a new slice, since records may share the old one.
func (c *HeaderCarrier) Set(key, value string) {
	others := slices.DeleteFunc(append(make([]Header, 0, len(*c)+1), *c...), func(h Header) bool { return h.Key == key })
	*c = append(others, Header{key, []byte(value)})
}

// Keys returns each key once, sorted.
func (c *HeaderCarrier) Keys() []string {
	keys := make([]string, len(*c))
	for i, h := range *c {
		keys[i] = h.Key
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

func (r *Record) operation() Operation {
	return Operation{Kind: OperationRecord, Topic: r.Topic, Key: r.Key, Value: r.Value, Headers: slices.Clone(r.Headers)}
}

func (m *Message) operation(kind OperationKind, topic string) Operation {
	return Operation{Kind: kind, Topic: topic, Key: m.Key, Value: m.Value, Subject: m.Subject, ID: m.ID, Headers: slices.Clone(m.Headers)}
}

// hookCall is an operation that a hook has seen begin. Nil stands for no hook.
type hookCall struct {
	op    Operation
	ctx   context.Context // the result of OnHandle
	done  func(error)
	ended atomic.Bool
}

// end tells the hook the outcome. Only the first call counts.
func (h *hookCall) end(err error) {
	if h != nil && h.done != nil && !h.ended.Swap(true) {
		h.done(err)
	}
}

// endSend is end for a record that the producer has finished with.
func (h *hookCall) endSend(r *Record, err error) {
	if err == nil && r.Topic == h.op.Topic { // a delayed message waits in another topic
		h.op.Partition = r.Partition
		h.op.Offset = r.Offset
	}
	h.end(err)
}

var errNoReturn = errors.New("mq: the function has panicked or ended its goroutine")

// around calls fn, and passes its result to the hook. If fn panics or exits its goroutine, around reports errNoReturn.
func (h *hookCall) around(fn func() error) (err error) {
	err = errNoReturn
	defer func() { h.end(err) }()
	return fn()
}

// beginSend calls OnSend, which must be set.
func (c *Client) beginSend(ctx context.Context, op Operation) *hookCall {
	op.Partition = -1
	op.Offset = -1
	h := &hookCall{op: op}
	h.done = c.cfg.OnSend(ctx, &h.op)
	return h
}

// beginSendMessage calls OnSend if it is set, and returns the message to send in place of m.
func (c *Client) beginSendMessage(ctx context.Context, kind OperationKind, topic string, m *Message) (*Message, *hookCall) {
	if c.cfg.OnSend == nil || m == nil {
		return m, nil
	}
	h, out := c.beginSend(ctx, m.operation(kind, topic)), *m
	out.Headers = h.op.Headers
	return &out, h
}

// hookCalls has one call for each record of a batch, or is nil without a hook.
type hookCalls []*hookCall

func (calls hookCalls) end(err error) {
	for _, h := range calls {
		h.end(err)
	}
}

// beginSends is Client.beginSendMessage for the messages of one Send.
func (q *Queue) beginSends(ctx context.Context, messages []*Message) ([]*Message, hookCalls) {
	if q.c.cfg.OnSend == nil {
		return messages, nil
	}
	out := make([]*Message, len(messages))
	calls := make(hookCalls, len(messages))
	for i, m := range messages {
		topic := q.cfg.Topic
		if m != nil && m.Priority > 0 && m.Priority < len(q.topics) {
			topic = q.topics[m.Priority]
		}
		out[i], calls[i] = q.c.beginSendMessage(ctx, OperationQueue, topic, m)
	}
	return out, calls
}

// sendHooked is Send with OnSend.
func (p *Producer) sendHooked(ctx context.Context, r *Record, done func(*Record, error)) error {
	h := p.c.beginSend(ctx, r.operation())
	err := p.send(ctx, r, h.op.Headers, producerEntry{record: r, done: func(r *Record, err error) {
		h.endSend(r, err)
		if done != nil {
			done(r, err)
		}
	}})
	if err != nil {
		h.end(err)
	}
	return err
}

// sendSyncHooked is SendSync that ends each record's call with that record's outcome.
func (p *Producer) sendSyncHooked(ctx context.Context, records []*Record, calls hookCalls) error {
	waits := make([]*syncWait, len(records))
	for i, r := range records {
		headers := r.Headers // a message's record already has the hook's headers
		if op := &calls[i].op; op.Kind == OperationRecord {
			headers = op.Headers
		}
		waits[i] = p.syncWaitPool.Get().(*syncWait)
		waits[i].prepare(1)
		if err := p.send(ctx, r, headers, producerEntry{record: r, wait: waits[i]}); err != nil {
			waits[i].finish(err)
		}
	}

	var all syncWait
	var unknown error
	for i, w := range waits {
		if !w.await(ctx) {
			unknown = unknownOutcome(ctx.Err())
			calls[i].end(unknown)
			continue
		}
		calls[i].endSend(records[i], w.err())
		all.errs = append(all.errs, w.errs...)
		p.syncWaitPool.Put(w)
	}
	return cmp.Or(unknown, all.err())
}

// hookedRequest is a request whose call of OnSend lasts until the last reply has been yielded.
type hookedRequest struct {
	call    *hookCall
	replied bool
}

// end takes the result of the request. Without any reply, the end of ctx is a failure.
func (h *hookedRequest) end(ctx context.Context, err error) {
	if !h.replied {
		err = cmp.Or(err, ctx.Err())
	}
	h.call.end(err)
}

// beginHandle calls OnHandle, which must be set.
func (c *Client) beginHandle(ctx context.Context, op Operation) *hookCall {
	h := &hookCall{op: op}
	if h.ctx, h.done = c.cfg.OnHandle(ctx, &h.op); h.ctx == nil {
		h.ctx = ctx
	}
	return h
}

// beginHandleMessage calls OnHandle for a received message, if it is set.
func (c *Client) beginHandleMessage(ctx context.Context, kind OperationKind, group string, m *Message) *hookCall {
	if c.cfg.OnHandle == nil {
		return nil
	}
	if m.replyTo != "" || (m.relayed != nil && m.relayed.requestID != 0) {
		kind = OperationRequest
	}
	op := m.operation(kind, m.Topic)
	op.Group = group
	op.Partition = m.Partition
	op.Offset = m.Offset
	op.Deliveries = m.Deliveries
	if m.relayed != nil {
		op.Partition = -1
	}
	m.hook = c.beginHandle(ctx, op)
	m.Headers = m.hook.op.Headers
	return m.hook
}

// withHandleHook returns handle with OnHandle around it.
func (c *Client) withHandleHook(kind OperationKind, group string, handle func(context.Context, *Message) error) func(context.Context, *Message) error {
	if c.cfg.OnHandle == nil {
		return handle
	}
	return func(ctx context.Context, m *Message) error {
		h := c.beginHandleMessage(ctx, kind, group, m)
		return h.around(func() error { return callRecovering(h.ctx, c, handle, m) })
	}
}

// beginYield calls OnHandle for a message of Queue.Messages. The call ends with Settle, or else with the lease.
func (l *lease) beginYield() *Message {
	q := l.member.r.q
	if h := q.c.beginHandleMessage(&l.ctx, OperationQueue, q.cfg.Name, &l.message); h != nil {
		context.AfterFunc(&l.ctx, func() { h.end(context.Cause(&l.ctx)) })
	}
	return &l.message
}

func (c *Consumer) hasHook() bool { return c.client.cfg.OnHandle != nil && !c.cfg.DisableHooks }

// withinHandleHook calls fn with OnHandle around it, if the consumer has that hook.
func (c *Consumer) withinHandleHook(ctx context.Context, r *Record, deliveries int, fn func(context.Context) error) error {
	if !c.hasHook() {
		return fn(ctx)
	}
	op := r.operation()
	op.Group = c.cfg.Group
	op.Partition = r.Partition
	op.Offset = r.Offset
	op.Deliveries = deliveries
	h := c.client.beginHandle(ctx, op)
	r.hook = h
	r.Headers = h.op.Headers
	return h.around(func() error { return fn(h.ctx) })
}

// withHandleHook returns a loop's body with OnHandle around it.
func (c *Consumer) withHandleHook(ctx context.Context, yield func(*Record, error) bool) func(*Record, error) bool {
	if !c.hasHook() {
		return yield
	}
	return func(r *Record, err error) (more bool) {
		if err != nil {
			return yield(r, err)
		}
		_ = c.withinHandleHook(ctx, r, 0, func(context.Context) error {
			more = yield(r, nil)
			return nil
		})
		return more
	}
}
