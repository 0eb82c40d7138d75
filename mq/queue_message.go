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

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// Message is what a Queue or a Relay carries: a record whose extra fields travel as headers with the prefix
// "vivarium.". Send neither keeps nor modifies it. As with a Record, the bytes of a received message may be kept but
// must not be modified.
type Message struct {
	// Key chooses the partition, and is the key of QueueConfig.OrderByKey.
	Key     []byte
	Value   []byte
	Headers []Header
	// Subject is matched against Filter.Subjects, for example "orders.new.eu".
	Subject string
	// ID identifies duplicates for QueueConfig.DuplicateWindow. It chooses the partition of a message without a Key.
	ID string
	// Priority is less than QueueConfig.Priorities. Higher priorities are delivered first.
	Priority int
	// Delay keeps the message out of its topic for this long, by the brokers' clocks. It is 0 in a received message.
	Delay time.Duration
	// TTL gives the message up if it still awaits delivery this long after it was sent or its Delay ended. 0: never.
	TTL time.Duration

	// Topic, Partition, Offset and Timestamp are those of a received message's record.
	Topic     string
	Partition int32
	Offset    int64
	Timestamp time.Time
	// Deliveries is a received message's delivery count, including this delivery. A delivery interrupted by a leader
	// change counts only with QueueConfig.DurableLocks.
	Deliveries int

	replyTo string
	lease   *lease
	relayed *relayed
}

// headerReplyTo holds a request's reply address: a partition of the reply topic, a colon, and the headerReplyID.
const headerReplyTo = share.HeaderPrefix + "reply.to"

// Header returns the value of the last header with the given key, and whether there is one.
func (m *Message) Header(key string) ([]byte, bool) { return (&Record{Headers: m.Headers}).Header(key) }

// ErrLockLost means that a receiver no longer holds a message, which another receiver may have by now: the lock
// expired, or was lost with a connection or with the partition's leader.
var ErrLockLost = errors.New("mq: the lock of the message is lost")

var errNotReceived = errors.New("mq: the message was not received from a queue")

// Context returns the context that a handler is given. It ends when the message is settled, when receiving ends, or,
// with the cause ErrLockLost, when the message's lock is lost.
func (m *Message) Context() context.Context {
	if m.lease == nil {
		return context.Background()
	}
	return &m.lease.ctx
}

// Settle acknowledges a received message with a verdict, which has the meaning of a handler's result, and returns when
// the cluster has replicated it. (On Apache Kafka the receiver waits out a retry's backoff, and Settle returns at
// once.) A second verdict is an error. After ErrLockLost or ctx's error the message may be redelivered.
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

// verdictError is a handler's failure that also says what to do with the message.
type verdictError struct {
	err    error
	reject bool
	wait   time.Duration
}

func (e *verdictError) Error() string { return e.err.Error() }
func (e *verdictError) Unwrap() error { return e.err }

// RetryAfter returns a handler result that redelivers the message after d instead of the exponential backoff. The
// delivery counts, as with any other error. err may be nil, and the result may be wrapped.
func RetryAfter(d time.Duration, err error) error {
	if err == nil {
		err = errors.New("to be tried again")
	}
	return &verdictError{err: err, wait: max(d, 0)}
}

// Reject returns a handler result that gives the message up at once. The dead letter carries the text of err. err may
// be nil, and the result may be wrapped.
func Reject(err error) error {
	if err == nil {
		err = errors.New("rejected")
	}
	return &verdictError{err: err, reject: true}
}

// judge decides what follows a failure of the n-th delivery. first and most are RetryBackoff and RetryBackoffMax.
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

// reasonOf returns a failure's text, truncated to fit a dead letter.
func reasonOf(failure error) string {
	text := failure.Error()
	return strings.ToValidUTF8(text[:min(len(text), share.ReasonBytesMax)], "")
}

// millisUp rounds up, so that nothing happens early.
func millisUp(d time.Duration) int64 { return d.Milliseconds() + int64(btoi(d%time.Millisecond > 0)) }

func numberHeader(key string, n int64) Header { return Header{key, strconv.AppendInt(nil, n, 10)} }

func (m *Message) record(topic string) (*Record, error) {
	headers, err := m.allHeaders()
	return &Record{Topic: topic, Partition: -1, Key: m.Key, Value: m.Value, Headers: headers}, err
}

// allHeaders returns the message's own headers and those that encode its fields.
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

