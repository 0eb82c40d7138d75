package mqtt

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

// sequencesMax is how many records with a ticket a gateway writes to one partition at a time.
const sequencesMax = 64

// sequences lends out the sequences of idempotent producers, each for one record at a time. A sequence goes on only
// after its record is written, and is dropped after any failure. So a ticket never stands for two records, and one
// that its sequence has passed stands for a record that is written.
type sequences struct {
	mu   sync.Mutex
	idle map[mq.TopicPartition]chan *session.Ticket // the next ticket of each sequence; nil for one not yet begun
}

func (s *sequences) of(tp mq.TopicPartition) chan *session.Ticket {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle == nil {
		s.idle = map[mq.TopicPartition]chan *session.Ticket{}
	}
	if s.idle[tp] == nil {
		s.idle[tp] = make(chan *session.Ticket, sequencesMax)
		for range sequencesMax {
			s.idle[tp] <- nil
		}
	}
	return s.idle[tp]
}

// errVoidTicket means that a new ticket was refused since its partition has lost records. It must not be used again.
var errVoidTicket = errors.New("the partition has lost the records before this one")

// writeOnce writes a record so that no gateway writes it again. save must store the record's ticket where the next
// owner of the session finds it. That owner passes it as stored, which is otherwise nil.
func (b *backend) writeOnce(ctx context.Context, r *mq.Record, stored *session.Ticket, save func(*session.Ticket) error) error {
	if stored != nil {
		again := *r
		again.Topic, again.Partition = stored.Topic, stored.Partition
		err := b.kafka.SendSequenced(ctx, &again, stored.Producer, stored.Sequence)
		// A deleted partition has taken the record with it. One that the gateway reads is missing only for the moment.
		if !errors.Is(err, mq.ErrUnknownTopicOrPartition) || ctx.Err() != nil || stored.Partition < b.partitions(stored.Topic) {
			return gateway.Ignore(err, mq.ErrOutOfOrderSequenceNumber, mq.ErrDuplicateSequenceNumber)
		}
	}
	r.Partition = mq.DefaultPartitioner(r, b.partitions(r.Topic), 0)
	idle := b.sequences.of(mq.TopicPartition{Topic: r.Topic, Partition: r.Partition})
	var ticket, next *session.Ticket
	select {
	case ticket = <-idle:
		defer func() { idle <- next }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if ticket == nil {
		id, err := b.kafka.NewProducerID(ctx)
		if err != nil {
			return err
		}
		ticket = &session.Ticket{Topic: r.Topic, Partition: r.Partition, Producer: id}
	}
	if err := save(ticket); err != nil {
		return err
	}
	err := b.kafka.SendSequenced(ctx, r, ticket.Producer, ticket.Sequence)
	if errors.Is(err, mq.ErrOutOfOrderSequenceNumber) {
		return fmt.Errorf("%w: %w", errVoidTicket, err)
	}
	if err == nil && ticket.Sequence < math.MaxInt32 {
		next = new(*ticket)
		next.Sequence++
	}
	return err
}

// clearTickets removes the tickets of a session's publications that are written, and reports whether it did. The
// client may stay away for longer than the brokers remember a producer, and they would then append the record again.
func (b *backend) clearTickets(ctx context.Context, state *session.State) (cleared bool) {
	for id, ticket := range state.Received {
		if ticket != nil && b.isWritten(ctx, ticket) {
			state.Received[id], cleared = nil, true
		}
	}
	return cleared
}

// isWritten reports whether all in-sync replicas say that they have a ticket's record. A failure counts as no.
func (b *backend) isWritten(ctx context.Context, t *session.Ticket) bool {
	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	info, _ := b.kafka.DescribeTopic(ctx, t.Topic) // after an error it has no partitions
	reached := func(p kmsg.DescribeProducersResponseTopicPartitionActiveProducer) bool {
		return p.ProducerID == t.Producer && p.LastSequence >= t.Sequence
	}
	lacks := func(broker int32) bool {
		resp, err := b.kafka.RoundTrip(ctx, broker, &kmsg.DescribeProducersRequest{
			Topics: []kmsg.DescribeProducersRequestTopic{{Topic: t.Topic, Partitions: []int32{t.Partition}}},
		})
		if err != nil {
			return true
		}
		topics := resp.(*kmsg.DescribeProducersResponse).Topics
		return len(topics) != 1 || len(topics[0].Partitions) != 1 || !slices.ContainsFunc(topics[0].Partitions[0].ActiveProducers, reached)
	}
	replicas := inSync(info, t.Partition)
	return len(replicas) > 0 && !slices.ContainsFunc(replicas, lacks)
}

// partitions returns the number of a topic's partitions, or 0 if it is none of the gateway's.
func (b *backend) partitions(topic string) int32 {
	if topic == b.cfg.retainedTopic() {
		return 1
	}
	return b.feed.partitions(topic)
}
