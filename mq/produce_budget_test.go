package mq

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/klauspost/compress/s2"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// batchOf returns a batch of one record with that value, whose records section is what compress makes of it.
func batchOf(c batch.Codec, value []byte, compress func([]byte) []byte) []byte {
	r := kmsg.Record{Value: value}
	r.Length = int32(len(r.AppendTo(nil)) - 1)
	rb := kmsg.RecordBatch{
		Magic: 2, Attributes: int16(c), FirstTimestamp: -1, MaxTimestamp: -1, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: 1, Records: compress(r.AppendTo(nil)),
	}
	b := rb.AppendTo(nil)
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// produceRaw sends one request with the batch for each of the first partitions of topic "t", and counts the responses
// by their codes.
func produceRaw(ctx context.Context, t *testing.T, client *Client, b []byte, partitions int32) map[Error]int {
	req := &kmsg.ProduceRequest{Version: 9, Acks: -1, TimeoutMillis: 5000, Topics: []kmsg.ProduceRequestTopic{{Topic: "t"}}}
	for i := range partitions {
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, kmsg.ProduceRequestTopicPartition{Partition: i, Records: b})
	}
	resp, err := client.cluster.Request(ctx, 1, transport.QuickClass, req, 0)
	require.NoError(t, err)
	codes := make(map[Error]int)
	for _, p := range resp.(*kmsg.ProduceResponse).Topics[0].Partitions {
		codes[Error(p.ErrorCode)]++
	}
	return codes
}

func TestOnlyPortableBatchesAreProduced(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *Cluster, client *Client) {
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t"}))
		require.NoError(t, firstSend(ctx, client, "", "t"))
		value := make([]byte, 10_000)
		snappy := batchOf(batch.Snappy, value, func(b []byte) []byte { return s2.EncodeSnappy(nil, b) })
		require.Equal(t, map[Error]int{0: 1}, produceRaw(ctx, t, client, snappy, 1))
		extended := batchOf(batch.Snappy, value, func(b []byte) []byte { return s2.Encode(nil, b) })
		require.Equal(t, map[Error]int{ErrInvalidRecord: 1}, produceRaw(ctx, t, client, extended, 1))
	})
}

// The batches of a request share a budget, and what lies beyond it is refused with an error that producers retry.
func TestRequestBudget(t *testing.T) {
	bomb := batchOf(batch.Zstd, make([]byte, 50<<20), func(b []byte) []byte {
		z, err := codec.Compress(nil, b, batch.Zstd, 1)
		require.NoError(t, err)
		return z
	})
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *Cluster, client *Client) {
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 100}))
		require.NoError(t, firstSend(ctx, client, "", "t"))
		require.Equal(t, map[Error]int{0: 3, ErrRequestTimedOut: 97}, produceRaw(ctx, t, client, bomb, 100))
		require.True(t, ErrRequestTimedOut.Retriable())
		require.Equal(t, map[Error]int{0: 1}, produceRaw(ctx, t, client, bomb, 1), "the next request has its own budget")
	})
}
