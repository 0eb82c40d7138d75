//go:build integration

package cluster

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// produceAs produces to t in a version of the request.
func (r *rawClient) produceAs(version, acks int16, partition int32, records []byte) kerr.Code {
	r.t.Helper()
	p := kmsg.NewProduceRequestTopicPartition()
	p.Partition, p.Records = partition, records
	topic := kmsg.NewProduceRequestTopic()
	topic.Topic, topic.Partitions = "t", append(topic.Partitions, p)
	req := kmsg.NewPtrProduceRequest()
	req.SetVersion(version)
	req.Acks, req.TimeoutMillis, req.Topics = acks, 1000, append(req.Topics, topic)
	return kerr.Code(r.do(1, req).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
}

// A request brings one whole batch for each partition, in a codec that its version knows.
func TestProducedRecords(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		one := func() []byte { return records(nil, "v") }
		require.Equal(t, kerr.None, r.produceAs(7, 1, 0, one()))
		require.Equal(t, kerr.InvalidRecord, r.produceAs(7, 1, 0, append(one(), one()...)))
		require.Equal(t, kerr.InvalidRecord, r.produceAs(7, 1, 0, one()[:40]))
		require.Equal(t, kerr.InvalidRecord, r.produceAs(7, 1, 0, []byte{}))
		require.Equal(t, kerr.InvalidRequiredAcks, r.produceAs(7, 2, 0, one()))
		require.Equal(t, kerr.UnknownTopicOrPartition, r.produceAs(7, 2, 1, one()))
		zstd := one()
		zstd[22] |= 4
		require.Equal(t, kerr.UnsupportedCompressionType, r.produceAs(6, 1, 0, zstd))
	})
}

// A consumer beyond the end hears no marks, and one that has read what is not there where to go on.
func TestFetchedPositions(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a", "b"))
		fetch := func(offset int64, last int32) kmsg.FetchResponseTopicPartition {
			p := kmsg.NewFetchRequestTopicPartition()
			p.FetchOffset, p.LastFetchedEpoch, p.PartitionMaxBytes = offset, last, 1<<20
			topic := kmsg.NewFetchRequestTopic()
			topic.Topic, topic.Partitions = "t", append(topic.Partitions, p)
			req := kmsg.NewPtrFetchRequest()
			req.SetVersion(12)
			req.MaxBytes, req.Topics = 1<<20, append(req.Topics, topic)
			return r.do(1, req).(*kmsg.FetchResponse).Topics[0].Partitions[0]
		}
		for _, p := range []kmsg.FetchResponseTopicPartition{fetch(3, -1), fetch(1, 99)} {
			require.EqualValues(t, kerr.OffsetOutOfRange, p.ErrorCode)
			require.EqualValues(t, -1, p.HighWatermark)
			require.EqualValues(t, -1, p.LogStartOffset)
		}
		epoch := fetch(0, -1).CurrentLeader.LeaderEpoch
		require.EqualValues(t, -1, epoch) // not reported
		p := fetch(3, 0)
		require.Zero(t, p.ErrorCode)
		require.EqualValues(t, 2, p.DivergingEpoch.EndOffset)
	})
}

// The start has a leader epoch, too. Times that later versions have names for are refused.
func TestListedOffsets(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		list := func(at int64) kmsg.ListOffsetsResponseTopicPartition {
			p := kmsg.NewListOffsetsRequestTopicPartition()
			p.Timestamp = at
			topic := kmsg.NewListOffsetsRequestTopic()
			topic.Topic, topic.Partitions = "t", append(topic.Partitions, p)
			req := kmsg.NewPtrListOffsetsRequest()
			req.SetVersion(6)
			req.ReplicaID, req.Topics = -1, append(req.Topics, topic)
			return r.do(1, req).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
		}
		r.mustProduce("t", 0, -1, records(nil, "a"))
		require.Equal(t, list(-1).LeaderEpoch, list(-2).LeaderEpoch)
		require.NotEqualValues(t, -1, list(-2).LeaderEpoch)
		require.EqualValues(t, kerr.UnsupportedVersion, list(-3).ErrorCode)
	})
}

// What a partition refuses comes with its log's start, and with the records that are at fault.
func TestRefusedRecords(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		r.create("c", 1, 1, map[string]string{"cleanup.policy": "compact,delete"})
		r.mustProduce("c", 0, -1, records(nil, "a", "b"))
		del := kmsg.NewPtrDeleteRecordsRequest()
		del.TimeoutMillis = 1000
		del.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: "c", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 1}}}}
		require.Zero(t, r.do(1, del).(*kmsg.DeleteRecordsResponse).Topics[0].Partitions[0].ErrorCode)
		var b batch.Builder
		for _, key := range [][]byte{[]byte("k"), nil, {}, nil} {
			require.NoError(t, b.Append(1_000_000, key, []byte("v"), nil))
		}
		p, err := r.produce(1, "c", 0, 1, b.Build(batch.NewSpec()))
		require.NoError(t, err)
		require.EqualValues(t, kerr.InvalidRecord, p.ErrorCode)
		require.EqualValues(t, 1, p.LogStartOffset)
		require.Len(t, p.ErrorRecords, 2)
		require.EqualValues(t, 1, p.ErrorRecords[0].RelativeOffset)
		require.EqualValues(t, 3, p.ErrorRecords[1].RelativeOffset)

		damaged := records(nil, "v")
		damaged[17]++
		p, err = r.produce(1, "c", 0, 1, damaged)
		require.NoError(t, err)
		require.EqualValues(t, kerr.CorruptMessage, p.ErrorCode)
		require.EqualValues(t, -1, p.LogStartOffset)

		transactional := records(nil, "v")
		transactional[22] |= 16
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed, r.produceAs(7, 1, 0, transactional))
	})
}
