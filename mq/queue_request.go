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
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/share"
)

const (
	// repliesSuffix makes the name of the topic that has the answers to a topic's questions. A question cannot name another one: a responder would write
	// there with its own rights.
	repliesSuffix = ".replies"
	// headerReplyID says which question an answer is for.
	headerReplyID = share.HeaderPrefix + "reply.id"
	// answersMax bounds the answers to one question that wait to be yielded.
	answersMax = 10_000
)

// Request sends a question to a topic and returns the first answer, which a receiver of a Queue on that topic gives with Message.Reply. ctx bounds the wait,
// and its deadline is the question's TTL unless that is shorter, so that no receiver begins on a question that nobody waits for. A question has no Delay and
// no Priority.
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

// Reply answers a question that was sent with Client.Request, and returns when the answer is replicated. It is not the question's verdict. An answer has no
// Delay and no Priority. Errors: the message is no question; those of Producer.SendSync.
func (m *Message) Reply(ctx context.Context, answer *Message) error {
	if m.lease == nil {
		return errNotReceived
	}
	q := m.lease.s.r.q
	number, id, _ := strings.Cut(m.replyTo, ":")
	partition, err := strconv.ParseUint(number, 10, 31)
	if err != nil {
		return q.failed("reply in", errors.New("the message was not sent with Request"))
	}
	r, err := answer.plainRecord(m.lease.s.m.topic + repliesSuffix)
	if err != nil {
		return q.failed("reply in", err)
	}
	r.Partition, r.Headers = int32(partition), append(r.Headers, Header{headerReplyID, []byte(id)})
	return q.producer.SendSync(ctx, r)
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
	id, w := in.expect()
	defer in.forget(id)
	r.Headers = append(r.Headers, Header{headerReplyTo, []byte(in.address + id)})
	err = in.producer.Send(ctx, r, func(_ *Record, err error) {
		if err != nil {
			in.tell(id, nil, err)
		}
	})
	for err == nil {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return nil
		case <-in.done:
			return ErrClosed
		}
		in.mu.Lock()
		answers := w.answers
		w.answers, err = nil, w.err
		in.mu.Unlock()
		for _, a := range answers {
			if !yield(a, nil) {
				return nil
			}
		}
	}
	return err
}

// inbox sends a client's questions to one topic, and reads one partition of its answers.
type inbox struct {
	producer *Producer
	consumer *Consumer
	address  string // what headerReplyTo begins with
	name     string // what the ids of its questions begin with
	done     chan struct{}

	mu      sync.Mutex
	asked   uint64
	waiting map[string]*asker
}

// asker waits for the answers to one question.
type asker struct {
	wake    chan struct{}
	answers []*Message
	err     error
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
	in := &inbox{producer: producer, name: rand.Text(), done: make(chan struct{}), waiting: map[string]*asker{}}
	if err := in.open(ctx, c, topic); err != nil {
		return nil, errors.Join(err, producer.Close())
	}
	if other, lost := c.inboxes.LoadOrStore(topic, in); lost {
		return other.(*inbox), errors.Join(producer.Close(), in.consumer.Close())
	}
	if !c.pool.spawn(in.run) {
		close(in.done)
	}
	return in, nil
}

// open finds the end of the answers before the first question leaves.
func (in *inbox) open(ctx context.Context, c *Client, topic string) error {
	if _, err := in.producer.topic(ctx, topic); err != nil {
		return err
	}
	replies := topic + repliesSuffix
	if err := c.ensureTopic(ctx, replies, map[string]string{"retention.ms": "600000", "segment.ms": "600000"}); err != nil {
		return err
	}
	return c.retry(ctx, func() error {
		ends, err := c.ListOffsets(ctx, replies, OffsetLatest)
		if len(ends) == 0 {
			return oneLine(err, ErrLeaderNotAvailable)
		}
		index := slices.Collect(maps.Keys(ends))[c.pool.intN(len(ends))]
		in.address = strconv.Itoa(int(index)) + ":"
		in.consumer, err = c.NewConsumer(ConsumerConfig{Partitions: map[TopicPartition]int64{{replies, index}: ends[index].Offset}})
		return err
	})
}

func (in *inbox) run() {
	defer close(in.done)
	for r, err := range in.consumer.Records(context.Background()) {
		if bad, ok := errors.AsType[*UnreadableError](err); ok {
			_ = in.consumer.Seek(bad.TopicPartition, bad.Next) // it has the partition
		} else if err != nil {
			in.fail(err)
		} else if id, _ := r.Header(headerReplyID); strings.HasPrefix(string(id), in.name) {
			m := &Message{Key: r.Key, Value: r.Value, Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Timestamp: r.Timestamp}
			for _, h := range r.Headers {
				m.readHeader(h.Key, h.Value)
			}
			in.tell(string(id), m, nil)
		}
	}
}

func (in *inbox) expect() (string, *asker) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.asked++
	id, w := in.name+strconv.FormatUint(in.asked, 10), &asker{wake: make(chan struct{}, 1)}
	in.waiting[id] = w
	return id, w
}

func (in *inbox) forget(id string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.waiting, id)
}

// tell gives an answer or an error to the caller that waits for it, if one still does.
func (in *inbox) tell(id string, answer *Message, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	w := in.waiting[id]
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

// fail tells all callers why answers cannot be read, unless that will pass.
func (in *inbox) fail(err error) {
	if temporary(err) {
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, w := range in.waiting {
		w.err = err
		signal(w.wake)
	}
}
