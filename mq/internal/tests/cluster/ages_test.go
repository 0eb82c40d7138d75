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
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// logOf is a broker's log of a topic with one partition.
func logOf(c *localcluster.Cluster, id int32, topic string) *partition.Partition {
	return c.Broker(id).ReplicaHost().OfTopic(topic)[0].Log()
}

// storedRecords counts the records in a log.
func storedRecords(t *testing.T, log *partition.Partition) (n int) {
	for next := log.LogStart(); next < log.LEO(); {
		b, err := log.Read(nil, next, 1<<20, log.LEO())
		require.NoError(t, err)
		next, err = codec.EachRecord(b, next, func(int64, []byte, []byte) { n++ })
		require.NoError(t, err)
	}
	return n
}

// No process lives as long as any limit or check interval, and nobody writes. The logs are cleaned all the same.
func TestShortLivedBrokersClean(t *testing.T) {
	for name, packFrom := range map[string]string{"files": "1000", "packed": "0"} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
				c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{
					LogRetentionCheckInterval: 20 * time.Second,
					Properties: map[string]string{
						"log.pack.min.replicas": packFrom, "producer.id.expiration.ms": "40000", "producer.id.expiration.check.interval.ms": "20000",
					},
				}})
				r := newRawClient(ctx, t, c)
				r.create("future", 1, 1, map[string]string{"retention.ms": "40000"})
				r.create("table", 1, 1, map[string]string{"cleanup.policy": "compact", "max.compaction.lag.ms": "25000", "delete.retention.ms": "15000"})
				r.create("producer", 1, 1, map[string]string{"retention.ms": "-1"})
				r.mustProduce("future", 0, -1, datedRecord(time.Now().UnixMilli()))
				r.mustProduce("future", 0, -1, datedRecord(time.Now().AddDate(1, 0, 0).UnixMilli()))
				r.mustProduce("table", 0, -1, keyedRecord("k", "value"))
				r.mustProduce("table", 0, -1, keyedRecord("k", ""))
				r.mustProduce("producer", 0, -1, records(&producerState{id: 7}, "a"))
				r.close()
				left := func(lives int) []int {
					for range lives {
						require.NoError(t, c.Kill(1))
						require.NoError(t, c.Restart(ctx, 1))
						pause(ctx, 8*time.Second)
					}
					return []int{storedRecords(t, logOf(c, 1, "future")), storedRecords(t, logOf(c, 1, "table")), len(logOf(c, 1, "producer").Txns.Producers())}
				}
				pause(ctx, 6*time.Second) // the high watermarks are saved
				require.Equal(t, []int{2, 2, 1}, left(1))
				require.Equal(t, []int{0, 0, 0}, left(7))
			})
		})
	}
}

// A follower that was away meets the deadline of the records that it copies late, and can lead the compacted log.
func TestLateFollowerCompacts(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 2, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 2, map[string]string{"cleanup.policy": "compact", "max.compaction.lag.ms": "40000", "min.insync.replicas": "1"})
		r.awaitTopic("t")
		leader := c.Leader("t", 0)
		away := 3 - leader
		require.NoError(t, c.Stop(ctx, away))
		r.mustProduce("t", 0, -1, keyedRecord("k", "old"))
		r.mustProduce("t", 0, -1, keyedRecord("k", "new"))
		pause(ctx, 25*time.Second)
		require.NoError(t, c.Restart(ctx, away))
		testwait.Until(t, "the follower is in sync", func() bool { return len(c.InSync("t", 0)) == 2 })
		require.Equal(t, 2, storedRecords(t, logOf(c, away, "t")))
		pause(ctx, 22*time.Second)
		for _, id := range c.IDs() {
			require.Equal(t, 1, storedRecords(t, logOf(c, id, "t")), id)
		}
		require.NoError(t, c.Stop(ctx, leader))
		r.mustProduce("t", 0, -1, keyedRecord("other", "value"))
		require.Equal(t, map[int64]string{1: "new", 2: "value"}, r.readAll(away, "t", 0))
	})
}

// A key that is never written again expires, although compaction keeps rewriting its segment for the sake of another.
func TestCompactionLetsOldKeysExpire(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{LogRetentionCheckInterval: 5 * time.Second}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, map[string]string{"cleanup.policy": "compact,delete", "max.compaction.lag.ms": "1000", "retention.ms": "20000"})
		r.mustProduce("t", 0, -1, keyedRecord("once", "value"))
		for range 12 {
			r.mustProduce("t", 0, -1, keyedRecord("often", "value"))
			r.mustProduce("t", 0, -1, keyedRecord("often", "value"))
			r.mustProduce("t", 0, -1, keyedRecord(fmt.Sprint(time.Now().Unix()), "value"))
			pause(ctx, 5*time.Second)
		}
		left := values(t, c.Broker(1).ReplicaHost().OfTopic("t")[0])
		require.Contains(t, left, "often")
		require.NotContains(t, left, "once")
	})
}
