package wire

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// These are the request decoders of FastDecoder, the fast path for frequent messages. Each type holds one request, and
// the memory that its strings and arrays reuse. read takes the fields in wire order. Where it expects a rare field to
// be absent and finds it, the scanner declines the message, and the caller falls back to Decode.
//
// r.accept(c) consumes the next byte if it is c, and r.expect(c) declines the message if it is not. reusedArray reads
// an array's length, and takes that many elements from the reused memory.

type produceRequest struct {
	m             kmsg.ProduceRequest
	txn, topic    string
	topics        []kmsg.ProduceRequestTopic
	partitions    []kmsg.ProduceRequestTopicPartition
	preconditions lastTag
}

func (s *produceRequest) read(r *scanner) kmsg.Request {
	clear(s.partitions) // their records would keep the previous request's buffer alive
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	m := &s.m
	*m = kmsg.ProduceRequest{Version: r.version}

	if !r.accept(null) {
		m.TransactionID = r.text(&s.txn)
	}
	m.Acks = r.int16()
	m.TimeoutMillis = r.int32()
	m.Topics = reusedArray(r, &s.topics)
	for i := range m.Topics {
		name, id := r.topic(&s.topic)
		partitions := reusedArray(r, &s.partitions)
		m.Topics[i] = kmsg.ProduceRequestTopic{Topic: name, TopicID: id, Partitions: partitions}
		for j := range partitions {
			partitions[j] = kmsg.ProduceRequestTopicPartition{Partition: r.int32(), Records: r.bytes(), UnknownTags: r.onlyTag(PreconditionsTag, &s.preconditions)}
		}
		r.expect(noTags)
	}
	r.expect(noTags)
	return m
}

type fetchRequest struct {
	m           kmsg.FetchRequest
	topic, rack string
	topics      []kmsg.FetchRequestTopic
	partitions  []kmsg.FetchRequestTopicPartition
}

func (s *fetchRequest) read(r *scanner) kmsg.Request {
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	m := &s.m
	*m = kmsg.FetchRequest{Version: r.version}
	m.Default()

	if r.version <= 14 {
		m.ReplicaID = r.int32()
	}
	m.MaxWaitMillis = r.int32()
	m.MinBytes = r.int32()
	m.MaxBytes = r.int32()
	m.IsolationLevel = r.int8()
	m.SessionID = r.int32()
	m.SessionEpoch = r.int32()
	m.Topics = reusedArray(r, &s.topics)
	for i := range m.Topics {
		name, id := r.topic(&s.topic)
		partitions := reusedArray(r, &s.partitions)
		m.Topics[i] = kmsg.FetchRequestTopic{Topic: name, TopicID: id, Partitions: partitions}
		for j := range partitions {
			partitions[j] = kmsg.FetchRequestTopicPartition{
				Partition: r.int32(), CurrentLeaderEpoch: r.int32(), FetchOffset: r.int64(), LastFetchedEpoch: r.int32(),
				LogStartOffset: r.int64(), PartitionMaxBytes: r.int32(), HighWatermark: math.MaxInt64, // the default of this tagged field
			}
			r.expect(noTags)
		}
		r.expect(noTags)
	}

	r.expect(noElements) // forgotten topics
	m.Rack = *r.text(&s.rack)

	const (
		replicaStateTag   = 1
		replicaStateBytes = 4 + 8 + 1 // the id, the epoch, and its own count of tags
	)
	if r.accept(noTags) {
		return m
	}
	r.expect(oneTag) // a follower's ReplicaState
	r.expect(replicaStateTag)
	r.expect(replicaStateBytes)
	m.ReplicaState.ID = r.int32()
	m.ReplicaState.Epoch = r.int64()
	r.expect(noTags)
	return m
}

type shareFetchRequest struct {
	m             kmsg.ShareFetchRequest
	group, member string
	topics        []kmsg.ShareFetchRequestTopic
	partitions    []kmsg.ShareFetchRequestTopicPartition
	batches       []kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch
	ackTypes      []int8
}

func (s *shareFetchRequest) read(r *scanner) kmsg.Request {
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	s.batches = s.batches[:0]
	s.ackTypes = s.ackTypes[:0]
	m := &s.m
	*m = kmsg.ShareFetchRequest{
		Version: r.version, GroupID: r.text(&s.group), MemberID: r.text(&s.member), ShareSessionEpoch: r.int32(),
		MaxWaitMillis: r.int32(), MinBytes: r.int32(), MaxBytes: r.int32(), MaxRecords: r.int32(), BatchSize: r.int32(),
	}
	if r.version >= 2 {
		m.ShareAcquireMode = r.int8()
		m.IsRenewAck = r.int8() != 0
	}

	m.Topics = reusedArray(r, &s.topics)
	for i := range m.Topics {
		t := &m.Topics[i]
		*t = kmsg.ShareFetchRequestTopic{TopicID: r.uuid(), Partitions: reusedArray(r, &s.partitions)}
		for j := range t.Partitions {
			p := &t.Partitions[j]
			*p = kmsg.ShareFetchRequestTopicPartition{Partition: r.int32(), AcknowledgementBatches: reusedArray(r, &s.batches)}
			for k := range p.AcknowledgementBatches {
				p.AcknowledgementBatches[k] = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch(r.acknowledgement(&s.ackTypes))
			}
			r.expect(noTags)
		}
		r.expect(noTags)
	}

	r.expect(noElements) // forgotten topics
	r.expect(noTags)
	return m
}

type acknowledgeRequest struct {
	m             kmsg.ShareAcknowledgeRequest
	group, member string
	topics        []kmsg.ShareAcknowledgeRequestTopic
	partitions    []kmsg.ShareAcknowledgeRequestTopicPartition
	batches       []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch
	ackTypes      []int8
}

func (s *acknowledgeRequest) read(r *scanner) kmsg.Request {
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	s.batches = s.batches[:0]
	s.ackTypes = s.ackTypes[:0]
	m := &s.m
	*m = kmsg.ShareAcknowledgeRequest{Version: r.version, GroupID: r.text(&s.group), MemberID: r.text(&s.member), ShareSessionEpoch: r.int32()}
	if r.version >= 2 {
		m.IsRenewAck = r.int8() != 0
	}
	m.Topics = reusedArray(r, &s.topics)
	for i := range m.Topics {
		t := &m.Topics[i]
		*t = kmsg.ShareAcknowledgeRequestTopic{TopicID: r.uuid(), Partitions: reusedArray(r, &s.partitions)}
		for j := range t.Partitions {
			p := &t.Partitions[j]
			*p = kmsg.ShareAcknowledgeRequestTopicPartition{Partition: r.int32(), AcknowledgementBatches: reusedArray(r, &s.batches)}
			for k := range p.AcknowledgementBatches {
				p.AcknowledgementBatches[k] = r.acknowledgement(&s.ackTypes)
			}
			r.expect(noTags)
		}
		r.expect(noTags)
	}
	r.expect(noTags)
	return m
}

func (r *scanner) acknowledgement(ackTypes *[]int8) (b kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch) {
	b.FirstOffset = r.int64()
	b.LastOffset = r.int64()
	b.AcknowledgeTypes = reusedArray(r, ackTypes)
	for i := range b.AcknowledgeTypes {
		b.AcknowledgeTypes[i] = r.int8()
	}
	r.expect(noTags)
	return b
}
