//go:build integration

package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// isr is a partition's in-sync set as a running broker's metadata has it, sorted.
func isr(c *localcluster.Cluster, topic string, partition int32) []int32 {
	return c.InSync(topic, partition)
}

// sameLogs waits until every running replica of a partition holds the same bytes.
func sameLogs(t *testing.T, ctx context.Context, c *localcluster.Cluster, topic string, partition int32) {
	t.Helper()
	defer func() {
		for _, id := range c.IDs() {
			if b := c.Broker(id); b != nil && t.Failed() {
				all, err := b.Replicas(topic)
				t.Logf("broker %d: %+v %v", id, all, err)
			}
		}
	}()
	testwait.Until(t, "replicas do not become equal", func() bool {
		var want *replicahost.ReplicaStatus
		for _, id := range c.IDs() {
			b := c.Broker(id)
			if b == nil {
				continue
			}
			all, err := b.Replicas(topic)
			if err != nil || int(partition) >= len(all) {
				return false
			}
			got := all[partition]
			if want == nil {
				want = &got
			}
			if want.LogEnd != got.LogEnd || want.Checksum != got.Checksum || want.LogStart != got.LogStart {
				return false
			}
		}
		return true
	})
}

func TestReplicatedProduce(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 3, 3, nil)
		for i := range 50 {
			for part := range int32(3) {
				p := r.mustProduce("t", part, -1, records(nil, fmt.Sprint(i)))
				require.Equal(t, int64(i), p.BaseOffset)
			}
		}
		for part := range int32(3) {
			sameLogs(t, ctx, c, "t", part)
			require.Len(t, r.readAll(c.Leader("t", part), "t", part), 50)
			require.Equal(t, []int32{1, 2, 3}, isr(c, "t", part))
		}
	})
}

// P11: what was acknowledged with acks=all survives the repeated death of leaders, at its offset, once.
func TestAcknowledgedSurvivesKills(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, map[string]string{"min.insync.replicas": "2"})
		state := producerState{id: 77}
		acked := map[int64]string{}
		send := func() {
			v := fmt.Sprint("v", state.seq)
			p := r.mustProduce("t", 0, -1, records(&state, v))
			require.Empty(t, acked[p.BaseOffset], "offset %d given twice", p.BaseOffset)
			acked[p.BaseOffset] = v
			state.seq++
		}
		for range 6 {
			for range 20 {
				send()
			}
			victim := c.Leader("t", 0)
			require.NoError(t, c.Kill(victim))
			delete(r.conns, victim)
			began := time.Now()
			send()
			t.Logf("killed %d: acknowledged again after %v", victim, time.Since(began))
			for range 20 {
				send()
			}
			require.NoError(t, c.Restart(ctx, victim))
			testwait.Until(t, "the broker returns to the in-sync set", func() bool { return len(isr(c, "t", 0)) == 3 })
		}
		sameLogs(t, ctx, c, "t", 0)
		all := r.readAll(c.Leader("t", 0), "t", 0)
		require.Equal(t, len(acked), len(all))
		for at, v := range acked {
			require.Equal(t, v, all[at], "offset %d", at)
		}
	})
}

func TestMinInsyncReplicas(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, map[string]string{"min.insync.replicas": "2"})
		r.mustProduce("t", 0, -1, records(nil, "a"))
		leader := c.Leader("t", 0)
		for _, id := range c.IDs() {
			if id != leader {
				require.NoError(t, c.Kill(id))
			}
		}
		testwait.Until(t, "the dead leave the in-sync set", func() bool { return len(isr(c, "t", 0)) == 1 })
		p, err := r.produce(leader, "t", 0, -1, records(nil, "b"))
		require.NoError(t, err)
		require.Equal(t, int16(kerr.NotEnoughReplicas), p.ErrorCode)
		require.Zero(t, p.LogStartOffset, "as from a leader that refuses records")
		p, err = r.produce(leader, "t", 0, 1, records(nil, "c"))
		require.NoError(t, err)
		require.Zero(t, p.ErrorCode, "acks=1 needs the leader only")
		for _, id := range c.IDs() {
			require.NoError(t, c.Restart(ctx, id))
		}
		r.mustProduce("t", 0, -1, records(nil, "d"))
		testwait.Until(t, "all are in sync again", func() bool { return len(isr(c, "t", 0)) == 3 })
		sameLogs(t, ctx, c, "t", 0)
		require.Equal(t, map[int64]string{0: "a", 1: "c", 2: "d"}, r.readAll(c.Leader("t", 0), "t", 0))
	})
}

