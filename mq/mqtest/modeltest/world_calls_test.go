package modeltest_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// This file has the steps that make a public call.

// refusals are the errors that the model must predict.
var refusals = []error{
	mq.ErrNonEmptyGroup, mq.ErrUnknownTopicOrPartition, mq.ErrTopicAlreadyExists, mq.ErrGroupIDNotFound, mq.ErrInvalidRecordState,
	mq.ErrInvalidRequest,
}

func (w *world) call(s step) {
	ctx, end := context.WithTimeout(w.ctx, time.Minute)
	defer end()
	c := &call{step: s, began: time.Now()}
	e := w.note(c)
	var err error
	if s.target.kind == "" {
		err = w.callClient(ctx, c)
	} else {
		err = w.callQueue(ctx, c)
	}
	w.ended(e)

	c.refused = slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
	c.invalid = errors.Is(err, mq.ErrInvalidRequest)
	if err != nil && !c.refused {
		c.failure = err.Error()
	}
	w.rest()
}

// rest lets a call take effect. The less time passes, the likelier a fault between two calls shows.
func (w *world) rest() {
	switch {
	case len(w.receivers) > 0 || w.usesTTL:
		w.pass(reservation)
	case !w.nextIsFault:
		w.pass(200 * time.Millisecond)
	}
}

func (w *world) processOf(s step) *process {
	if s.has(elsewhere) {
		return w.second
	}
	return w.first
}

// queue returns a process's Queue value for a target.
func (w *world) queue(p *process, t target) *mq.Queue {
	if p.queues[t] == nil {
		p.queues[t] = w.newQueue(p, t.config(w.place))
	}
	if !slices.Contains(w.targets, t) {
		w.targets = append(w.targets, t)
	}
	return p.queues[t]
}

func (w *world) newQueue(p *process, cfg mq.QueueConfig) *mq.Queue {
	q, err := p.client.NewQueue(cfg)
	w.must(err)
	return q
}

func (w *world) callQueue(ctx context.Context, c *call) (err error) {
	q := w.queue(w.processOf(c.step), c.target)
	switch c.verb {
	case send:
		return w.send(ctx, q, c)
	case declare:
		return q.Declare(ctx)
	case finish:
		w.finish(c.target.subscription())
	case redrive, resend, drop:
		return w.clearLetters(ctx, c)
	case undelay:
		return cancelLastDelayed(ctx, q, c)
	case cancel:
		c.id = w.lastOddID[c.target.topic]
		if c.id == "" {
			c.id = "unknown"
		}
		c.count, err = q.Cancel(ctx, c.id)
		if errors.Is(err, mq.ErrNoMessage) {
			return nil
		}
	case purge:
		var purged int64
		purged, err = q.Purge(ctx)
		c.count = int(purged)
	case retry:
		c.count, err = q.RetryAllNow(ctx)
	case pause:
		return q.Pause(ctx)
	case resume:
		return q.Resume(ctx)
	case remove:
		c.kept, err = q.Delete(ctx)
	default:
		w.t.Fatalf("no such step: %s", c.step)
	}
	return err
}

func (w *world) callClient(ctx context.Context, c *call) (err error) {
	client := w.first.client
	topic := c.target.topic
	switch c.verb {
	case produce:
		return w.produce(ctx, c)
	case create:
		spec := mq.TopicSpec{Name: topic, Partitions: 1}
		if c.has(wide) {
			spec.Partitions = 3
		}
		return client.CreateTopic(ctx, spec)
	case grow:
		described, err := client.DescribeTopic(ctx, topic)
		if err != nil {
			return err
		}
		return client.CreatePartitions(ctx, topic, len(described.Partitions)+1)
	case trim:
		return deleteAllRecords(ctx, client, topic)
	case retention:
		millis := w.shortRetention().Milliseconds()
		if c.has(forever) {
			millis = -1
		}
		return client.AlterTopicConfigs(ctx, topic, mq.ConfigChange{Name: "retention.ms", Value: fmt.Sprint(millis)})
	case consume:
		c.consumed, err = w.consume(c.target)
	case retire:
		return client.DeleteGroups(ctx, c.target.name)
	default:
		w.t.Fatalf("no such step: %s", c.step)
	}
	return err
}

// compose returns the two messages of a step.
func (w *world) compose(s step) (messages []message) {
	for i := range 2 {
		w.numbered++
		m := message{number: w.numbered, id: strconv.Itoa(w.numbered), mortal: s.has(mortal)}
		for _, key := range []word{key1, key2, key3} {
			if s.has(key) {
				m.key = string(key)
			}
		}
		if s.has(urgent) && s.target.levels {
			m.level = 1
		}
		if last := w.lastSent[s.target.topic]; s.has(again) && last != nil {
			m.id = last[i].id
			m.key = last[i].key
			if s.target.levels {
				m.level = last[i].level
			}
		}
		if s.has(named) {
			m.named = true
			m.id = fmt.Sprint("name", i)
		}
		if s.has(soon) {
			m.delay = w.shortDelay()
		} else if s.has(late) {
			m.delay = w.longDelay()
		}
		messages = append(messages, m)
	}
	w.lastOddID[s.target.topic] = messages[0].id
	return messages
}

// record returns the key, the value and the header that a message has whether it is sent or produced.
func (m message) record() *mq.Record {
	r := &mq.Record{Value: []byte(strconv.Itoa(m.number)), Headers: []mq.Header{{Key: parityHeader, Value: []byte(parity(m.number))}}}
	if m.key != "" {
		r.Key = []byte(m.key)
	}
	return r
}

