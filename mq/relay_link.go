package mq

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/relay"
	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

const (
	// relayUnsentBytes is from where on publishers wait. Messages gather while relayFlyingMax requests have no answer, and leave as one.
	relayUnsentBytes = 1 << 20
	relayFlyingMax   = 4
	relayPoll        = relay.PollMillis * time.Millisecond
	// relayDoubt is how often other brokers are asked for the leader. One that is cut off from them goes on relaying, and no request fails.
	relayDoubt = 5 * time.Second
)

// run connects the relay to its topic's leader, again and again, until the relay ends.
func (r *Relay) run() {
	c := r.c
	c.cluster.Track(false, r.topic)
	c.cluster.Subscribe(r.ctx, r.metadataChanged)
	defer c.pool.CloseClass(r.class)
	for failures := 1; ; failures++ {
		began := time.Now()
		err := r.connect()
		r.mu.Lock()
		r.mu.err = err
		for _, s := range r.mu.subs {
			if !transport.Temporary(err) && !errors.Is(err, ErrClosed) {
				s.answeredLocked(err)
			}
		}
		r.changedLocked()
		r.mu.Unlock()
		if c.cluster.RefreshSoon(); time.Since(began) > relayPoll {
			failures = 1
		}
		if retry.Sleep(r.ctx, c.backoff(failures)) != nil {
			return
		}
	}
}

func (r *Relay) metadataChanged() { signal(r.wake) }

// leader returns the address of the broker that relays; nothing if none does.
func (r *Relay) leader() string {
	view := r.c.cluster.View()
	id, _, ok := view.Leader(r.topic, 0)
	if !ok {
		return ""
	}
	return view.Brokers[id]
}

// connect serves the relay through one connection, and returns why that has ended.
func (r *Relay) connect() error {
	addr := r.leader()
	if addr == "" {
		return ErrLeaderNotAvailable
	}
	conn, err := r.c.pool.Get(r.ctx, addr, r.class)
	if err != nil {
		return err
	}
	defer conn.Fail(ErrClosed)
	if !conn.IsVivarium() {
		return r.runStored()
	}
	l := &relayLink{r: r, conn: conn, next: relay.Request{Topic: []byte(r.topic)}}
	l.done = l.take
	r.mu.Lock()
	defer r.mu.Unlock()
	for l.sendLocked(); l.err == nil; {
		r.mu.Unlock()
		select {
		case <-r.wake:
		case <-time.After(time.Until(time.Now().Truncate(relayDoubt).Add(relayDoubt))): // all relays at once, for one refresh
			r.c.cluster.Suspect(addr)
		case <-r.ctx.Done():
		}
		r.mu.Lock()
		if r.ctx.Err() != nil {
			l.failLocked(ErrClosed)
		} else if now := r.leader(); now != addr && now != "" {
			l.failLocked(ErrNotLeaderOrFollower)
		}
	}
	return l.err
}

// relayLink is a connection to a broker that relays. Callers send its requests, and the connection's reader takes the answers. The relay's mutex guards it.
type relayLink struct {
	r        *Relay
	conn     *transport.Conn
	done     func([]byte, error) // take
	next     relay.Request
	refusals relay.Refusals
	// Requests are numbered from 1. published is the last one with a message, and may be next.
	sent, answered, published int64
	err                       error
}

func (l *relayLink) addLocked(op relay.Op) {
	if l.next.Ops.Add(op); op.Kind == relay.Publish && op.ID == 0 {
		l.published = l.sent + 1
	}
	l.sendLocked()
}

// sendLocked sends the operations that wait, or a poll if the broker has no request left to answer.
func (l *relayLink) sendLocked() {
	if flying := l.sent - l.answered; l.err != nil || flying == relayFlyingMax || flying > 0 && len(l.next.Ops) == 0 {
		return
	}
	err := l.conn.SendNow(&l.next, relayPoll, l.done)
	l.next.Ops = l.next.Ops[:0]
	l.sent++
	if err != nil {
		l.failLocked(err)
	}
	l.r.changedLocked()
}

func (l *relayLink) failLocked(err error) {
	if l.err != nil {
		return
	}
	r := l.r
	l.err, r.mu.link = err, nil
	if !errors.Is(err, ErrClosed) {
		err = oneLine(ErrMessagesLost, err)
	}
	if l.published > l.answered {
		r.mu.lost = err
	}
	r.askers.fail(err)
	signal(r.wake)
}

