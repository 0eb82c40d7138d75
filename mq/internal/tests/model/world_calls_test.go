//go:build integration

package model_test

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
	mq.ErrInvalidRequest, mq.ErrInvalidRecord, mq.ErrPolicyViolation,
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
	c.malformed = errors.Is(err, mq.ErrInvalidRecord)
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
	return p.queues[t]
}

// noteTarget makes later looks include a queue.
func (w *world) noteTarget(t target) {
	if !slices.Contains(w.targets, t) {
		w.targets = append(w.targets, t)
	}
}

func (w *world) newQueue(p *process, cfg mq.QueueConfig) *mq.Queue {
	q, err := p.client.NewQueue(cfg)
	w.must(err)
	return q
}

func (w *world) callQueue(ctx context.Context, c *call) (err error) {
	w.noteTarget(c.target)
	q := w.queue(w.processOf(c.step), c.caller())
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
		c.key = string(c.oneOf(key1, key2, key3))
		if c.key != "" {
			return cancelKey(ctx, q, c)
		}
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
	c.chosen = numberOf(&last.Message)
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
func (w *world) identify(number int, timestamp time.Time) recordID {
	w.mu.Lock()
	defer w.mu.Unlock()
	id := recordID{number: number}
	for _, p := range w.redrives {
		if !timestamp.Before(p.begin) && (p.end.IsZero() || !timestamp.After(p.end)) {
			id.redrivenIn = p.step
		}
	}
	return id
}

func cancelKey(ctx context.Context, q *mq.Queue, c *call) (err error) {
	if c.count, err = q.CancelKey(ctx, c.key); err != nil {
		return err
	}
	left, err := collect(q.FindKey(ctx, c.key))
	c.left = numbersOf(left)
	return err
}

func cancelLastDelayed(ctx context.Context, q *mq.Queue, c *call) error {
	delayed, err := collect(q.Delayed(ctx))
	if err != nil || len(delayed) == 0 {
		return err
	}
	last := delayed[len(delayed)-1]
	c.chosen = numberOf(&last.Message)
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
		got = append(got, w.identify(numberOfRecord(r), r.Timestamp))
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
	slices.SortFunc(all, func(a, b *mq.ListedMessage) int { return numberOf(&a.Message) - numberOf(&b.Message) })
	return all, nil
}

// numberIn returns a message's number, or 0, which no message has, if its header is missing.
func numberIn(headers []mq.Header) int {
	text, _ := (&mq.Record{Headers: headers}).Header(numberHeader)
	number, _ := strconv.Atoi(string(text))
	return number
}

// numberOf is numberIn for a message that may be a tick.
func numberOf(m *mq.Message) int { return tickNumber(numberIn(m.Headers), m.Tick) }

func numberOfRecord(r *mq.Record) int {
	m := &mq.Message{Headers: r.Headers}
	if text, isTick := r.Header("vivarium.tick"); isTick {
		millis, _ := strconv.ParseInt(string(text), 10, 64) // the model knows no record with the resulting number
		m.Tick = time.UnixMilli(millis)
	}
	return numberOf(m)
}

func numbersOf(messages []*mq.ListedMessage) (numbers []int) {
	for _, m := range messages {
		numbers = append(numbers, numberOf(&m.Message))
	}
	return numbers
}
