package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/queue/delay"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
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
	// DeliverAt is like Delay, but names the time. A time in the past means now. Set at most one of the two.
	DeliverAt time.Time
	// TTL gives the message up if it still awaits delivery this long after it reached its topic, by the brokers'
	// clocks. 0: never.
	TTL time.Duration

	// Topic, Partition, Offset and Timestamp are those of a received message's record.
	Topic     string
	Partition int32
	Offset    int64
	Timestamp time.Time
	// Deliveries is a received message's delivery count, including this delivery. A delivery that a crash, a lost
	// connection or a leader change cuts short counts only if the message ran alone, or with
	// QueueConfig.DurableLocks. The count stops at 32,766.
	Deliveries int
	// Suspect reports that a received message may have had a delivery which Deliveries does not count, because it may
	// have been in flight during a crash. With QueueConfig.IgnoreSuspects that covers any change of leader. Apache
	// Kafka and brokers of earlier releases do not tell.
	Suspect bool

	expiresQuietly bool // the sender has asked that an expiry is not logged (share.HeaderQuiet)
	replyTo        string
	appendedHeader []byte // when the broker appended the record (share.HeaderAppended)
	lease          *lease
	relayed        *relayed
	hook           *hookCall // of OnHandle
}

// headerReplyTo holds a request's reply address: a partition of the reply topic, a colon, and the headerReplyID.
const headerReplyTo = share.HeaderPrefix + "reply.to"

// Header returns the value of the last header with the given key, and whether there is one.
func (m *Message) Header(key string) ([]byte, bool) { return (&Record{Headers: m.Headers}).Header(key) }

// ErrLockLost means that a receiver no longer holds a message, which another receiver may have by now: the lock
// expired, was lost with a connection, or could not be reclaimed from the partition's next leader.
var ErrLockLost = errors.New("mq: the lock of the message is lost")

var errNotReceived = errors.New("mq: the message was not received from a queue")