// read fills the message from a record. If the record is addressed to a single queue, read returns that queue's name.
func (m *Message) read(r *batch.Record) (queue []byte) {
	m.Key, m.Value, m.Offset, m.Timestamp = r.Key, r.Value, r.Offset, time.UnixMilli(r.Timestamp)
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		switch m.readHeader(string(k), v); string(k) {
		case share.HeaderQueue:
			queue = v
		case share.LetterGroup: // earlier headers were for the queue that gave the message up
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
		ms, _ := strconv.ParseInt(string(value), 10, 44) // 44 bits of milliseconds fit into a Duration
		m.TTL = time.Duration(max(ms, 0)) * time.Millisecond
	}
}

type leaseState uint8

const (
	leaseFetched leaseState = iota
	leaseHanded             // to the application
	leaseBackoff            // failed; the lock is kept during the backoff, or Apache Kafka would redeliver at once
	leaseJudged
	leaseLost
)

type leaseKey struct {
	share.Part
	offset int64
}

// lease is a message whose lock a session holds.
type lease struct {
	message Message // belongs to the application once handed out
	leaseKey
	s          *shareSession
	deliveries int
	state      leaseState
	// locked is roughly when the broker granted or renewed the lock; retryAt is when leaseBackoff ends.
	locked, retryAt time.Time
	renewing        bool
	unattended      bool // the loop body of Messages has returned, so the lock is not renewed
	ctx             leaseContext
}

// verdict is a pending acknowledgement of the offsets up to last.
type verdict struct {
	leaseKey
	last int64
	kind int8
	share.Remark
	renews *lease
	// result is set if Settle waits. ctx then ends only after the result is sent, because Settle may be waiting on it.
	result chan<- error
	ctx    *leaseContext
}

func (v *verdict) finish(err error) {
	if v.result != nil {
		v.result <- err
		v.ctx.end(err)
	}
}

// beginLocked prepares a fetched message for its handler, or reports false if it must no longer be handed out.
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
	wake.Up(l.s.wake)
	return false
}

// overdue reports whether the lock is about to expire. The margin lets the handler know before any redelivery.
func (l *lease) overdue(now time.Time) bool {
	return now.Sub(l.locked) > l.s.lock-l.s.lock/20-sessionTick
}

// settle records a handler's result, and sends the outcome to result unless that is nil.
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
	case wait > 0 && !r.vivarium && l.deliveries != r.deliveriesMax:
		l.state, l.retryAt, l.unattended = leaseBackoff, time.Now().Add(wait), false
		l.s.backingOff++
		v.finish(nil)
		l.ctx.end(nil)
	default:
		l.judgeLocked(v)
	}
	if result != nil {
		l.s.sendLocked()
	} else { // the handler moves on to the next message, whose verdict may share the request
		wake.Up(l.s.wake)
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
		r.unsettled = append(r.unsettled, &OpError{Op: "settle", Subject: l.String(), Detail: "Settle was not called in time", Err: ErrLockLost})
		r.changed.Signal()
	}
	l.endLocked(leaseLost)
	l.ctx.end(ErrLockLost)
}

func (l *lease) endLocked(state leaseState) {
	l.s.backingOff -= btoi(l.state == leaseBackoff)
	l.state = state
	delete(l.s.held, l.leaseKey)
}

// tickLocked expires, releases or renews the lock when that is due.
func (l *lease) tickLocked(now time.Time) {
	switch {
	case l.overdue(now):
		l.loseLocked()
	case l.state == leaseBackoff && !now.Before(l.retryAt):
		l.judgeLocked(verdict{kind: share.Release})
	case l.renewing || l.unattended || now.Sub(l.locked) < l.s.lock/3:
	case l.state == leaseFetched && l.s.r.vivarium:
		// Stuck handlers must not keep the message from other receivers forever.
		l.s.r.stalled = true
		l.judgeLocked(verdict{kind: share.Release, Remark: share.Remark{Untouched: true}})
	default:
		l.renewing = true
		l.s.verdicts = append(l.s.verdicts, verdict{leaseKey: l.leaseKey, last: l.offset, kind: share.Renew, renews: l})
	}
}

// leaseContext is a lazy context.WithCancelCause: a handler that calls neither Done nor Value costs no allocation.
type leaseContext struct {
	context.Context // nil until the message is handed out

	mu     sync.Mutex
	cause  error // set by end, unless the parent ended first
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

func (c *leaseContext) force() context.Context {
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

func (c *leaseContext) Done() <-chan struct{} { return c.force().Done() }
func (c *leaseContext) Value(key any) any     { return c.force().Value(key) }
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
