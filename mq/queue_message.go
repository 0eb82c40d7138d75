package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// Message is what a Queue or a Relay carries: a record, whose further fields travel as headers that begin with "vivarium.". Send keeps and changes nothing of it. The bytes of
// a received message may be kept and must not be modified, as those of a Record.
type Message struct {
	// Key chooses the partition, and is what QueueConfig.OrderByKey goes by.
	Key     []byte
	Value   []byte
	Headers []Header
	// Subject is what Filter.Subjects go by, for example "orders.new.eu".
	Subject string
	// ID is what QueueConfig.DuplicateWindow goes by. It chooses the partition of a message without a Key.
	ID string
	// Priority is below QueueConfig.Priorities. A greater one comes first.
	Priority int
	// Delay keeps the message out of its topic for this long, by the brokers' clocks. It is 0 in a received message.
	Delay time.Duration
	// TTL gives the message up if it is still to be delivered this long after it was sent, or after its Delay. 0: never.
	TTL time.Duration

	// Topic, Partition, Offset and Timestamp are those of a received message's record.
	Topic     string
	Partition int32
	Offset    int64
	Timestamp time.Time
	// Deliveries counts those of a received message, this one included. One that a change of the partition's leader has cut short is counted only with
	// QueueConfig.DurableLocks.
	Deliveries int

	replyTo string
	lease   *lease
	relayed *relayed
}

// headerReplyTo says where the answer to a question goes: the partition of the topic of answers, a colon, and the answer's headerReplyID.
const headerReplyTo = share.HeaderPrefix + "reply.to"

// Header returns the value of the last header with the given key, and whether there is one.
func (m *Message) Header(key string) ([]byte, bool) { return (&Record{Headers: m.Headers}).Header(key) }

// ErrLockLost says that a receiver no longer holds a message, which may be with another one by now: its lock has run out, or has ended with a connection or
// with the partition's leader.
var ErrLockLost = errors.New("mq: the lock of the message is lost")

var errNotReceived = errors.New("mq: the message was not received from a queue")

// Context ends when the message's lock is lost, with the cause ErrLockLost, when it has its verdict, or when receiving ends. It is what a handler is given.
func (m *Message) Context() context.Context {
	if m.lease == nil {
		return context.Background()
	}
	return &m.lease.ctx
}

// Settle gives a received message its verdict, which means what a handler's result does, and returns when the cluster has replicated that. (On Apache Kafka a
// retry waits in the receiver, and Settle returns at once.) Only the first verdict counts, and a second one is an error. After ErrLockLost or ctx's error the
// message may come again.
func (m *Message) Settle(ctx context.Context, verdict error) error {
	if m.lease == nil {
		return errNotReceived
	}
	result := make(chan error, 1)
	m.lease.settle(verdict, result)
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		if len(result) > 0 { // ctx may be the message's own
			return <-result
		}
		return unknownOutcome(ctx.Err())
	}
}

// verdictError is a failure with what is to become of the message.
type verdictError struct {
	err    error
	reject bool
	wait   time.Duration
}

func (e *verdictError) Error() string { return e.err.Error() }
func (e *verdictError) Unwrap() error { return e.err }

// RetryAfter is a handler's result for a message that is to come again after d, instead of the growing wait. The delivery counts as with any other error.
// err may be nil, and the result may be wrapped.
func RetryAfter(d time.Duration, err error) error {
	if err == nil {
		err = errors.New("to be tried again")
	}
	return &verdictError{err: err, wait: max(d, 0)}
}

// Reject is a handler's result for a message that is to be given up at once. The text of err goes with the dead letter. err may be nil, and the result may be wrapped.
func Reject(err error) error {
	if err == nil {
		err = errors.New("rejected")
	}
	return &verdictError{err: err, reject: true}
}

// judge returns what a failure of the n-th delivery comes to. first and most are RetryBackoff and RetryBackoffMax as configured.
func judge(failure error, n int, first, most time.Duration) (reject bool, wait time.Duration) {
	if v, ok := errors.AsType[*verdictError](failure); ok {
		return v.reject, v.wait
	}
	first = cmp.Or(first, time.Second)
	most = cmp.Or(most, max(first, 10*time.Minute))
	if doublings := max(n-1, 0); first <= most>>doublings {
		return false, first << doublings
	}
	return false, most
}

// reasonOf is as much of a failure's text as a dead letter takes.
func reasonOf(failure error) string {
	text := failure.Error()
	return strings.ToValidUTF8(text[:min(len(text), share.ReasonBytesMax)], "")
}

// millisUp rounds up, so that nothing happens early.
func millisUp(d time.Duration) int64 { return d.Milliseconds() + int64(btoi(d%time.Millisecond > 0)) }

func numberHeader(key string, n int64) Header { return Header{key, strconv.AppendInt(nil, n, 10)} }

// record returns the message as a record of a topic.
func (m *Message) record(topic string) (*Record, error) {
	headers, err := m.allHeaders()
	return &Record{Topic: topic, Partition: -1, Key: m.Key, Value: m.Value, Headers: headers}, err
}

// allHeaders returns the message's own headers and those for its fields.
func (m *Message) allHeaders() ([]Header, error) {
	if m.Delay < 0 || m.TTL < 0 {
		return nil, errors.New("Message.Delay or Message.TTL is negative")
	}
	for _, h := range m.Headers {
		if strings.HasPrefix(h.Key, share.HeaderPrefix) {
			return nil, fmt.Errorf("header %.100q: names that begin with %s are those of the fields of Message", h.Key, share.HeaderPrefix)
		}
	}
	all := m.Headers[:len(m.Headers):len(m.Headers)]
	if m.Subject != "" {
		all = append(all, Header{share.HeaderSubject, []byte(m.Subject)})
	}
	if m.ID != "" {
		all = append(all, Header{share.HeaderID, []byte(m.ID)})
	}
	if m.TTL > 0 {
		all = append(all, numberHeader(share.HeaderTTL, millisUp(m.TTL)))
	}
	return all, nil
}

// read fills the message in from a record, and returns the only queue that it is for, if it names one.
func (m *Message) read(r *batch.Record) (queue []byte) {
	m.Key, m.Value, m.Offset, m.Timestamp = r.Key, r.Value, r.Offset, time.UnixMilli(r.Timestamp)
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		switch m.readHeader(string(k), v); string(k) {
		case share.HeaderQueue:
			queue = v
		case share.LetterGroup: // the headers before it were for the queue that has given the message up
			queue, m.TTL = nil, 0
		}
	}
	return queue
}

func (m *Message) readHeader(key string, value []byte) {
	switch {
	case !strings.HasPrefix(key, share.HeaderPrefix):
		m.Headers = append(m.Headers, Header{key, value})
	case key == share.HeaderSubject:
		m.Subject = string(value)
	case key == share.HeaderID:
		m.ID = string(value)
	case key == headerReplyTo:
		m.replyTo = string(value)
	case key == share.HeaderTTL:
		ms, _ := strconv.ParseInt(string(value), 10, 44) // as many as fit into a Duration
		m.TTL = time.Duration(max(ms, 0)) * time.Millisecond
	}
}
