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

	"github.com/vivarium-go/vivarium/mq/internal/relay"
	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// headerReplyID says which question an answer is for.
const headerReplyID = share.HeaderPrefix + "reply.id"

var errNoQuestion = errors.New("the message was not sent with Request")

// Request sends a question to a topic and returns the first answer, which a receiver of a Queue on that topic gives with Message.Reply. ctx bounds the wait,
// and its deadline is the question's TTL unless that is shorter, so that no receiver begins on a question that nobody waits for. A question has no Delay and
// no Priority. Question and answer are stored, and outlast brokers and responders; Relay.Request stores neither, and is faster.
//
// Answers travel through topic + ".replies", which is created with a retention of ten minutes if it is missing. The client reads it from the first request
// until it is closed. Errors: ctx's, ErrClosed, those of Producer.Send.
func (c *Client) Request(ctx context.Context, topic string, question *Message) (*Message, error) {
	for answer, err := range c.RequestMany(ctx, topic, question) {
		return answer, err
	}
	return nil, &OpError{Op: "request from", Subject: topic, Err: ctx.Err()}
}

// RequestMany is Request that yields every answer, until the loop is left or ctx ends: each queue on the topic gets the question, and a receiver may reply more
// than once. An error is the last thing yielded; the end of ctx is none, once the question is on its way.
func (c *Client) RequestMany(ctx context.Context, topic string, question *Message) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		if err := c.ask(ctx, topic, question, yield); err != nil {
			yield(nil, &OpError{Op: "request from", Subject: topic, Err: err})
		}
	}
}

// Reply answers a question. To one of Client.Request it returns when the answer is replicated, and is not the question's verdict. To one of Relay.Request it
// returns as Relay.Publish does. An answer has no Delay and no Priority. Errors: the message is no question; those of Producer.SendSync, or of Relay.Publish.
func (m *Message) Reply(ctx context.Context, answer *Message) error {
	switch {
	case m.relayed != nil:
		return m.relayed.reply(ctx, m, answer)
	case m.lease == nil:
		return errNotReceived
	}
	q := m.lease.s.r.q
	r, err := m.answerRecord(m.lease.s.m.topic, answer)
	if err != nil {
		return q.failed("reply in", err)
	}
	return q.producer.SendSync(ctx, r)
}

// answerRecord addresses the answer to a question from a topic. The question cannot name the topic of answers: a responder would write there with its own rights.
func (m *Message) answerRecord(topic string, answer *Message) (*Record, error) {
	number, id, _ := strings.Cut(m.replyTo, ":")
	partition, err := strconv.ParseUint(number, 10, 31)
	if err != nil {
		return nil, errNoQuestion
	}
	r, err := answer.plainRecord(topic + relay.RepliesSuffix)
	if err == nil {
		r.Partition, r.Headers = int32(partition), append(r.Headers, Header{headerReplyID, []byte(id)})
	}
	return r, err
}

// plainRecord is record for a question or an answer.
func (m *Message) plainRecord(topic string) (*Record, error) {
	if m == nil {
		return nil, errNilMessage
	}
	if m.Delay != 0 || m.Priority != 0 {
		return nil, errors.New("questions and answers have no Delay and no Priority")
	}
	return m.record(topic)
}

func (c *Client) ask(ctx context.Context, topic string, question *Message, yield func(*Message, error) bool) error {
	r, err := question.plainRecord(topic)
	if err != nil {
		return err
	}
	in, err := c.inbox(ctx, topic)
	if err != nil {
		return err
	}
	if deadline, ok := ctx.Deadline(); ok && (question.TTL == 0 || time.Until(deadline) < question.TTL) {
		r.Headers = append(r.Headers, numberHeader(share.HeaderTTL, max(millisUp(time.Until(deadline)), 1)))
	}
	return in.ask(ctx, in.producer, r, yield)
}

// ask sends a question with the inbox's address, and yields its answers.
func (in *inbox) ask(ctx context.Context, producer *Producer, r *Record, yield func(*Message, error) bool) error {
	w := newAsker()
	id := in.expect(w)
	defer in.forget(w)
	if in.closed.Load() {
		return ErrClosed
	}
	r.Headers = append(r.Headers, Header{headerReplyTo, strconv.AppendUint([]byte(in.address+in.name), id, 10)})
	err := producer.Send(ctx, r, func(_ *Record, err error) {
		if err != nil {
			in.tell(id, nil, err)
		}
	})
	if err != nil {
		return err
	}
	return in.await(ctx, w, yield)
}