// take reads an answer.
func (l *relayLink) take(body []byte, err error) {
	var resp relay.Response
	if err == nil {
		if err = wire.Decode(&resp, body); err != nil {
			err = fmt.Errorf("%w: %w", ErrProtocol, err)
		} else {
			err = codeError(int16(resp.Code))
		}
	}
	if resp.ThrottleMillis > 0 {
		l.conn.Throttle(time.Duration(resp.ThrottleMillis) * time.Millisecond)
	}
	r := l.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil || l.err != nil {
		l.failLocked(err)
		return
	}
	if refused := codeError(int16(resp.Refusals.Publish)); refused != nil && l.published > l.answered {
		r.mu.lost = oneLine(ErrMessagesLost, refused)
	}
	if l.refusals, l.answered = resp.Refusals, l.answered+1; l.answered == 1 {
		r.mu.link, r.mu.err = l, nil
		for _, s := range r.mu.subs {
			l.next.Ops.Add(s.op)
		}
	}
	l.sendLocked()
	for op, ok := resp.Ops.Next(); ok; op, ok = resp.Ops.Next() {
		if len(body) > 2*len(op.Body)+messageBytes { // a message that waits must not keep the memory of many others
			op.Body = bytes.Clone(op.Body)
		}
		r.receiveLocked(op)
	}
}

func (r *Relay) receiveLocked(op relay.Op) {
	switch op.Kind {
	case relay.Deliver:
		m := r.message(op)
		for id, n := binary.Uvarint(op.Meta); n > 0; id, n = binary.Uvarint(op.Meta) {
			if op.Meta = op.Meta[n:]; r.mu.subs[id] != nil {
				r.mu.subs[id].push(arrival{message: m, bytes: len(op.Body)})
			}
		}
	case relay.Answer:
		r.askers.tell(op.ID, r.message(relay.Op{Body: op.Body}), nil)
	case relay.Unheard:
		r.askers.tell(op.ID, nil, ErrNoResponders)
	case relay.Done:
		if err := codeError(int16(op.Peer)); r.mu.subs[op.ID] != nil {
			r.mu.subs[op.ID].answeredLocked(err)
		} else {
			r.askers.tell(op.ID, nil, err)
		}
	case relay.Lost:
		for _, s := range r.mu.subs {
			s.push(arrival{err: errBrokerDropped})
		}
	}
}

// message returns that of an operation, and keeps its body.
func (r *Relay) message(op relay.Op) *Message {
	both := &struct {
		Message
		from relayed
	}{from: relayed{r, op.Peer, op.ID}}
	m, record := &both.Message, relay.Decode(op.Body)
	m.read(&record)
	m.Topic, m.Offset, m.Timestamp, m.TTL, m.relayed = r.topic, -1, time.Time{}, 0, &both.from
	m.Headers = m.Headers[:len(m.Headers):len(m.Headers)] // subscribers share them, and may append
	return m
}

// Where the leader does not relay, messages are records of the topic's partition 0, which one consumer reads for all subscriptions of a Relay. Answers go the
// way of Client.Request. The leader alone decides between the two ways, so that all clients agree while a cluster is upgraded.

var errLeaderRelays = errors.New("mq: the topic's leader now relays")

