//go:build integration

package cluster

import (
	"context"
	"path"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A replica whose data is damaged cannot lead: when all brokers were down, and it would be elected, another one is.
func TestDamagedReplicasDoNotLead(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		sameLogs(t, ctx, c, "t", 0)
		const first = 1 // the first one back is elected
		b := c.Broker(first)
		dir := b.Dirs().All()[0].PartitionDir(b.ReplicaHost().OfTopic("t")[0].Key())
		for _, id := range c.IDs() {
			require.NoError(t, c.Kill(id))
		}
		r.close()
		require.NoError(t, c.Disk(first).Remove(path.Join(dir, "meta")))
		for _, id := range c.IDs() {
			require.NoError(t, c.Restart(ctx, id))
		}
		testwait.Until(t, "another one leads", func() bool { l := c.Leader("t", 0); return l >= 0 && l != first })
		r.mustProduce("t", 0, -1, records(nil, "b"))
		require.Equal(t, map[int64]string{0: "a", 1: "b"}, r.readAll(c.Leader("t", 0), "t", 0))
	})
}

// Nor does a partition that cannot be opened hold up others, if there is nobody else to lead it.
func TestDamagedPartitionsAreAnsweredAtOnce(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		b := c.Broker(1)
		dir := b.Dirs().All()[0].PartitionDir(b.ReplicaHost().OfTopic("t")[0].Key())
		require.NoError(t, c.Stop(ctx, 1))
		r.close()
		require.NoError(t, c.Disk(1).Remove(path.Join(dir, "meta")))
		require.NoError(t, c.Restart(ctx, 1))
		testwait.Until(t, "it is elected", func() bool { return c.Leader("t", 0) == 1 })
		synctest.Wait()
		began := time.Now()
		p, err := r.fetch(1, "t", 0, 0, 0)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.NotLeaderOrFollower), p.ErrorCode)
		require.Zero(t, time.Since(began))
	})
}

// Producers come and go; what is remembered of them does not stay for ever, whatever time they say it is.
func TestProducersAreForgotten(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		cfg := brokercfg.Config{Properties: map[string]string{"producer.id.expiration.ms": "7000", "producer.id.expiration.check.interval.ms": "1000"}}
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: cfg})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, map[string]string{"retention.ms": "-1"})
		r.mustProduce("t", 0, -1, records(&producerState{id: 7}, "a"))
		p := c.Broker(1).ReplicaHost().OfTopic("t")[0]
		pause(ctx, 6900*time.Millisecond)
		require.Len(t, p.Log().Txns.Producers(), 1)
		pause(ctx, 1200*time.Millisecond)
		require.Empty(t, p.Log().Txns.Producers())
	})
}

// High watermarks are found out anew where their file is damaged: that is no reason not to start.
func TestDamagedWatermarks(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		name := dataFile(c.Broker(1), offsetsFile)
		require.NoError(t, c.Stop(ctx, 1))
		r.close()
		require.NoError(t, vfs.WriteFile(c.Disk(1), name, []byte("damaged")))
		require.NoError(t, c.Restart(ctx, 1))
		r.mustProduce("t", 0, -1, records(nil, "b"))
		require.Len(t, r.readAll(1, "t", 0), 2)
	})
}
