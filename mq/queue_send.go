package mq

import (
	"context"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

var errNilMessage = errors.New("the message is nil")

// Send appends messages to the queue's topic, where every queue on that topic finds them, and returns when they are replicated. Messages of one call, and of
// calls at the same time, travel together. If one is invalid none is sent; after that each succeeds or fails for itself.
//
// Errors: those of Producer.SendSync; errors.ErrUnsupported for a Delay on Apache Kafka.
func (q *Queue) Send(ctx context.Context, messages ...*Message) error {
	if q.producer.isClosed() {
		return ErrClosed
	}
	if err := q.createTopics(ctx); err != nil {
		return q.failed("send to", err)
	}
	records := make([]*Record, len(messages))
	for i, m := range messages {
		var err error
		if records[i], err = q.recordOf(ctx, m); err != nil {
			return q.failed("send to", err)
		}
	}
	return q.producer.SendSync(ctx, records...)
}

func (q *Queue) recordOf(ctx context.Context, m *Message) (*Record, error) {
	if m == nil {
		return nil, errNilMessage
	}
	if m.Priority < 0 || m.Priority >= len(q.topics) {
		return nil, fmt.Errorf("Message.Priority is %d, and QueueConfig.Priorities allows 0 to %d", m.Priority, len(q.topics)-1)
	}
	r, err := m.record(q.topics[m.Priority])
	if err != nil || m.Delay == 0 {
		return r, err
	}
	err = q.delays.do(func() error {
		has, err := q.groupSettings(ctx)
		if err == nil && !has.ours() {
			return unsupported("Message.Delay")
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	t, err := q.producer.topic(ctx, r.Topic)
	if err != nil {
		return nil, err
	}
	n := len(*t.partitions.Load())
	partition := messagePartitioner(r, int32(n), int32(q.c.random.intN(n)))
	r.Headers = append(r.Headers,
		Header{delay.HeaderTopic, []byte(r.Topic)}, numberHeader(delay.HeaderPartition, int64(partition)), numberHeader(delay.HeaderWait, millisUp(m.Delay)))
	r.Topic = delay.Topic
	return r, nil
}

// messagePartitioner keeps a partition that is set. Else it goes by the key, or by the id, so that duplicates meet.
func messagePartitioner(r *Record, n, sticky int32) int32 {
	if r.Partition >= 0 {
		return r.Partition
	}
	if id, ok := r.Header(share.HeaderID); ok && r.Key == nil {
		r = &Record{Key: id}
	}
	return DefaultPartitioner(r, n, sticky)
}