// Context returns the context that a handler is given. It ends when the message is settled, when receiving ends, with
// the cause ErrLockLost when the message's lock is lost, and with the cause ErrCancelled after Queue.Cancel.
func (m *Message) Context() context.Context {
	if m.hook != nil {
		return m.hook.ctx
	}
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
	m.hook.end(verdict)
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
	err      error
	reject   bool
	postpone bool
	wait     time.Duration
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

// Postpone returns a handler result that redelivers the message after d, and does not use up a delivery. The result may
// be wrapped. On Apache Kafka, which counts every delivery, it ends the receiver with errors.ErrUnsupported.
func Postpone(d time.Duration) error {
	return &verdictError{err: errors.New("postponed"), postpone: true, wait: max(d, 0)}
}

// postponed reports whether a handler's result is from Postpone.
func postponed(failure error) bool {
	v, ok := errors.AsType[*verdictError](failure)
	return ok && v.postpone
}

// Reject returns a handler result that gives the message up at once. The dead letter carries the text of err. err may
// be nil, and the result may be wrapped.
func Reject(err error) error {
	if err == nil {
		err = errors.New("rejected")
	}
	return &verdictError{err: err, reject: true}
}

// retryPolicy decides what follows a failure of the n-th delivery. first is RetryBackoff, and most is RetryBackoffMax.
func retryPolicy(failure error, n int, first, most time.Duration) (reject bool, wait time.Duration) {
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

func (m *Message) delayed() bool { return m.Delay != 0 || !m.DeliverAt.IsZero() }

// appendWait appends the headers that say when a delayed message is due. For DeliverAt the broker corrects the wait by
// its own clock.
func (m *Message) appendWait(headers []Header) []Header {
	if m.DeliverAt.IsZero() {
		return append(headers, numberHeader(delay.HeaderWait, millisUp(m.Delay)))
	}
	at := max(m.DeliverAt.Add(time.Millisecond-1).UnixMilli(), 0)
	return append(headers, Header{delay.HeaderWait, delay.WaitText(at - time.Now().UnixMilli())}, numberHeader(delay.HeaderAt, at))
}

// messageBytesMax bounds the size of a batch that holds one message. It is the default of ProducerConfig.BatchBytesMax.
const messageBytesMax = 1_000_000

func checkMessageSize(r *Record) error {
	if size := batch.HeaderLen + recordSizeBound(r); size > messageBytesMax {
		return fmt.Errorf("%w: Message.Key, Value and Headers take %d bytes as a record, want %d at most", ErrMessageTooLarge, size, messageBytesMax)
	}
	return nil
}

func (m *Message) record(topic string) (*Record, error) {
	headers, err := m.allHeaders()
	return &Record{Topic: topic, Partition: -1, Key: m.Key, Value: m.Value, Headers: headers}, err
}

// allHeaders returns the message's own headers and those that encode its fields.
func (m *Message) allHeaders() ([]Header, error) {
	if m.Delay < 0 || m.TTL < 0 {
		return nil, errors.New("Message.Delay or Message.TTL is negative")
	}
	if m.Delay > 0 && !m.DeliverAt.IsZero() {
		return nil, errors.New("Message.Delay and Message.DeliverAt are both set")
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
	m.Key = r.Key
	m.Value = r.Value
	m.Offset = r.Offset
	m.Timestamp = time.UnixMilli(r.Timestamp)
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		m.readHeader(string(k), v)
		switch string(k) {
		case share.HeaderQueue:
			queue = v
		case share.HeaderQueueTopic:
			if string(v) != m.Topic { // the record was copied from another topic, whose queue it named
				queue = nil
			}
		case share.LetterGroup: // earlier headers were for the queue that gave the message up
			queue = nil
			m.TTL = 0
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
	case key == share.HeaderAppended:
		m.appendedHeader = value
	case key == headerReplyTo:
		m.replyTo = string(value)
	case key == share.HeaderQuiet:
		m.expiresQuietly = true
	case key == share.HeaderTTL:
		ms, _ := strconv.ParseInt(string(value), 10, 44) // 44 bits of milliseconds fit into a Duration
		m.TTL = time.Duration(max(ms, 0)) * time.Millisecond
	}
}

var errNilMessage = errors.New("the message is nil")

// Send appends messages to the queue's topic, for every queue on that topic, and returns when they are replicated.
// Messages of one call and of concurrent calls are batched. If one is invalid none is sent; otherwise each succeeds or
// fails independently.
//
// Errors: those of Producer.SendSync; ErrInvalidRecord for an invalid message; errors.ErrUnsupported for a Delay or
// DeliverAt on Apache Kafka.
func (q *Queue) Send(ctx context.Context, messages ...*Message) (err error) {
	messages, calls := q.beginSends(ctx, messages)
	defer func() { calls.end(err) }()
	if q.producer.isClosed() {
		return ErrClosed
	}
	q.activeSends.Add(1)
	defer q.activeSends.Add(-1)
	records, err := q.recordsOf(ctx, messages)
	if err != nil {
		return q.failed("send to", err)
	}
	return q.producer.sendSync(ctx, records, calls)
}

// SendIn adds messages to a transaction of a producer on the same cluster. Queues get them only if the transaction
// commits. They go to the partitions that Send would choose, whatever the producer's Partitioner. A Delay counts from
// the sending, but no message arrives before the commit. The transaction owns the messages' bytes until it has ended.
//
// After an error the transaction can only be aborted. Errors: those of Send and Transaction.Send; errors.ErrUnsupported
// for a Delay or DeliverAt while a broker of an earlier release runs.
func (q *Queue) SendIn(tx *Transaction, messages ...*Message) error {
	if tx == nil {
		return q.failed("send to", errors.New("the transaction is nil"))
	}
	var calls hookCalls
	if tx.transactor.p.hasHook() {
		messages, calls = q.beginSends(tx.hookContext(), messages)
	}

	err := ErrClosed
	var records []*Record
	if !q.producer.isClosed() {
		q.activeSends.Add(1)
		context.AfterFunc(tx.ctx, func() { q.activeSends.Add(-1) }) // the records may be written as late as the commit
		records, err = q.recordsOf(tx.ctx, messages)
	}
	if err == nil && slices.ContainsFunc(messages, (*Message).delayed) {
		err = q.txnDelaySupport.do(func() error { return q.checkTxnDelaySupport(tx.ctx) })
	}

	if err = q.failed("send to", err); err == nil {
		err = tx.send(records, true, calls)
	}
	if err != nil {
		tx.fail(err)
		calls.end(err)
	}
	return err
}

// txnDelayCheckTimeout is how long checkTxnDelaySupport waits for a broker.
const txnDelayCheckTimeout = time.Second

// checkTxnDelaySupport returns an error if a broker is of a release that refuses delayed messages in transactions. It
// passes over a broker that does not respond: the leader checks too, only with a less specific error.
func (q *Queue) checkTxnDelaySupport(ctx context.Context) error {
	ctx, cancel := q.c.running().WithTimeout(ctx, txnDelayCheckTimeout)
	defer cancel()
	var g errgroup.Group
	for id := range q.c.cluster.View().Brokers {
		g.Go(func() error {
			configs, err := q.configsAt(ctx, id, kmsg.ConfigResourceTypeGroupConfig, q.cfg.Name)
			if err == nil && !configs.hasRegistry() { // both features came in one release
				return unsupported("Message.Delay and Message.DeliverAt in a transaction")
			}
			return nil
		})
	}
	return g.Wait()
}

// recordsOf creates the queue's missing topics, and returns the records of valid messages.
func (q *Queue) recordsOf(ctx context.Context, messages []*Message) ([]*Record, error) {
	q.tracked.Do(func() { q.c.cluster.Track(q.ctx, false, q.metadataChanged, q.topics...) })
	if err := q.createTopics(ctx); err != nil {
		return nil, err
	}
	records := make([]*Record, len(messages))
	for i, m := range messages {
		r, err := q.recordOf(m)
		if err != nil {
			return nil, &renamedError{err.Error(), errors.Join(err, ErrInvalidRecord)}
		}
		if m.delayed() {
			if err := q.addressDelayed(ctx, m, r); err != nil {
				return nil, err
			}
		}
		if err := checkMessageSize(r); err != nil {
			return nil, err
		}
		records[i] = r
	}
	q.checkAfterSend()
	return records, nil
}

func (q *Queue) recordOf(m *Message) (*Record, error) {
	if m == nil {
		return nil, errNilMessage
	}
	if m.Priority < 0 || m.Priority >= len(q.topics) {
		return nil, fmt.Errorf("Message.Priority is %d, and QueueConfig.Priorities allows 0 to %d", m.Priority, len(q.topics)-1)
	}
	q.c.warnOfUnit("Message.TTL", m.TTL)
	if m.Delay < time.Microsecond { // a longer delay may be the result of time.Until
		q.c.warnOfUnit("Message.Delay", m.Delay)
	}
	return m.record(q.topics[m.Priority])
}

// addressDelayed turns the record of a delayed message into one for delay.Topic.
func (q *Queue) addressDelayed(ctx context.Context, m *Message, r *Record) error {
	err := q.delaySupport.do(func() error {
		configs, err := q.groupSettings(ctx)
		if err == nil && !configs.vivarium() {
			return unsupported("Message.Delay and Message.DeliverAt")
		}
		return err
	})
	if err != nil {
		return err
	}

	t, err := q.producer.topic(ctx, r.Topic)
	if err != nil {
		return err
	}
	n := len(*t.partitions.Load())
	partition := messagePartitioner(r, int32(n), int32(q.c.random.intN(n)))
	r.Headers = m.appendWait(append(r.Headers, Header{delay.HeaderTopic, []byte(r.Topic)}, numberHeader(delay.HeaderPartition, int64(partition))))
	r.Topic = delay.Topic
	return nil
}

// messagePartitioner keeps an explicit partition, or hashes the key or else the id, so duplicates share a partition.
func messagePartitioner(r *Record, n, sticky int32) int32 {
	if r.Partition >= 0 {
		return r.Partition
	}
	if id, ok := r.Header(share.HeaderID); ok && r.Key == nil {
		r = &Record{Key: id}
	}
	return DefaultPartitioner(r, n, sticky)
}