// While a broker is down a topic can have replicas on it, which it copies when it is back.
func TestTopicCreatedWithoutABroker(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		require.NoError(t, c.Kill(3))
		testwait.Until(t, "it is gone", func() bool { return len(c.Broker(1).View().Image().Brokers) == 2 })
		r.create("t", 2, 3, nil)
		require.Len(t, isr(c, "t", 0), 2)
		old := r.do(1, kmsg.NewPtrMetadataRequest()).(*kmsg.MetadataResponse)
		require.Len(t, old.Topics, 1)
		require.Equal(t, int16(kerr.ReplicaNotAvailable), old.Topics[0].Partitions[0].ErrorCode, "in version 0")
		require.ElementsMatch(t, []int32{1, 2}, old.Topics[0].Partitions[0].Replicas)
		r.mustProduce("t", 0, -1, records(nil, "a"))
		require.NoError(t, c.Restart(ctx, 3))
		testwait.Until(t, "all are in sync", func() bool { return len(isr(c, "t", 0)) == 3 && len(isr(c, "t", 1)) == 3 })
		sameLogs(t, ctx, c, "t", 0)
	})
}

// A follower that is cut off leaves the in-sync set when it lags too long, and comes back when it has caught up.
func TestLaggingFollower(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Broker: brokercfg.Config{ReplicaLagTimeMax: time.Second}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, nil)
		r.mustProduce("t", 0, -1, records(nil, "a"))
		leader := c.Leader("t", 0)
		lagging := leader%3 + 1
		memoryOf(c).Partition(datadir.BrokerName(leader), datadir.BrokerName(lagging))
		began := time.Now()
		r.mustProduce("t", 0, -1, records(nil, "b"))
		require.Less(t, time.Since(began), 4*time.Second)
		testwait.Until(t, "it leaves", func() bool { return !slices.Contains(isr(c, "t", 0), lagging) })
		memoryOf(c).Heal()
		testwait.Until(t, "it returns", func() bool { return len(isr(c, "t", 0)) == 3 })
		sameLogs(t, ctx, c, "t", 0)
	})
}

// A broker that is stopped gracefully hands its partitions over: no request waits for a session to expire.
func TestGracefulStop(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 6, 3, nil)
		for part := range int32(6) {
			r.mustProduce("t", part, -1, records(nil, "a"))
		}
		for _, id := range c.IDs() {
			began := time.Now()
			require.NoError(t, c.Stop(ctx, id))
			delete(r.conns, id)
			for part := range int32(6) {
				r.mustProduce("t", part, -1, records(nil, "b"))
			}
			require.Less(t, time.Since(began), 500*time.Millisecond, "stopping broker %d", id)
			require.NoError(t, c.Restart(ctx, id))
			for part := range int32(6) {
				testwait.Until(t, "all are in sync again", func() bool { return len(isr(c, "t", part)) == 3 })
			}
		}
	})
}

// A broker whose session expires while it runs comes back by itself.
func TestSessionExpiry(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, nil)
		r.mustProduce("t", 0, -1, records(nil, "a"))
		leader := c.Leader("t", 0)
		before := c.Broker(leader).View().Session()
		for s := 1; s <= 3; s++ {
			memoryOf(c).Partition(datadir.BrokerName(leader), fmt.Sprintf("zk-%d", s))
		}
		testwait.Until(t, "somebody else leads", func() bool {
			img := c.Broker(leader%3 + 1).View().Image()
			return img.Brokers[leader] == nil && img.Leader(img.Partition("t", 0)) != leader
		})
		memoryOf(c).Heal()
		testwait.Until(t, "it registers again", func() bool {
			session := c.Broker(leader).View().Session()
			return session != nil && session != before && session.Incarnation() > before.Incarnation()
		})
		require.NoError(t, c.Settle(ctx))
		r.mustProduce("t", 0, -1, records(nil, "b"))
		testwait.Until(t, "all are in sync again", func() bool { return len(isr(c, "t", 0)) == 3 })
		sameLogs(t, ctx, c, "t", 0)
		p, err := r.fetch(c.Leader("t", 0), "t", 0, 0, 0)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.None), p.ErrorCode)
	})
}

