package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A Producer's idempotence ends with its process. These calls let a program keep the producer id and the sequence
// numbers itself, so that another process can repeat a write without a duplicate.

// NewProducerID returns an id for SendSequenced that no producer has had. It retries until ctx ends.
func (c *Client) NewProducerID(ctx context.Context) (int64, error) {
	var identity producerIdentity
	identity.init()
	id, _, err := identity.obtain(ctx, c)
	return id, err
}

// SendSequenced writes a record to r.Partition as an idempotent producer would, with the caller's producer id and
// sequence number, and returns when all in-sync replicas have it. A caller that stores the two numbers first lets any
// process repeat the call without writing the record twice, for as long as the brokers remember the producer
// (producer.id.expiration.ms). In each partition the numbers count from 0. It calls no hook, does not change r, and
// retries until ctx ends.
//
// Errors: ErrOutOfOrderSequenceNumber if the number is neither the next one nor among the last five; a broker's other
// errors, ErrUnknownTopicOrPartition and ctx's. Any of them may also wrap ErrUnknownOutcome.
func (c *Client) SendSequenced(ctx context.Context, r *Record, producerID int64, sequence int32) error {
	if r == nil {
		return errNilRecord
	}
	tp := TopicPartition{r.Topic, r.Partition}
	records, err := sequencedBatch(r, producerID, sequence)
	if err != nil {
		return &OpError{Op: "send to", Subject: tp.String(), Err: err}
	}

	var unknownSince time.Time
	maybeWritten := false
	err = c.retry(ctx, func() error {
		sent, err := c.produceBatch(ctx, tp, records)
		maybeWritten = maybeWritten || sent
		// Brokers may not know a new topic yet, so this error ends the retries only after newTopicWaitMax.
		if errors.Is(err, ErrUnknownTopicOrPartition) && c.lastsFor(&unknownSince, newTopicWaitMax) {
			return final(err)
		}
		if err != nil && transport.Temporary(err) {
			_ = c.cluster.Refresh(ctx, tp.Topic) // the next attempt reports any error
		}
		return err
	})
	if err == nil {
		return nil
	}

	if maybeWritten {
		err = unknownOutcome(err)
	}
	failure := &OpError{Op: "send to", Subject: tp.String(), Err: err}
	if isMissingIn(c.cluster.View(), tp.Topic) {
		failure.Detail = howToCreateTopic
	}
	return failure
}

func sequencedBatch(r *Record, producerID int64, sequence int32) ([]byte, error) {
	switch size := batch.HeaderLen + recordSizeBound(r); {
	case producerID < 0 || sequence < 0:
		return nil, fmt.Errorf("mq: producer id %d or sequence number %d is negative", producerID, sequence)
	case r.Partition < 0:
		return nil, fmt.Errorf("mq: Record.Partition is %d, and a sequenced record must name its partition: %w", r.Partition, ErrUnknownTopicOrPartition)
	case size > requestBytesMax:
		return nil, ErrMessageTooLarge
	}
	headers := make([]batch.RecordHeader, len(r.Headers))
	for i, h := range r.Headers {
		headers[i] = batch.RecordHeader(h)
	}
	var builder batch.Builder
	err := cmp.Or(checkTopicNames(r.Topic), builder.Append(cmp.Or(r.Timestamp, time.Now()).UnixMilli(), r.Key, r.Value, headers))
	spec := batch.NewSpec()
	spec.ProducerID = producerID
	spec.ProducerEpoch = 0
	spec.BaseSequence = sequence
	return builder.Build(spec), err
}

// produceBatch sends a batch to its partition's leader, once. maybeWritten reports that the batch may be written
// despite an error.
func (c *Client) produceBatch(ctx context.Context, tp TopicPartition, records []byte) (maybeWritten bool, _ error) {
	if c.cluster.View().Topics.Get(tp.Topic) == nil {
		// The view keeps a topic's metadata while the topic is tracked. Tracking it for a minute serves the next calls
		// too.
		tracked, untrack := context.WithCancel(c.ctx)
		time.AfterFunc(time.Minute, untrack)
		const createIfMissing = false
		c.cluster.Track(tracked, createIfMissing, nil, tp.Topic)
		if err := c.cluster.Refresh(ctx, tp.Topic); err != nil {
			return false, err
		}
	}

	view := c.cluster.View()
	leader, _, ok := view.Leader(tp.Topic, tp.Partition)
	if !ok {
		topic := view.Topics.Get(tp.Topic)
		switch {
		case topic != nil && topic.ErrorCode != 0:
			return false, Error(topic.ErrorCode)
		case topic != nil && int(tp.Partition) >= len(topic.Partitions):
			return false, ErrUnknownTopicOrPartition
		}
		return false, ErrLeaderNotAvailable
	}

	req := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: int32(max(c.cfg.RequestTimeout.Milliseconds()/2, 1)), Topics: []kmsg.ProduceRequestTopic{{
		Topic: tp.Topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: tp.Partition, Records: records}},
	}}}
	resp, err := c.pool.Request(ctx, view.Brokers[leader], transport.ProduceClass, req, 0)
	if err != nil {
		return transport.WasSent(err), err
	}

	topics := resp.(*kmsg.ProduceResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return true, ErrProtocol
	}
	p := topics[0].Partitions[0]
	return !notWritten(Error(p.ErrorCode)), codeErrorWithText(p.ErrorCode, p.ErrorMessage)
}
