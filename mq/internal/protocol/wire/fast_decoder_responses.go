package wire

import "github.com/twmb/franz-go/pkg/kmsg"

// These are the response decoders of FastDecoder, the fast path for frequent messages. Each type holds one response,
// and the memory that its strings and arrays reuse. read takes the fields in wire order. Where it expects a rare field
// to be absent and finds it, the scanner declines the message, and the caller falls back to Decode.
//
// reusedArray reads an array's length, and returns that many reused elements, which the caller must overwrite.

type produceResponse struct {
	m          kmsg.ProduceResponse
	topic      string
	topics     []kmsg.ProduceResponseTopic
	partitions []kmsg.ProduceResponseTopicPartition
}

func (s *produceResponse) read(r *scanner) kmsg.Response {
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	m := &s.m
	*m = kmsg.ProduceResponse{Version: r.version, Topics: reusedArray(r, &s.topics)}
	for i := range m.Topics {
		name, id := r.topic(&s.topic)
		partitions := reusedArray(r, &s.partitions)
		m.Topics[i] = kmsg.ProduceResponseTopic{Topic: name, TopicID: id, Partitions: partitions}
		for j := range partitions {
			p := &partitions[j]
			*p = kmsg.NewProduceResponseTopicPartition()
			p.Partition = r.int32()
			p.ErrorCode = r.int16()
			p.BaseOffset = r.int64()
			p.LogAppendTime = r.int64()
			p.LogStartOffset = r.int64()
			r.expect(noElements) // records with errors
			r.expect(null)       // the error's text
			r.expect(noTags)
		}
		r.expect(noTags)
	}
	m.ThrottleMillis = r.int32()
	r.expect(noTags)
	return m
}

type fetchResponse struct {
	m          kmsg.FetchResponse
	topic      string
	topics     []kmsg.FetchResponseTopic
	partitions []kmsg.FetchResponseTopicPartition
}

func (s *fetchResponse) read(r *scanner) kmsg.Response {
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	m := &s.m
	*m = kmsg.FetchResponse{Version: r.version, ThrottleMillis: r.int32(), ErrorCode: r.int16(), SessionID: r.int32(), Topics: reusedArray(r, &s.topics)}
	for i := range m.Topics {
		name, id := r.topic(&s.topic)
		partitions := reusedArray(r, &s.partitions)
		m.Topics[i] = kmsg.FetchResponseTopic{Topic: name, TopicID: id, Partitions: partitions}
		for j := range partitions {
			p := &partitions[j]
			*p = kmsg.NewFetchResponseTopicPartition()
			p.Partition = r.int32()
			p.ErrorCode = r.int16()
			p.HighWatermark = r.int64()
			p.LastStableOffset = r.int64()
			p.LogStartOffset = r.int64()
			if !r.accept(null) { // the list of aborted transactions must be null or empty
				r.expect(noElements)
				p.AbortedTransactions = []kmsg.FetchResponseTopicPartitionAbortedTransaction{}
			}
			p.PreferredReadReplica = r.int32()
			p.RecordBatches = r.bytes()
			r.expect(noTags)
		}
		r.expect(noTags)
	}
	r.expect(noTags)
	return m
}

type shareFetchResponse struct {
	m          kmsg.ShareFetchResponse
	topics     []kmsg.ShareFetchResponseTopic
	partitions []kmsg.ShareFetchResponseTopicPartition
	acquired   []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
	tags       ReusedTags
}

func (s *shareFetchResponse) read(r *scanner) kmsg.Response {
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	s.acquired = s.acquired[:0]
	m := &s.m
	*m = kmsg.ShareFetchResponse{
		Version: r.version, ThrottleMillis: r.int32(), ErrorCode: r.errorCode(), AcquisitionLockTimeoutMillis: r.int32(), Topics: reusedArray(r, &s.topics),
	}

	for i := range m.Topics {
		t := &m.Topics[i]
		*t = kmsg.ShareFetchResponseTopic{TopicID: r.uuid(), Partitions: reusedArray(r, &s.partitions)}
		for j := range t.Partitions {
			p := &t.Partitions[j]
			*p = kmsg.ShareFetchResponseTopicPartition{
				Partition: r.int32(), ErrorCode: r.errorCode(), AcknowledgeErrorCode: r.errorCode(), CurrentLeader: r.leader(),
				Records: r.bytes(), AcquiredRecords: reusedArray(r, &s.acquired),
			}
			for k := range p.AcquiredRecords {
				p.AcquiredRecords[k] = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{FirstOffset: r.int64(), LastOffset: r.int64(), DeliveryCount: r.int16()}
				r.expect(noTags)
			}
			r.expect(noTags)
		}
		r.expect(noTags)
	}

	r.expect(noElements) // addresses of leaders
	m.UnknownTags = r.ownTags(&s.tags)
	return m
}

type acknowledgeResponse struct {
	m          kmsg.ShareAcknowledgeResponse
	topics     []kmsg.ShareAcknowledgeResponseTopic
	partitions []kmsg.ShareAcknowledgeResponseTopicPartition
}

func (s *acknowledgeResponse) read(r *scanner) kmsg.Response {
	s.topics = s.topics[:0]
	s.partitions = s.partitions[:0]
	m := &s.m
	*m = kmsg.ShareAcknowledgeResponse{Version: r.version, ThrottleMillis: r.int32(), ErrorCode: r.errorCode()}
	if r.version >= 2 {
		m.AcquisitionLockTimeoutMillis = r.int32()
	}
	m.Topics = reusedArray(r, &s.topics)
	for i := range m.Topics {
		t := &m.Topics[i]
		*t = kmsg.ShareAcknowledgeResponseTopic{TopicID: r.uuid(), Partitions: reusedArray(r, &s.partitions)}
		for j := range t.Partitions {
			t.Partitions[j] = kmsg.ShareAcknowledgeResponseTopicPartition{
				Partition: r.int32(), ErrorCode: r.errorCode(), CurrentLeader: kmsg.ShareAcknowledgeResponseTopicPartitionCurrentLeader(r.leader()),
			}
			r.expect(noTags)
		}
		r.expect(noTags)
	}
	r.expect(noElements) // addresses of leaders
	r.expect(noTags)
	return m
}

// errorCode reads an error code without a text.
func (r *scanner) errorCode() int16 {
	code := r.int16()
	r.expect(null)
	return code
}

func (r *scanner) leader() (l kmsg.ShareFetchResponseTopicPartitionCurrentLeader) {
	l.LeaderID = r.int32()
	l.LeaderEpoch = r.int32()
	r.expect(noTags)
	return l
}
