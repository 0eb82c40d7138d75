//go:build integration

package client_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// located waits until the consumer knows its positions in n partitions, and has made its automatic commits.
func located(t *testing.T, ctx context.Context, c *mq.Consumer, n int) {
	t.Helper()
	testwait.Until(t, "the consumer knows its positions", func() bool {
		known := 0
		for _, tp := range c.Assignment() {
			if position, err := c.Position(tp); err == nil && position >= 0 {
				known++
			}
		}
		return known == n
	})
	synctest.Wait()
}

// TestMembersJoinUnderLatest has members join and leave a ResetLatest group in turn, while records are written. Once
// the first member knows its position, every record is consumed by some member.
func TestMembersJoinUnderLatest(t *testing.T) {
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{})
		client, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 4, Replicas: 3}))
		p, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(t, err)
		sent := 0
		send := func(prefix string) {
			for i := range 8 {
				require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Partition: int32(i % 4), Value: fmt.Append(nil, prefix, sent)}))
				sent++
			}
		}
		send("old")
		got := make(chan string, 1000)
		join := func() *mq.Consumer {
			c, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, AutoOffsetReset: mq.ResetLatest})
			require.NoError(t, err)
			go func() {
				for r, err := range c.Records(ctx) {
					if err != nil {
						return
					}
					got <- string(r.Value)
				}
			}()
			return c
		}
		first := join()
		located(t, ctx, first, 4)
		send("new")
		members := []*mq.Consumer{first}
		for range 2 {
			members = append(members, join())
			send("new")
		}
		for _, c := range members {
			require.NoError(t, c.Close())
			send("new")
		}
		defer join().Close()
		seen := make(map[string]bool)
		for len(seen) < sent-8 {
			select {
			case v := <-got:
				require.True(t, strings.HasPrefix(v, "new"), v)
				seen[v] = true
			case <-ctx.Done():
				require.Len(t, seen, sent-8)
			}
		}
	})
}

// TestConsumerStartsWithoutABroker starts while a partition's only replica is down. The other partition's records
// arrive at once, and the first one's when the broker is back.
func TestConsumerStartsWithoutABroker(t *testing.T) {
	partitions := func(offset int64) mq.ConsumerConfig {
		return mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: "t", Partition: 0}: offset, {Topic: "t", Partition: 1}: offset}}
	}
	for name, cfg := range map[string]mq.ConsumerConfig{
		"earliest": partitions(mq.OffsetEarliest), "an offset": partitions(0), "topics": {Topics: []string{"t"}},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithClient(t, mq.ClusterConfig{Brokers: 2, Servers: 1}, func(ctx context.Context, t *testing.T, cluster *mq.Cluster, client *mq.Client) {
				require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 2, Replicas: 1}))
				p, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
				require.NoError(t, err)
				require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte("down")}, &mq.Record{Topic: "t", Partition: 1, Value: []byte("up")}))
				down := cluster.Leader("t", 0)
				require.NotEqual(t, down, cluster.Leader("t", 1))
				require.NoError(t, cluster.Kill(down))
				fresh, err := cluster.Connect(ctx)
				require.NoError(t, err)
				defer fresh.Close()
				c, err := fresh.NewConsumer(cfg)
				require.NoError(t, err)
				require.Equal(t, []string{"up"}, harness.Take(t, c, 1))
				require.NoError(t, cluster.Restart(ctx, down))
				require.Equal(t, []string{"down"}, harness.Take(t, c, 1))
			})
		})
	}
}
