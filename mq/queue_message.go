package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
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

type leaseState uint8

const (
	leaseFetched leaseState = iota
	leaseHanded             // to the program
	leaseResting            // it has failed, and Apache Kafka would deliver it again at once: its lock is kept until its wait is over
	leaseJudged
	leaseLost
)

type leaseKey struct {
	share.Part
	offset int64
}

// lease is a message whose lock a session holds.
type lease struct {
	message Message // the program's, once handed out
	leaseKey
	s          *shareSession
	deliveries int
	state      leaseState
	// locked is when the broker has given or renewed the lock, about; rested is when leaseResting ends.
	locked, rested time.Time
	renewing       bool
	unattended     bool // the loop's body has ended, and the lock is not renewed
	ctx            leaseContext
}

// verdict is an acknowledgement on its way, for the offsets up to last.
type verdict struct {
	leaseKey
	last int64
	kind int8
	share.Remark
	renews *lease
	// result is set if Settle waits. The message's context then ends behind the result, since Settle may have been given it.
	result chan<- error
	ctx    *leaseContext
}

func (v *verdict) finish(err error) {
	if v.result != nil {
		v.result <- err
		v.ctx.end(err)
	}
}

// beginLocked says whether a fetched message is still to be handed out, and makes it ready for that.
func (l *lease) beginLocked() bool {
	m := &l.message
	switch {
	case l.state != leaseFetched:
	case l.overdue(time.Now()):
		l.loseLocked()
	case m.TTL > 0 && time.Since(m.Timestamp) > m.TTL:
		l.judgeLocked(verdict{kind: share.Reject, Remark: share.Remark{Reason: share.Expired.Message()}})
	default:
		l.state = leaseHanded
		l.ctx.Context = l.s.r.ctx
		return true
	}
	signal(l.s.wake)
	return false
}

// overdue says that the lock is about to run out. The margin has the handler told before another one gets the message.
func (l *lease) overdue(now time.Time) bool {
	return now.Sub(l.locked) > l.s.lock-l.s.lock/20-sessionTick
}

// settle takes a handler's result. What becomes of it is sent to result, unless that is nil.
func (l *lease) settle(failure error, result chan<- error) {
	r := l.s.r
	v, wait := l.verdictOf(failure)
	v.result, v.ctx = result, &l.ctx
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case l.state == leaseLost:
		v.finish(ErrLockLost)
	case l.state != leaseHanded:
		if result != nil {
			result <- errors.New("mq: the message has its verdict already")
		}
	case wait > 0 && !r.ours && l.deliveries != r.deliveriesMax:
		l.state, l.rested, l.unattended = leaseResting, time.Now().Add(wait), false
		l.s.resting++
		v.finish(nil)
		l.ctx.end(nil)
	default:
		l.judgeLocked(v)
	}
	if result != nil {
		l.s.sendLocked()
	} else { // the handler has the next message to see to, and its verdict may go along
		signal(l.s.wake)
	}
}

func (l *lease) verdictOf(failure error) (v verdict, wait time.Duration) {
	r, q := l.s.r, l.s.r.q
	if failure == nil {
		return verdict{kind: share.Accept}, 0
	}
	if ended := r.ctx.Err(); ended != nil && (errors.Is(failure, ended) || errors.Is(failure, ErrClosed)) {
		return verdict{kind: share.Release, Remark: share.Remark{Untouched: true}}, 0
	}
	reject, wait := judge(failure, l.deliveries, q.cfg.RetryBackoff, q.cfg.RetryBackoffMax)
	v = verdict{kind: share.Release, Remark: share.Remark{Wait: millisUp(wait), Reason: reasonOf(failure)}}
	if reject {
		v.kind = share.Reject
	}
	if reject || l.deliveries == r.deliveriesMax {
		q.c.cfg.Logger.Warn("a message is given up", "queue", q.cfg.Name, "message", l.String(), "deliveries", l.deliveries, "err", failure)
	}
	return v, wait
}

func (l *lease) String() string {
	return fmt.Sprintf("%s at offset %d", TopicPartition{l.s.m.topic, l.Index}, l.offset)
}

func (l *lease) judgeLocked(v verdict) {
	v.leaseKey, v.last = l.leaseKey, l.offset
	l.s.verdicts = append(l.s.verdicts, v)
	if l.endLocked(leaseJudged); v.result == nil {
		l.ctx.end(nil)
	}
}

func (l *lease) loseLocked() {
	if r := l.s.r; l.state == leaseHanded && l.unattended {
		r.forgotten = append(r.forgotten, &OpError{Op: "settle", Subject: l.String(), Detail: "Settle was not called in time", Err: ErrLockLost})
		r.changed.Signal()
	}
	l.endLocked(leaseLost)
	l.ctx.end(ErrLockLost)
}

func (l *lease) endLocked(state leaseState) {
	l.s.resting -= btoi(l.state == leaseResting)
	l.state = state
	delete(l.s.held, l.leaseKey)
}

// tickLocked does what is due.
func (l *lease) tickLocked(now time.Time) {
	switch {
	case l.overdue(now):
		l.loseLocked()
	case l.state == leaseResting && !now.Before(l.rested):
		l.judgeLocked(verdict{kind: share.Release})
	case l.renewing || l.unattended || now.Sub(l.locked) < l.s.lock/3:
	case l.state == leaseFetched && l.s.r.ours:
		// Handlers that hang must not keep it from other receivers for ever.
		l.s.r.stalled = true
		l.judgeLocked(verdict{kind: share.Release, Remark: share.Remark{Untouched: true}})
	default:
		l.renewing = true
		l.s.verdicts = append(l.s.verdicts, verdict{leaseKey: l.leaseKey, last: l.offset, kind: share.Renew, renews: l})
	}
}

// leaseContext is context.WithCancelCause of the context in it, made only when Done or Value is called: a handler that calls neither costs no allocation.
type leaseContext struct {
	context.Context // nil until the message is handed out

	mu     sync.Mutex
	cause  error // of end, if that came before the parent's end
	made   context.Context
	cancel context.CancelCauseFunc
}

func (c *leaseContext) end(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.made != nil {
		c.cancel(cause)
	} else if c.Context != nil && c.Context.Err() == nil {
		c.cause = cmp.Or(c.cause, cause, context.Canceled)
	}
}

func (c *leaseContext) whole() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.made != nil:
	case c.cause == nil:
		c.made, c.cancel = context.WithCancelCause(c.Context)
	default:
		c.made, c.cancel = context.WithCancelCause(context.WithoutCancel(c.Context))
		c.cancel(c.cause)
	}
	return c.made
}

func (c *leaseContext) Done() <-chan struct{} { return c.whole().Done() }
func (c *leaseContext) Value(key any) any     { return c.whole().Value(key) }
func (c *leaseContext) String() string        { return "mq.Message.Context" }

func (c *leaseContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.made != nil:
		return c.made.Err()
	case c.cause != nil:
		return context.Canceled
	}
	return c.Context.Err()
}