// inbox sends a client's questions to one topic, and reads one partition of its answers.
type inbox struct {
	producer *Producer
	consumer *Consumer
	address  string // what headerReplyTo begins with
	name     string // what the ids of its questions begin with
	closed   atomic.Bool
	askers
}

// inbox returns that of a topic. Its producer and consumer end with the client.
func (c *Client) inbox(ctx context.Context, topic string) (*inbox, error) {
	if in, ok := c.inboxes.Load(topic); ok {
		return in.(*inbox), nil
	}
	producer, err := c.NewProducer(ProducerConfig{Partitioner: messagePartitioner})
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

// open finds the end of the answers before the first question leaves.
func (in *inbox) open(ctx context.Context, c *Client, topic string) error {
	if _, err := in.producer.topic(ctx, topic); err != nil {
		return err
	}
	replies := topic + relay.RepliesSuffix
	if err := c.ensureTopic(ctx, replies, map[string]string{"retention.ms": "600000", "segment.ms": "600000"}); err != nil {
		return err
	}
	return c.retry(ctx, func() error {
		ends, err := c.ListOffsets(ctx, replies, OffsetLatest)
		if len(ends) == 0 {
			return oneLine(err, ErrLeaderNotAvailable)
		}
		index := slices.Collect(maps.Keys(ends))[c.random.intN(len(ends))]
		in.address = strconv.Itoa(int(index)) + ":"
		in.consumer, err = c.NewConsumer(ConsumerConfig{Partitions: map[TopicPartition]int64{{replies, index}: ends[index].Offset}})
		return err
	})
}

func (in *inbox) run() {
	defer in.close()
	for r, err := range in.consumer.Records(context.Background()) {
		if bad, ok := errors.AsType[*UnreadableError](err); ok {
			_ = in.consumer.Seek(bad.TopicPartition, bad.Next) // it has the partition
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
			in.tell(number, m, nil)
		}
	}
}

func (in *inbox) close() {
	in.closed.Store(true)
	in.fail(ErrClosed)
}

// answersMax bounds the answers to one question that wait to be yielded.
const answersMax = 10_000

// askers are the callers that wait for answers, by the ids of their questions. The zero value has none.
type askers struct {
	ids     atomic.Uint64
	mu      sync.Mutex
	waiting map[uint64]*asker
}

// asker waits for the answers to one question.
type asker struct {
	id      uint64
	wake    chan struct{}
	answers []*Message
	err     error
}

func newAsker() *asker { return &asker{wake: make(chan struct{}, 1)} }

// expect returns the id for an asker's question, which is not 0.
func (a *askers) expect(w *asker) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waiting == nil {
		a.waiting = map[uint64]*asker{}
	}
	w.id = a.ids.Add(1)
	a.waiting[w.id] = w
	return w.id
}

func (a *askers) forget(w *asker) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, w.id)
}

// await yields answers until it is told an error, which it returns, or until the loop is left or ctx ends.
func (a *askers) await(ctx context.Context, w *asker, yield func(*Message, error) bool) (err error) {
	for err == nil {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return nil
		}
		a.mu.Lock()
		answers := w.answers
		w.answers, err = nil, w.err
		a.mu.Unlock()
		for _, m := range answers {
			if !yield(m, nil) {
				return nil
			}
		}
	}
	return err
}

// tell gives an answer or an error to the caller that waits for it, if one still does.
func (a *askers) tell(id uint64, answer *Message, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	w := a.waiting[id]
	switch {
	case w == nil:
		return
	case err != nil:
		w.err = err
	case len(w.answers) == answersMax:
		w.err = fmt.Errorf("more than %d answers wait for the loop", answersMax)
	default:
		w.answers = append(w.answers, answer)
	}
	signal(w.wake)
}

// fail gives an error to all callers.
func (a *askers) fail(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, w := range a.waiting {
		w.err = err
		signal(w.wake)
	}
}
