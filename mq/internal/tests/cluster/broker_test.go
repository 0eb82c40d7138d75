//go:build integration

package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// inBubble runs a test in a bubble, with a bound in the bubble's time.
func inBubble(t *testing.T, limit time.Duration, fn func(ctx context.Context, t *testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		fn(ctx, t)
	})
}

func TestProduceFetchOneCopy(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 2, 1, nil)
		for i := range 10 {
			for _, acks := range []int16{1, -1} {
				p, err := r.produce(1, "t", 0, acks, records(nil, fmt.Sprint(i, acks), "x"))
				require.NoError(t, err)
				require.Zero(t, p.ErrorCode)
			}
		}
		all := r.readAll(1, "t", 0)
		require.Len(t, all, 40)
		require.Equal(t, "0 1", all[0])
		require.Empty(t, r.readAll(1, "t", 1))

		// A long poll ends when there are records, and when the next request arrives behind it.
		go func() {
			pause(ctx, 50*time.Millisecond)
			w := newRawClient(ctx, t, c)
			defer w.close()
			_, _ = w.produce(1, "t", 1, 1, records(nil, "late"))
		}()
		began := time.Now()
		p, err := r.fetch(1, "t", 1, 0, 10*time.Second)
		require.NoError(t, err)
		require.NotEmpty(t, p.RecordBatches)
		require.Less(t, time.Since(began), time.Second)

		// Errors: an unknown topic, an offset out of range, a batch that is damaged.
		p, err = r.fetch(1, "nope", 0, 0, 0)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.UnknownTopicOrPartition), p.ErrorCode)
		p, err = r.fetch(1, "t", 0, 99, 0)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.OffsetOutOfRange), p.ErrorCode)
		bad := records(nil, "damaged")
		bad[len(bad)-1] ^= 1
		pp, err := r.produce(1, "t", 0, -1, bad)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.CorruptMessage), pp.ErrorCode)
		bad = records(nil, "unreadable")
		batch.Section(bad)[0] = 0       // the length of its record
		batch.SetMaxTimestamp(bad, 1e6) // new CRC
		pp, err = r.produce(1, "t", 0, -1, bad)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.InvalidRecord), pp.ErrorCode)
		require.Contains(t, *pp.ErrorMessage, "record of length 0")
	})
}

func TestListOffsets(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		_, err := r.produce(1, "t", 0, -1, records(nil, "a", "b", "c"))
		require.NoError(t, err)
		for at, want := range map[int64]int64{-1: 3, -2: 0, 1_000_000: 0, 1_000_001: -1} {
			req := kmsg.NewPtrListOffsetsRequest()
			req.SetVersion(6)
			req.ReplicaID = -1
			rt := kmsg.NewListOffsetsRequestTopic()
			rt.Topic = "t"
			rp := kmsg.NewListOffsetsRequestTopicPartition()
			rp.Timestamp, rp.CurrentLeaderEpoch = at, -1
			rt.Partitions = append(rt.Partitions, rp)
			req.Topics = append(req.Topics, rt)
			p := r.do(1, req).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
			require.Zero(t, p.ErrorCode)
			require.Equal(t, want, p.Offset, "offset at %d", at)
		}
	})
}

// K24: a batch that is sent again is acknowledged with its first offset.
func TestIdempotentProduce(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		ids := map[int64]bool{}
		var state producerState
		for range 3 {
			req := kmsg.NewPtrInitProducerIDRequest()
			req.SetVersion(4)
			resp := r.do(1, req).(*kmsg.InitProducerIDResponse)
			require.Zero(t, resp.ErrorCode)
			require.False(t, ids[resp.ProducerID])
			ids[resp.ProducerID] = true
			state = producerState{id: resp.ProducerID, epoch: resp.ProducerEpoch}
		}
		first, err := r.produce(1, "t", 0, -1, records(&state, "a", "b"))
		require.NoError(t, err)
		again, err := r.produce(1, "t", 0, -1, records(&state, "a", "b"))
		require.NoError(t, err)
		require.Zero(t, again.ErrorCode)
		require.Equal(t, first.BaseOffset, again.BaseOffset)
		state.seq = 7
		gap, err := r.produce(1, "t", 0, -1, records(&state, "c"))
		require.NoError(t, err)
		require.Equal(t, int16(kerr.OutOfOrderSequenceNumber), gap.ErrorCode)
		require.Len(t, r.readAll(1, "t", 0), 2)
	})
}