// runStored serves the relay until the topic has a leader that relays.
func (r *Relay) runStored() error {
	producer, err := r.c.NewProducer(ProducerConfig{Partitioner: messagePartitioner})
	if err != nil {
		return err
	}
	r.c.disown(producer) // Client.Close would close it before the relay has flushed
	defer producer.Close()
	r.setProducer(producer)
	defer r.setProducer(nil)
	var reader sync.WaitGroup
	defer reader.Wait()
	ctx, cancel := context.WithCancelCause(r.ctx)
	defer cancel(nil)
	ticker := time.NewTicker(relayPoll) // a leader that was upgraded in place looks the same in the metadata
	defer ticker.Stop()
	for reading := false; !r.leaderRelays(); {
		if r.confirmStored(reading) {
			consumer, err := r.consumeFromEnd()
			if err != nil {
				return err
			}
			reading = true
			r.confirmStored(reading)
			reader.Go(func() { cancel(r.readStored(ctx, consumer)) })
		}
		select {
		case <-r.wake:
		case <-ticker.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return errLeaderRelays
}

func (r *Relay) setProducer(p *Producer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.producer, r.mu.err = p, nil
	r.changedLocked()
}

func (r *Relay) leaderRelays() bool {
	if addr := r.leader(); addr != "" {
		if conn, err := r.c.pool.Get(r.ctx, addr, r.class); err == nil {
			return conn.IsVivarium()
		}
	}
	r.c.cluster.RefreshSoon() // an idle producer does not notice that the leader is gone
	return false
}

// confirmStored answers the new subscriptions, and says whether some have to wait until the topic is read.
func (r *Relay) confirmStored(reading bool) (waiting bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.mu.subs {
		switch {
		case s.producer == r.mu.producer:
		case s.cfg.Group != "" && s.begun: // it goes on under the next leader that relays
			s.push(arrival{err: oneLine(ErrMessagesLost, unsupported("SubscriptionConfig.Group"))})
		case s.cfg.Group != "":
			s.answeredLocked(unsupported("SubscriptionConfig.Group"))
		case reading:
			s.answeredLocked(nil)
		default:
			waiting = true
			continue
		}
		s.producer = r.mu.producer
	}
	return waiting
}

func (r *Relay) consumeFromEnd() (*Consumer, error) {
	ctx, cancel := context.WithTimeout(r.ctx, r.c.cfg.RequestTimeout)
	defer cancel()
	ends, err := r.c.ListOffsets(ctx, r.topic, OffsetLatest)
	end, ok := ends[0]
	if !ok {
		return nil, oneLine(err, ErrLeaderNotAvailable)
	}
	return r.c.NewConsumer(ConsumerConfig{Partitions: map[TopicPartition]int64{{r.topic, 0}: end.Offset}})
}

// readStored hands records to the subscriptions, until ctx ends or the consumer fails for good.
func (r *Relay) readStored(ctx context.Context, consumer *Consumer) error {
	defer consumer.Close()
	for record, err := range consumer.Records(ctx) {
		switch _, unreadable := errors.AsType[*UnreadableError](err); {
		case err == nil:
			r.deliverStored(record)
		case unreadable: // the next consumer begins behind it
			return ErrMessagesLost
		case errors.Is(err, ErrClosed): // with the client, and the producer still has to flush
		case !transport.Temporary(err):
			return err
		}
	}
	<-ctx.Done()
	return nil
}

func (r *Relay) deliverStored(record *Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	body := bytes.Clone(relay.Encode(&r.mu.builder, record.Key, record.Value, recordHeaders(nil, record.Headers)))
	m, headers := r.message(relay.Op{Body: body}), relay.Decode(body).Headers
	subject := share.SubjectOf(headers)
	for _, s := range r.mu.subs {
		if s.cfg.Group == "" && s.filter.Matches(subject, headers) {
			s.push(arrival{message: m, bytes: len(body)})
		}
	}
}

func (r *Relay) store(ctx context.Context, producer *Producer, m *Message) error {
	record, err := m.record(r.topic)
	if err != nil {
		return err
	}
	record.Partition = 0
	return r.storeError(producer.Send(ctx, record, func(_ *Record, err error) {
		if err != nil {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.mu.lost = oneLine(ErrMessagesLost, r.storeError(err))
		}
	}))
}

func (r *Relay) askStored(ctx context.Context, producer *Producer, question *Message, yield func(*Message, error) bool) error {
	record, err := question.record(r.topic)
	if err != nil {
		return err
	}
	record.Partition = 0
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(producer.ctx, cancel)()
	more := true
	in, err := r.c.inbox(asking, r.topic)
	if err == nil {
		err = in.ask(asking, producer, record, func(m *Message, _ error) bool { more = yield(m, nil); return more })
	}
	if more && producer.ctx.Err() != nil {
		err = ErrClosed
	}
	return r.storeError(err)
}

// storeError keeps the end of a producer from looking like the end of the relay.
func (r *Relay) storeError(err error) error {
	if errors.Is(err, ErrClosed) && r.ctx.Err() == nil {
		return errReconnected
	}
	return err
}
