package server

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A publication of QoS 2 or a will must be written once, even if its gateway dies or pauses during the write. So the
// record gets a sequence id: a producer id and a sequence number, by which the broker drops duplicates.
//
// Invariant: a record is sent only after its sequence id is stored in the session.
//  1. writeOnce takes the next sequence id of an idle producer, and saves it in the session.
//  2. It sends the record. If the gateway fails, the session's next owner sends the record with the same sequence id.
//  3. Once the record is written, the connection or a sweeper removes the sequence id from the session.

// sequencesMax is how many records with a sequence id a gateway writes to one partition at a time.
const sequencesMax = 64

// sequences is a pool of idempotent producers, each of which writes one record at a time. A producer's sequence
// advances only after its record is written, and the producer is dropped after any failure. So two records never share
// a sequence id, and a sequence that has moved past a sequence id proves that the record is written.
type sequences struct {
	mu   sync.Mutex
	idle map[mq.TopicPartition]chan *session.SequenceID
}

// of returns a partition's pool. Each element is the next sequence id of an idle producer, or nil for a producer that
// has yet to be created.
func (s *sequences) of(tp mq.TopicPartition) chan *session.SequenceID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle == nil {
		s.idle = map[mq.TopicPartition]chan *session.SequenceID{}
	}
	if s.idle[tp] == nil {
		s.idle[tp] = make(chan *session.SequenceID, sequencesMax)
		for range sequencesMax {
			s.idle[tp] <- nil
		}
	}
	return s.idle[tp]
}

// errVoidSequenceID means that the broker has refused a new sequence id, because the partition has lost earlier
// records. The sequence id must not be used again.
var errVoidSequenceID = errors.New("the partition has lost the records before this one")

// writeOnce writes a record so that no gateway writes it again. save must store the record's sequence id where the
// session's next owner finds it. stored is the sequence id that an earlier attempt has saved, or nil.
func (b *backend) writeOnce(ctx context.Context, r *mq.Record, stored *session.SequenceID, save func(*session.SequenceID) error) error {
	if stored == nil {
		return b.writeWithNewSequenceID(ctx, r, save)
	}

	again := *r
	again.Topic = stored.Topic
	again.Partition = stored.Partition
	err := b.kafka.SendSequenced(ctx, &again, stored.Producer, stored.Sequence)
	// A partition that the gateway still reads is only temporarily unknown.
	partitionDeleted := errors.Is(err, mq.ErrUnknownTopicOrPartition) && stored.Partition >= b.partitions(stored.Topic)
	if partitionDeleted && ctx.Err() == nil { // the record is gone too
		return b.writeWithNewSequenceID(ctx, r, save)
	}
	// Either error shows that the producer's sequence has moved on, so the record is written.
	return gateway.Ignore(err, mq.ErrOutOfOrderSequenceNumber, mq.ErrDuplicateSequenceNumber)
}

// writeWithNewSequenceID borrows a producer from the pool, saves its next sequence id, and then sends the record.
func (b *backend) writeWithNewSequenceID(ctx context.Context, r *mq.Record, save func(*session.SequenceID) error) error {
	r.Partition = mq.DefaultPartitioner(r, b.partitions(r.Topic), 0)
	idle := b.sequences.of(mq.TopicPartition{Topic: r.Topic, Partition: r.Partition})
	var sequenceID *session.SequenceID
	var next *session.SequenceID // goes back to the pool; if it stays nil, the producer is dropped
	select {
	case sequenceID = <-idle:
		defer func() { idle <- next }()
	case <-ctx.Done():
		return ctx.Err()
	}

	if sequenceID == nil {
		id, err := b.kafka.NewProducerID(ctx)
		if err != nil {
			return err
		}
		sequenceID = &session.SequenceID{Topic: r.Topic, Partition: r.Partition, Producer: id}
	}

	if err := save(sequenceID); err != nil {
		return err
	}
	err := b.kafka.SendSequenced(ctx, r, sequenceID.Producer, sequenceID.Sequence)
	if errors.Is(err, mq.ErrOutOfOrderSequenceNumber) {
		return fmt.Errorf("%w: %w", errVoidSequenceID, err)
	}
	if err != nil {
		return err
	}

	if sequenceID.Sequence < math.MaxInt32 {
		next = new(*sequenceID)
		next.Sequence++
	}
	return nil
}

// clearSequenceIDs removes the sequence ids of a session's written publications, and reports whether it removed any.
// The brokers may forget a producer before the client returns, and would then append the record again.
func (b *backend) clearSequenceIDs(ctx context.Context, state *session.State) (cleared bool) {
	for id, sequenceID := range state.Received {
		if sequenceID != nil && b.isWritten(ctx, sequenceID) {
			state.Received[id] = nil // the packet id stays until the client's PUBREL
			cleared = true
		}
	}
	return cleared
}

// isWritten reports whether all in-sync replicas say that they have a sequence id's record. A failure counts as no.
func (b *backend) isWritten(ctx context.Context, id *session.SequenceID) bool {
	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	info, _ := b.kafka.DescribeTopic(ctx, id.Topic) // after an error it has no partitions
	reached := func(p kmsg.DescribeProducersResponseTopicPartitionActiveProducer) bool {
		return p.ProducerID == id.Producer && p.LastSequence >= id.Sequence
	}
	lacks := func(broker int32) bool {
		resp, err := b.kafka.RoundTrip(ctx, broker, &kmsg.DescribeProducersRequest{
			Topics: []kmsg.DescribeProducersRequestTopic{{Topic: id.Topic, Partitions: []int32{id.Partition}}},
		})
		if err != nil {
			return true
		}
		topics := resp.(*kmsg.DescribeProducersResponse).Topics
		return len(topics) != 1 || len(topics[0].Partitions) != 1 || !slices.ContainsFunc(topics[0].Partitions[0].ActiveProducers, reached)
	}
	replicas := inSync(info, id.Partition)
	return len(replicas) > 0 && !slices.ContainsFunc(replicas, lacks)
}

// partitions returns the number of a topic's partitions, or 0 if the gateway does not use the topic.
func (b *backend) partitions(topic string) int32 {
	if topic == b.cfg.retainedTopic() {
		return 1
	}
	return b.feed.partitions(topic)
}
