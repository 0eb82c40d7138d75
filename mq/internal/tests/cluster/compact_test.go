//go:build integration

package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
)

// keyedRecord is a batch of one record; an empty value is a tombstone.
func keyedRecord(key, value string) []byte {
	var b batch.Builder
	v := []byte(value)
	if value == "" {
		v = nil
	}
	if err := b.Append(time.Now().UnixMilli(), []byte(key), v, nil); err != nil {
		panic(err)
	}
	return b.Build(batch.NewSpec())
}

// values is what the records of a broker's replica amount to.
func values(t *testing.T, p *replicahost.Replica) map[string]string {
	out := map[string]string{}
	for next := p.Log().LogStart(); next < p.Log().LEO(); {
		b, err := p.Log().Read(nil, next, 1<<20, p.Log().LEO())
		require.NoError(t, err)
		next, err = codec.EachRecord(b, next, func(_ int64, key, value []byte) {
			out[string(key)] = string(value)
			if value == nil {
				delete(out, string(key))
			}
		})
		require.NoError(t, err)
	}
	return out
}

// A key that was deleted while a broker was away stays deleted when that broker leads, though nobody has the tombstone
// any more.
func TestDeletedWhileAway(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 3, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, map[string]string{
			"cleanup.policy": "compact", "segment.bytes": "1024", "delete.retention.ms": "20000", "min.cleanable.dirty.ratio": "0.01", "min.insync.replicas": "1",
		})
		r.awaitTopic("t")
		r.mustProduce("t", 0, -1, keyedRecord("gone", "value"))
		r.mustProduce("t", 0, -1, keyedRecord("stays", "value"))
		leader := c.Leader("t", 0)
		away := leader%3 + 1
		require.NoError(t, c.Kill(away))
		r.mustProduce("t", 0, -1, keyedRecord("gone", ""))
		want := map[string]string{"stays": "value"}
		for i := range 100 {
			key, value := fmt.Sprint("key ", i%10), fmt.Sprint("value ", i)
			want[key] = value
			r.mustProduce("t", 0, -1, keyedRecord(key, value))
		}
		log := func(id int32) *replicahost.Replica { return c.Broker(id).ReplicaHost().OfTopic("t")[0] }
		testwait.Until(t, "the tombstone is gone", func() bool { return log(leader).Log().Erased() > 0 })
		require.Equal(t, want, values(t, log(leader)))

		require.NoError(t, c.Restart(ctx, away))
		testwait.Until(t, "the broker is in sync again", func() bool { return len(c.InSync("t", 0)) == 3 })
		require.Equal(t, want, values(t, log(away)))
		for _, id := range c.IDs() {
			if id != away {
				require.NoError(t, c.Stop(ctx, id))
			}
		}
		testwait.Until(t, "the broker leads", func() bool { return c.Leader("t", 0) == away })
		r.mustProduce("t", 0, -1, keyedRecord("after", "value"))
		want["after"] = "value"
		require.Equal(t, want, values(t, log(away)))
	})
}

// Commits over and over do not make the next coordinator read for ever.
func TestOffsetsAreCompacted(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{OffsetsTopicNumPartitions: 1}})
		b := c.Broker(1)
		_, code := b.Groups().Coordinator(ctx, "g")
		require.Equal(t, kerr.None, code)
		metadata := fmt.Sprintf("%0*d", 4000, 1)
		commit := func(i int64) {
			done := make(chan kerr.Code, 1)
			var offsets []classicgroup.OffsetCommit
			for p := range int32(50) {
				offsets = append(offsets, classicgroup.OffsetCommit{
					Topic: "t", Partition: p, Offset: classicgroup.Offset{Offset: i, LeaderEpoch: -1, Metadata: metadata},
				})
			}
			b.Groups().Commit(classicgroup.Commit{Group: "g", Generation: -1, Offsets: offsets}, func(code kerr.Code) { done <- code })
			require.Equal(t, kerr.None, <-done)
		}
		testwait.Until(t, "the coordinator is there", func() bool { return withGroups(b, "g", func(*consumergroup.Groups, int64) {}) == kerr.None })
		log := b.ReplicaHost().OfTopic(topicname.Offsets)[0].Log()
		for i := range int64(60) {
			commit(i)
		}
		require.Greater(t, log.Size(), int64(2*brokercfg.StateSegmentBytes))
		testwait.Until(t, "full segments are compacted", func() bool { return log.Size() < 2*brokercfg.StateSegmentBytes })
		testwait.Until(t, "the compaction is counted", func() bool { return b.ReplicaHost().CompactionStats().Runs == 1 })
		stats := b.ReplicaHost().CompactionStats()
		require.Greater(t, stats.DirtyBytes, int64(brokercfg.StateSegmentBytes))
		require.Greater(t, stats.BytesRead, stats.DirtyBytes, "in two passes")
		require.Positive(t, stats.RecordsRemoved)
		stats.DirtyBytes = 0
		testwait.Until(t, "nothing is left to do", func() bool { return b.ReplicaHost().CompactionStats() == stats })
		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		b = c.Broker(1)
		testwait.Until(t, "the coordinator is there again", func() bool { return withGroups(b, "g", func(*consumergroup.Groups, int64) {}) == kerr.None })
		offsets, code := b.Groups().Fetch("g", nil, false)
		require.Equal(t, kerr.None, code)
		require.Len(t, offsets, 50)
		for _, o := range offsets {
			require.EqualValues(t, 59, o.Offset.Offset)
		}
	})
}