func TestTopicsAreDeletedForGood(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		for round := range 3 {
			r.create("t", 3, 3, map[string]string{"retention.ms": "1000000"})
			p := r.mustProduce("t", 0, -1, records(nil, "old"))
			require.Zero(t, p.BaseOffset, "round %d: a topic of the same name starts empty", round)
			req := kmsg.NewPtrDeleteTopicsRequest()
			req.SetVersion(5)
			req.TimeoutMillis, req.TopicNames = 10_000, []string{"t"}
			resp := r.do(r.any(), req).(*kmsg.DeleteTopicsResponse)
			require.Zero(t, resp.Topics[0].ErrorCode)
		}
		testwait.Until(t, "tombstones go when every replica has confirmed", func() bool {
			return len(c.Broker(1).View().Image().Tombstones) == 0
		})
		for _, id := range c.IDs() {
			require.Empty(t, c.Broker(id).ReplicaHost().All())
		}
	})
}

// KIP-360: a producer that the partition does not know goes on where it is, and is known from then on.
func TestForgottenProducerGoesOn(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		for _, want := range []struct {
			seq  int32
			code kerr.Code
			base int64
		}{{3, kerr.None, 0}, {3, kerr.None, 0}, {5, kerr.OutOfOrderSequenceNumber, -1}, {4, kerr.None, 1}} {
			p, err := r.produce(1, "t", 0, -1, records(&producerState{id: 77, seq: want.seq}, "a"))
			require.NoError(t, err)
			require.Equal(t, int16(want.code), p.ErrorCode)
			require.Equal(t, want.base, p.BaseOffset)
		}
	})
}

func TestInternalTopicsAreNotForClients(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.coordinator("g")
		p, err := r.produce(1, topicname.Offsets, 0, -1, records(nil, "a"))
		require.NoError(t, err)
		require.Equal(t, int16(kerr.InvalidTopicException), p.ErrorCode)
	})
}

// A topic whose data is damaged can be deleted.
func TestDamagedTopicsAreDeleted(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		b := c.Broker(1)
		dir := b.Dirs().All()[0].PartitionDir(b.ReplicaHost().OfTopic("t")[0].Key())
		require.NoError(t, c.Stop(ctx, 1))
		r.close()
		disk := c.Disk(1)
		require.NoError(t, disk.Remove(path.Join(dir, "meta")))
		require.NoError(t, c.Restart(ctx, 1))
		req := kmsg.NewPtrDeleteTopicsRequest()
		req.SetVersion(5)
		req.TimeoutMillis, req.TopicNames = 10_000, []string{"t"}
		require.Zero(t, r.do(1, req).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
		testwait.Until(t, "the tombstone goes", func() bool { return len(c.Broker(1).View().Image().Tombstones) == 0 })
		_, err := disk.ReadDir(dir)
		require.ErrorIs(t, err, fs.ErrNotExist)
	})
}

// Partitions whose logs have failed do not hold up those that a client reads with them.
func TestFailedLogsAreAnsweredAtOnce(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		c.Broker(1).ReplicaHost().OfTopic("t")[0].Fail(errors.New("disk on fire"))
		began := time.Now()
		p, err := r.fetch(1, "t", 0, 0, 0)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.KafkaStorageError), p.ErrorCode)
		require.Zero(t, time.Since(began))
	})
}
