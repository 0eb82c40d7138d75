package gocloud

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"gocloud.dev/pubsub/driver"

	"github.com/vivarium-go/vivarium/mq"
)

const (
	// unacknowledgedMax is how many messages a subscription hands out before it waits for an Ack or a Nack.
	unacknowledgedMax = 1000
	// pollTime is how long Go CDK expects ReceiveBatch to wait for a message.
	pollTime = time.Second
	// paceWindow is the time over which a subscriber's pace is measured.
	paceWindow = time.Second
)

var errNacked = errors.New("the subscriber has called Nack")

// subscription implements [driver.Subscription]. From the first ReceiveBatch until Close, one goroutine passes the
// queue's messages to a channel.
type subscription struct {
	*endpoint
	start    func()
	stop     context.CancelFunc
	messages chan *mq.Message
	err      error        // why messages is closed
	passedOn atomic.Int64 // counts the messages that Go CDK has taken, or that were dropped before
	takenAt  []time.Time  // when Go CDK took its latest messages; it calls ReceiveBatch one call at a time
}

// declareQueue declares the endpoint's queue, if checkTopic passes.
func (e *endpoint) declareQueue(ctx context.Context) error {
	if err := e.checkTopic(ctx); err != nil {
		return err
	}
	return e.queue.Declare(ctx)
}

// newSubscription declares the queue, so that the topic keeps messages for it from now on. Go CDK wants a missing topic
// reported by the first ReceiveBatch, not here.
func newSubscription(ctx context.Context, e *endpoint) (*subscription, error) {
	err := e.declareQueue(ctx)
	if err != nil && !errors.Is(err, mq.ErrUnknownTopicOrPartition) {
		return nil, errors.Join(err, e.queue.Close())
	}

	running, stop := context.WithCancel(context.Background())
	s := &subscription{endpoint: e, stop: stop, messages: make(chan *mq.Message)}
	s.start = sync.OnceFunc(func() {
		go func() {
			s.err = s.receive(running)
			close(s.messages)
		}()
	})
	return s, nil
}

func (s *subscription) receive(ctx context.Context) error {
	if err := s.checkTopic(ctx); err != nil {
		return err
	}
	for m, err := range s.queue.Messages(ctx) {
		if err != nil {
			return err
		}
		select {
		case s.messages <- m:
		case <-m.Context().Done(): // the lock is lost, or the subscription closes
			s.passedOn.Add(1)
		case <-s.client.Stopping():
			_ = m.Settle(ctx, mq.ErrClosed) // gives the message back
			s.passedOn.Add(1)
		}
	}
	return mq.ErrClosed
}

// ReceiveBatch returns one message at a time, since the queue fetches ahead by itself. It may fetch only what this
// subscriber takes in a second or two, so the rest of a backlog is left to the other subscribers. Go CDK's own
// estimate, wanted, stays at about 20 with batches of one, however fast the subscriber is.
func (s *subscription) ReceiveBatch(ctx context.Context, wanted int) ([]*driver.Message, error) {
	ahead := max(wanted, s.recentlyTaken())
	if err := s.queue.Grant(s.passedOn.Load() + int64(ahead)); err != nil {
		return nil, err
	}
	s.start()

	select {
	case m, ok := <-s.messages:
		if !ok {
			return nil, s.err
		}
		s.passedOn.Add(1)
		s.takenAt = append(s.takenAt, time.Now())
		return []*driver.Message{portable(m)}, nil
	case <-time.After(pollTime):
		return nil, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// recentlyTaken returns how many messages Go CDK has taken within paceWindow, up to unacknowledgedMax.
func (s *subscription) recentlyTaken() int {
	s.takenAt = s.takenAt[max(len(s.takenAt)-unacknowledgedMax, 0):]
	for len(s.takenAt) > 0 && time.Since(s.takenAt[0]) >= paceWindow {
		s.takenAt = s.takenAt[1:]
	}
	return len(s.takenAt)
}

func portable(m *mq.Message) *driver.Message {
	metadata := make(map[string]string, len(m.Headers))
	for _, header := range m.Headers {
		metadata[header.Key] = string(header.Value)
	}
	return &driver.Message{
		LoggableID: fmt.Sprintf("%s-%d@%d", m.Topic, m.Partition, m.Offset),
		Body:       bytes.Clone(m.Value), // Go CDK's callers may modify it
		Metadata:   metadata,
		AckID:      m,
		AsFunc:     convertTo(m),
	}
}

func (*subscription) CanNack() bool { return true }

func (*subscription) SendAcks(ctx context.Context, ids []driver.AckID) error {
	return settle(ctx, ids, nil)
}

func (*subscription) SendNacks(ctx context.Context, ids []driver.AckID) error {
	return settle(ctx, ids, errNacked)
}

// settle sends the verdicts concurrently, so that they share requests. Settle fails for a message that has its verdict
// already, or whose lock is lost so that it is redelivered. Neither may end the subscription, as an error here would.
func settle(ctx context.Context, ids []driver.AckID, verdict error) error {
	var settling sync.WaitGroup
	for _, id := range ids {
		settling.Go(func() { _ = id.(*mq.Message).Settle(ctx, verdict) })
	}
	settling.Wait()
	return ctx.Err()
}

func (s *subscription) Close() error {
	s.stop()
	return s.queue.Close()
}
