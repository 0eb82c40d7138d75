//go:build integration

package server_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

func TestBrokerHealth(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 3}))
		require.NoError(t, c.Ready(ctx))
		require.NoError(t, c.Health())
		network, leader := c.Network().(*zk.MemoryNetwork), c.Leader("t", 0)
		b := c.Broker(leader%3 + 1)
		host := fmt.Sprint("mq-", b.ID())
		network.Partition(host, "zk-1")
		testwait.Until(t, "cut off", func() bool {
			return c.Broker(leader).Stats().UnderReplicated == 1 && errors.Is(c.Health(), mq.ErrNotServing)
		})
		require.ErrorContains(t, b.Health(), "no connection to the ensemble")

		network.Partition(host, fmt.Sprint("mq-", leader)) // first, or the replica could catch up in between
		network.Join(host, "zk-1")
		testwait.Until(t, "back", func() bool { return b.Health() == nil })
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		err := b.Ready(short)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "t-0 is not in sync")
		network.Heal()
		require.NoError(t, b.Ready(ctx))
		require.Len(t, c.InSync("t", 0), 3)
		testwait.Until(t, "counted", func() bool { return c.Broker(leader).Stats().ISRExpands == 1 })
		s := c.Broker(leader).Stats()
		require.Equal(t, []int64{1, 0, 1}, []int64{s.ISRShrinks, s.UncleanElections, b.Stats().SessionsExpired})

		require.NoError(t, c.Kill(b.ID()))
		require.ErrorIs(t, b.Ready(ctx), mq.ErrClosed)
		require.ErrorIs(t, c.Health(), mq.ErrClosed)
		require.Zero(t, b.Stats().Leaders)
	})
}

func TestBrokerStats(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 3, Configs: map[string]string{"max.message.bytes": "200"}}))
		synctest.Wait() // or the leader may not know the topic yet, and counts one more request
		// Its fetch reads the log again after each append, and answers once.
		k, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}, FetchBytesMin: 1 << 20})
		require.NoError(t, err)
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		for range 5 {
			require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte("v")}))
		}
		require.ErrorIs(t, p.SendSync(ctx, &mq.Record{Topic: "t", Value: make([]byte, 100_000)}), mq.ErrMessageTooLarge)
		harness.Take(t, k, 5)
		b := c.Broker(c.Leader("t", 0))
		s := b.Stats()
		const bytes = 5 * (61 + 8)
		require.Equal(t, mq.Traffic{
			RecordsIn: 5, BytesIn: bytes, BytesOut: bytes, ReplicationBytesOut: 2 * bytes, Produces: 6, FailedProduces: 1, Fetches: max(s.Traffic.Fetches, 1),
		}, s.Topics["t"])
		require.Equal(t, mq.Traffic{ReplicationBytesIn: bytes}, c.Broker(b.ID()%3+1).Stats().Traffic)
		require.Equal(t, []mq.ReplicaStats{{
			Topic: "t", Leads: true, Replicas: 3, InSync: 3, MinInsync: 2, LastStable: 5, HighWatermark: 5, LogEnd: 5, Bytes: max(s.Replicas[0].Bytes, bytes),
		}}, s.Replicas)
		require.EqualValues(t, 6, s.Requests["Produce"].Count)
		require.Positive(t, s.Requests["FetchFollower"].Count)
		require.Positive(t, s.Requests["FetchConsumer"].Count)
		require.Positive(t, s.Connections["PLAINTEXT"])
		require.True(t, c.Broker(c.Controller()).Stats().Controller)

		require.NoError(t, client.DeleteTopics(ctx, "t"))
		testwait.Until(t, "deleted", func() bool { return len(b.Stats().Topics) == 0 })
		require.EqualValues(t, 5, b.Stats().Traffic.RecordsIn)
	})
}

func TestUncleanElectionIsTold(t *testing.T) {
	var log strings.Builder
	cfg := mq.ClusterConfig{Servers: 1, Broker: mq.Config{UncleanLeaderElectionEnable: true}, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	harness.WithClient(t, cfg, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Assignment: [][]int32{{1, 2}}}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		for _, id := range []int32{2, 1} {
			require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t"}))
			require.NoError(t, c.Stop(ctx, id))
		}
		require.NoError(t, c.Restart(ctx, 2))
		testwait.Until(t, "counted", func() bool { return c.Broker(2).Stats().UncleanElections == 1 })
		testwait.Until(t, "it has waited for the other", func() bool { return c.Leader("t", 0) == 2 })
		require.NoError(t, c.Restart(ctx, 1))
		require.NoError(t, c.Ready(ctx))
	})
	require.Regexp(t, `ERROR msg="dropping .* set aside" broker=1 topic=t partition=0 from=1 end=2 records=1`, log.String())
}
