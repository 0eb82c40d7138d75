package queuehost

import (
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The broker itself produces dead letters, and delayed messages that are due. This file has what both have in common.

// message is a record to be written.
type message struct {
	key, value []byte
	headers    []batch.RecordHeader
}

// messageOf copies a record's key and value, and its headers except those with the given prefix.
func messageOf(r *share.Record, omitPrefix string) message {
	m := message{key: r.Key, value: r.Value}
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if len(k) < len(omitPrefix) || string(k[:len(omitPrefix)]) != omitPrefix {
			m.headers = append(m.headers, batch.RecordHeader{Key: string(k), Value: v})
		}
	}
	return m
}

func (m *message) add(key, value string) {
	m.headers = append(m.headers, batch.RecordHeader{Key: key, Value: []byte(value)})
}

func (m *message) remove(key string) {
	m.headers = slices.DeleteFunc(m.headers, func(h batch.RecordHeader) bool { return h.Key == key })
}

// produce appends a batch to a partition on whichever broker leads it, and returns when the batch is replicated.
func (s *Service) produce(topic string, index int32, records []byte) error {
	resp, err := s.requestLeader(s.ctx, topic, index, &kmsg.ProduceRequest{
		Version: 9, Acks: -1, TimeoutMillis: int32(requestTimeout.Milliseconds()),
		Topics: []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: index, Records: records}}}},
	})
	if err != nil {
		return err
	}
	if r := resp.(*kmsg.ProduceResponse); len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 {
		return errorOf(kerr.Code(r.Topics[0].Partitions[0].ErrorCode))
	}
	return errors.New("the leader's response does not name the partition")
}

type codeError struct{ kerr.Code }

func (e codeError) Error() string { return e.String() }

func errorOf(code kerr.Code) error {
	if code == kerr.None {
		return nil
	}
	return codeError{code}
}

// outcomeOf classifies the error of an append, which may be nil. Away means that the partition is unavailable, and
// Fenced that it has seen a later batch id. After Unknown the batch may or may not be in the log.
func outcomeOf(err error) delay.Outcome {
	switch code, responded := errors.AsType[codeError](err); {
	case err == nil:
		return delay.Arrived
	case errors.Is(err, errNoLeader), code.Code == kerr.NotEnoughReplicas:
		return delay.Away
	case code.Code == kerr.InvalidProducerEpoch:
		return delay.Fenced
	case responded && !code.Retriable():
		return delay.Refused
	}
	return delay.Unknown
}
