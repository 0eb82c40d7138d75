package mq

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
)

// This file serves ClientConfig.OnSend and OnHandle, by which programs trace and measure. A hook is called when an
// operation begins, and returns a function that must be called exactly once with the outcome. A hookCall holds that
// function meanwhile, for each of the ways to send and to handle.

// Operation describes one record or message that is sent or handled, for ClientConfig.OnSend and OnHandle. A hook may
// change Headers, and keep the Operation until its done function returns. The other fields are for reading.
type Operation struct {
	Kind OperationKind
	// Topic is the topic that is written or read. For a reply it is the topic of the request.
	Topic string
	// Group is the name of the consumer group, queue or subscription group that handles the record or message. It is
	// empty in OnSend.
	Group string
	// Partition and Offset are -1 where they are not known. In OnSend they are known once done is called without an
	// error, except for delayed and relayed messages, requests and replies.
	Partition int32
	Offset    int64
	// Key and Value must not be modified. In OnSend they are valid only until the hook returns.
	Key, Value []byte
	// Subject and ID are those of a Message.
	Subject, ID string
	// Deliveries counts the attempts at handling, including this one. It is 0 where nothing counts them.
	Deliveries int
	// Headers is a copy. What the hook leaves in it is sent, or given to the handler.
	Headers HeaderCarrier
}

// OperationKind says how a record or message travels. Its values are suitable as metric labels and span names.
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

// hookCall is one call of OnSend or OnHandle whose outcome is still to be reported. It is nil if no hook is set.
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

// endSend tells the hook the outcome of sending r, with r's partition and offset if r was written to its topic.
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

// hookCalls has one call for each record of a batch, or is nil without a hook.
type hookCalls []*hookCall

func (calls hookCalls) end(err error) {
	for _, h := range calls {
		h.end(err)
	}
}
