package broker

import (
	"context"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A session may expire while many partitions are being opened: those that come last hear of the new incarnation, too.
func TestPartitionsOpenedWhileRejoining(t *testing.T) {
	withTopic(t, ClusterConfig{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *Cluster, r *rawClient) {
		b := c.Broker(1)
		synctest.Wait() // until it is open
		former := &brokerSession{b: b}
		former.inc.Store(b.session.Load().incarnation() - 2)
		b.host.release(b.host.ofTopic("t")[0], true)
		b.host.follow(b.image.Load(), "t", former)
		p, err := r.produce(1, "t", 0, -1, records(nil, "a"))
		require.NoError(t, err)
		require.Equal(t, int16(kerr.None), p.ErrorCode)
	})
}

// A replica that is closed with a new role waiting is copied by nobody any more.
func TestReleasedReplicasAreNotFetched(t *testing.T) {
	withTopic(t, ClusterConfig{}, 3, func(ctx context.Context, t *testing.T, c *Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		h := c.Broker(c.Leader("t", 0)%3 + 1).host
		p := h.ofTopic("t")[0]
		p.mu.Lock()
		role := replica.Role{Kind: replica.Follower, Leader: c.Leader("t", 0), Epoch: 7}
		p.mu.role = &role
		p.mu.Unlock()
		h.release(p, true)
		h.fetchers.Lock()
		defer h.fetchers.Unlock()
		for _, f := range h.fetchers.m {
			require.NotContains(t, f.mu.parts, p)
		}
	})
}

// A large topic is deleted in many steps. Its replicas must not be opened again in between: nobody would delete them.
func TestDeletedReplicasStayDeleted(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1})
		b := c.Broker(1)
		id := b.random.id()
		builder := meta.NewBuilder()
		for path, data := range map[string][]byte{
			layout.TopicPath("t"):    layout.EncodeTopic(layout.Topic{ID: id, Replicas: [][]int32{{1}}}),
			layout.TombstonePath(id): layout.EncodeTombstone(layout.Tombstone{Topic: "t", ID: id, Replicas: [][]int32{{1}}}),
		} {
			require.NoError(t, builder.Set(meta.Node{Path: path, Data: data}))
		}
		img, _ := builder.Image()
		b.host.follow(img, "t", b.session.Load())
		require.Empty(t, b.host.ofTopic("t"))
	})
}

// A replica whose data is damaged cannot lead: when all brokers were down, and it would be elected, another one is.
func TestDamagedReplicasDoNotLead(t *testing.T) {
	withTopic(t, ClusterConfig{}, 3, func(ctx context.Context, t *testing.T, c *Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		sameLogs(t, ctx, c, "t", 0)
		const first = 1 // the first one back is elected
		b := c.Broker(first)
		dir := b.disks.All()[0].PartitionDir(b.host.ofTopic("t")[0].key)
		for _, id := range c.IDs() {
			require.NoError(t, c.Kill(id))
		}
		r.close()
		require.NoError(t, c.mu.brokers[first].disk.Remove(path.Join(dir, "meta")))
		for _, id := range c.IDs() {
			require.NoError(t, c.Restart(ctx, id))
		}
		eventually(t, ctx, "another one leads", func() bool { l := c.Leader("t", 0); return l >= 0 && l != first })
		r.mustProduce("t", 0, -1, records(nil, "b"))
		require.Equal(t, map[int64]string{0: "a", 1: "b"}, r.readAll(c.Leader("t", 0), "t", 0))
	})
}

// Nor does a partition that cannot be opened hold up others, if there is nobody else to lead it.
func TestDamagedPartitionsAreAnsweredAtOnce(t *testing.T) {
	withTopic(t, ClusterConfig{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		b := c.Broker(1)
		dir := b.disks.All()[0].PartitionDir(b.host.ofTopic("t")[0].key)
		require.NoError(t, c.Stop(ctx, 1))
		r.close()
		require.NoError(t, c.mu.brokers[1].disk.Remove(path.Join(dir, "meta")))
		require.NoError(t, c.Restart(ctx, 1))
		eventually(t, ctx, "it is elected", func() bool { return c.Leader("t", 0) == 1 })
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
		c := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, Broker: cfg})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, map[string]string{"retention.ms": "-1"})
		r.mustProduce("t", 0, -1, records(&producerState{id: 7}, "a"))
		p := c.Broker(1).host.ofTopic("t")[0]
		pause(ctx, 6900*time.Millisecond)
		require.Len(t, p.log.Producers(), 1)
		pause(ctx, 1200*time.Millisecond)
		require.Empty(t, p.log.Producers())
	})
}

// 0 is not "no bound", which is -1: it is how people empty a topic.
func TestRetentionOfNothing(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, Broker: brokercfg.Config{LogSegmentBytes: 64 << 10}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		h := c.Broker(1).host
		for name, config := range map[string]map[string]string{
			"time": {"retention.ms": "0"}, "size": {"retention.ms": "-1", "retention.bytes": "0"},
		} {
			r.create(name, 1, 1, config)
			for range 5 {
				r.mustProduce(name, 0, -1, records(nil, strings.Repeat("a", 40<<10)))
			}
			h.retain(h.partitions())
			require.NotZero(t, h.ofTopic(name)[0].log.LogStart(), name)
		}
	})
}

// High watermarks are found out anew where their file is damaged: that is no reason not to start.
func TestDamagedWatermarks(t *testing.T) {
	withTopic(t, ClusterConfig{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		name := dataFile(c.Broker(1), offsetsFile)
		require.NoError(t, c.Stop(ctx, 1))
		r.close()
		require.NoError(t, vfs.WriteFile(c.mu.brokers[1].disk, name, []byte("damaged")))
		require.NoError(t, c.Restart(ctx, 1))
		r.mustProduce("t", 0, -1, records(nil, "b"))
		require.Len(t, r.readAll(1, "t", 0), 2)
	})
}

// A broker that has just registered may see that it is elected before its replica knows its new incarnation.
func TestElectedBeforeRegistered(t *testing.T) {
	withTopic(t, ClusterConfig{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		b := c.Broker(1)
		p := b.host.ofTopic("t")[0]
		p.register(layout.NoIncarnation)
		next := *b.image.Load().Partition("t", 0)
		next.Version++
		next.State = next.State.Clone()
		next.State.LeaderEpoch++
		p.show(&next)
		p.register(b.session.Load().incarnation())
		got, err := r.produce(1, "t", 0, -1, records(nil, "b"))
		require.NoError(t, err)
		require.Zero(t, got.ErrorCode)
	})
}
