//go:build integration

package server_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq"
)

// BenchmarkCoordinatorAfterKill commits 10 million offsets, 100 at a time, of 1,000 groups on three brokers on disk. An
// operation lasts from the kill of a coordinator until groups of every partition of __consumer_offsets have told their
// last offsets. Of that, ms-load come after the election. The broker stays dead, and registered, until they have.
//
//	go test -tags integration ./mq/internal/tests/server -run '^$' -bench CoordinatorAfterKill -benchtime 3x
func BenchmarkCoordinatorAfterKill(b *testing.B) {
	const groups, partitions, rounds, offsetsTopic = 1000, 100, 100, "__consumer_offsets"
	ctx, cancel := context.WithTimeout(b.Context(), 10*time.Minute)
	defer cancel()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 3, Servers: 1, DataDir: b.TempDir(), Broker: mq.Config{ZookeeperSessionTimeout: 18 * time.Second}})
	require.NoError(b, err)
	defer cluster.Close()
	c, err := cluster.Connect(ctx)
	require.NoError(b, err)
	defer c.Close()
	require.NoError(b, c.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: partitions, Replicas: 1}))
	for round := range int64(rounds) {
		offsets := map[mq.TopicPartition]mq.CommittedOffset{}
		for p := range int32(partitions) {
			offsets[mq.TopicPartition{Topic: "t", Partition: p}] = mq.CommittedOffset{Offset: round + 1}
		}
		var g errgroup.Group
		g.SetLimit(100)
		for i := range groups {
			g.Go(func() error { return c.CommitOffsets(ctx, fmt.Sprint("group-", i), offsets) })
		}
		require.NoError(b, g.Wait())
	}
	until := func(ok func() bool) {
		for tick := time.Tick(time.Millisecond); !ok(); <-tick {
			require.NoError(b, ctx.Err())
		}
	}
	var load time.Duration
	for b.Loop() {
		victim := cluster.Leader(offsetsTopic, 0)
		dirty, killed := cluster.Broker(victim).Stats().Compaction.DirtyBytes, time.Now()
		require.NoError(b, cluster.Kill(victim))
		until(func() bool { next := cluster.Leader(offsetsTopic, 0); return next >= 0 && next != victim })
		elected := time.Now()
		for i := range 4 {
			offsets, err := c.CommittedOffsets(ctx, fmt.Sprint("group-", i))
			require.NoError(b, err)
			require.EqualValues(b, rounds, offsets[mq.TopicPartition{Topic: "t", Partition: 0}].Offset)
		}
		load += time.Since(elected)
		b.StopTimer()
		b.Logf("%d MiB not compacted; elected after %v, answered after %v", dirty>>20, elected.Sub(killed), time.Since(killed))
		require.NoError(b, cluster.Restart(ctx, victim))
		for p := range int32(4) {
			until(func() bool { return len(cluster.InSync(offsetsTopic, p)) == 3 })
		}
		b.StartTimer()
	}
	b.ReportMetric(float64(load.Milliseconds())/float64(b.N), "ms-load")
}