// Records that were deleted stay deleted when another replica leads.
func TestDeletedRecordsStayDeleted(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		for range 5 {
			r.mustProduce("t", 0, -1, records(nil, "a"))
		}
		leader := c.Leader("t", 0)
		p, code := c.Broker(leader).ReplicaHost().Find("t", 0)
		require.Equal(t, kerr.None, code)
		start, code := p.DeleteRecords(3)
		require.Equal(t, kerr.None, code)
		require.Equal(t, int64(3), start)
		sameLogs(t, ctx, c, "t", 0)
		require.NoError(t, c.Kill(leader))
		r.mustProduce("t", 0, -1, records(nil, "b"))
		got, err := r.fetch(c.Leader("t", 0), "t", 0, 0, 0)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.OffsetOutOfRange), got.ErrorCode)
	})
}

// They do as soon as a client is told that they are deleted.
func TestDeletionIsReplicatedBeforeItIsAnswered(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		for range 5 {
			r.mustProduce("t", 0, -1, records(nil, "a"))
		}
		leader := c.Leader("t", 0)
		req := kmsg.NewPtrDeleteRecordsRequest()
		req.TimeoutMillis = 10_000
		rt := kmsg.NewDeleteRecordsRequestTopic()
		rt.Topic, rt.Partitions = "t", []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 3}}
		req.Topics = append(req.Topics, rt)
		p := r.do(leader, req).(*kmsg.DeleteRecordsResponse).Topics[0].Partitions[0]
		require.Zero(t, p.ErrorCode)
		require.Equal(t, int64(3), p.LowWatermark)
		require.NoError(t, c.Kill(leader))
		r.mustProduce("t", 0, -1, records(nil, "b"))
		got, err := r.fetch(c.Leader("t", 0), "t", 0, 0, 0)
		require.NoError(t, err)
		require.Equal(t, int16(kerr.OffsetOutOfRange), got.ErrorCode)
	})
}

// A topic may allow larger batches than the brokers do by default.
func TestLargeBatchesAreReplicated(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Broker: brokercfg.Config{ReplicaFetchResponseBytesMax: 1 << 20, LogRetention: -1}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, map[string]string{"max.message.bytes": "10000000"})
		r.awaitTopic("t")
		p, err := r.produce(c.Leader("t", 0), "t", 0, -1, records(nil, strings.Repeat("a", 8<<20)))
		require.NoError(t, err)
		require.Zero(t, p.ErrorCode)
	})
}

// Whoever was restarted leads again what it is preferred for, after a while.
func TestPreferredLeadersReturn(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, nil)
		leader := c.Leader("t", 0)
		require.NoError(t, c.Kill(leader))
		testwait.Until(t, "another one leads", func() bool { return c.Leader("t", 0) > 0 && c.Leader("t", 0) != leader })
		require.NoError(t, c.Restart(ctx, leader))
		pause(ctx, c.Broker(1).Config().LeaderImbalanceCheckInterval)
		testwait.Until(t, "the preferred one leads again", func() bool { return c.Leader("t", 0) == leader })
	})
}

// A broker whose disk keeps a checkpoint waiting still notices which followers lag.
func TestLagWhileUpkeepStalls(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		var stalled atomic.Value
		stalled.Store("nothing")
		release := make(chan struct{})
		disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.HasPrefix(filepath.ToSlash(op.Name), stalled.Load().(string)) {
				<-release
			}
			return nil
		})
		c := startTestCluster(ctx, t, localcluster.Config{DataDir: "data", FS: disk, Broker: brokercfg.Config{ReplicaLagTimeMax: time.Second}})
		defer close(release)
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 3, nil)
		r.mustProduce("t", 0, -1, records(nil, "a"))
		leader := c.Leader("t", 0)
		stalled.Store(dataFile(c.Broker(leader), offsetsFile))
		pause(ctx, 2*upkeep.CheckpointPeriod)
		lagging := leader%3 + 1
		memoryOf(c).Partition(datadir.BrokerName(leader), datadir.BrokerName(lagging))
		r.mustProduce("t", 0, 1, records(nil, "b"))
		testwait.Until(t, "it leaves", func() bool { return !slices.Contains(isr(c, "t", 0), lagging) })
	})
}