func (w *world) send(ctx context.Context, q *mq.Queue, c *call) error {
	c.messages = w.compose(c.step)
	w.lastSent[c.target.topic] = c.messages
	var batch []*mq.Message
	for _, m := range c.messages {
		r := m.record()
		out := &mq.Message{
			Key: r.Key, Value: r.Value, Headers: r.Headers, ID: m.id, Subject: string(parity(m.number)), Priority: m.level, Delay: m.delay,
			Replace: m.named,
		}
		if m.delay > 0 {
			w.addDeadline(m.delay)
		}
		if m.mortal {
			out.TTL = w.ttl()
			w.usesTTL = true
			w.addDeadline(m.delay + out.TTL)
		}
		batch = append(batch, out)
	}
	return q.Send(ctx, batch...)
}

func (w *world) produce(ctx context.Context, c *call) error {
	c.messages = w.compose(c.step)
	var batch []*mq.Record
	for _, m := range c.messages {
		r := m.record()
		r.Topic = c.target.topic
		r.Headers = append(r.Headers,
			mq.Header{Key: "vivarium.id", Value: []byte(m.id)}, mq.Header{Key: "vivarium.subject", Value: []byte(parity(m.number))})
		batch = append(batch, r)
	}
	producer, err := w.first.client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
	w.must(err)
	return errors.Join(producer.SendSync(ctx, batch...), producer.Close())
}

// A period is the time that a step has taken. Its end is zero while it lasts.
type period struct {
	step       int
	begin, end time.Time
}

// clearLetters redrives or drops dead letters. Like an operator's tool, it uses a new Queue value.
func (w *world) clearLetters(ctx context.Context, c *call) error {
	q := w.newQueue(w.processOf(c.step), c.target.config(w.place))
	defer q.Close()
	letters, err := collect(q.DeadLetters(ctx))
	if err != nil {
		return err
	}
	c.letters = numbersOf(letters)

	defer w.beginRedrive()()
	if c.verb == redrive {
		c.count, err = q.Redrive(ctx)
		return err
	}
	if len(letters) == 0 {
		return nil
	}
	last := letters[len(letters)-1]
	c.chosen = numberOf(last.Value)
	if c.verb == resend {
		c.count, err = q.RedriveLetters(ctx, last.Ref)
	} else {
		c.count, err = q.DropLetters(ctx, last.Ref)
	}
	return err
}

// beginRedrive notes that the records with a timestamp from now on are redriven copies, until end is called.
func (w *world) beginRedrive() (end func()) {
	if w.usesTTL { // a copy's TTL starts anew
		w.addDeadline(w.ttl())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.redrives = append(w.redrives, period{step: w.step, begin: time.Now().Truncate(time.Millisecond)})
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.redrives[len(w.redrives)-1].end = time.Now()
	}
}

// identify tells a redriven copy from its original by the timestamp.
func (w *world) identify(value []byte, timestamp time.Time) recordID {
	w.mu.Lock()
	defer w.mu.Unlock()
	id := recordID{number: numberOf(value)}
	for _, p := range w.redrives {
		if !timestamp.Before(p.begin) && (p.end.IsZero() || !timestamp.After(p.end)) {
			id.redrivenIn = p.step
		}
	}
	return id
}

func cancelLastDelayed(ctx context.Context, q *mq.Queue, c *call) error {
	delayed, err := collect(q.Delayed(ctx))
	if err != nil || len(delayed) == 0 {
		return err
	}
	last := delayed[len(delayed)-1]
	c.chosen = numberOf(last.Value)
	c.count, err = q.CancelDelayed(ctx, last.Ref)
	return err
}

func deleteAllRecords(ctx context.Context, client *mq.Client, topic string) error {
	ends, err := client.ListOffsets(ctx, topic, mq.OffsetLatest)
	if err != nil {
		return err
	}
	below := map[int32]int64{}
	for partition, end := range ends {
		below[partition] = end.Offset
	}
	_, err = client.DeleteRecords(ctx, topic, below)
	return err
}

// consume returns what a group's handler gets in two seconds.
func (w *world) consume(group target) (got []recordID, _ error) {
	consumer, err := w.first.client.NewConsumer(mq.ConsumerConfig{Group: group.name, Topics: []string{group.topic}})
	w.must(err)
	defer consumer.Close()
	ctx, end := context.WithTimeout(w.ctx, 2*time.Second)
	defer end()

	var mu sync.Mutex
	err = consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, w.identify(r.Value, r.Timestamp))
		return nil
	})
	return got, err
}

// collect returns the messages of some lists, sorted by their numbers.
func collect(lists ...iter.Seq2[*mq.ListedMessage, error]) (all []*mq.ListedMessage, _ error) {
	for _, list := range lists {
		for m, err := range list {
			if err != nil {
				return nil, err
			}
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b *mq.ListedMessage) int { return numberOf(a.Value) - numberOf(b.Value) })
	return all, nil
}

// numberOf returns 0, which no message has, for a value that is not a number.
func numberOf(value []byte) int {
	number, _ := strconv.Atoi(string(value))
	return number
}

func numbersOf(messages []*mq.ListedMessage) (numbers []int) {
	for _, m := range messages {
		numbers = append(numbers, numberOf(m.Value))
	}
	return numbers
}
