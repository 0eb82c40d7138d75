//go:build integration

package server_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// Data directories of format 1 open whole, whether the cluster was closed or killed: records with their keys, headers
// and times, configurations, and what a group has committed. The first release wrote these.
func TestFormat1(t *testing.T) {
	for _, end := range []string{"closed", "killed"} {
		t.Run(end, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "data")
			require.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Join("..", "..", "..", "testdata", "format1", end))))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir, Broker: mq.Config{OffsetsRetention: 100 * 365 * 24 * time.Hour}})
			require.NoError(t, err)
			defer func() { require.NoError(t, cluster.Close()) }()
			client, err := cluster.Connect(ctx)
			require.NoError(t, err)
			defer func() { require.NoError(t, client.Close()) }()

			all, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}, AutoOffsetReset: mq.ResetEarliest})
			require.NoError(t, err)
			seen := make(map[string]bool)
			for r, err := range all.Records(ctx) {
				require.NoError(t, err)
				n := 2*int(r.Offset) + int(r.Partition)
				require.Equal(t, fmt.Sprint("k", n), string(r.Key))
				require.Equal(t, fmt.Sprint("v", n), string(r.Value))
				require.Equal(t, []mq.Header{{Key: "n", Value: fmt.Append(nil, n)}}, r.Headers)
				require.EqualValues(t, 1_000_000+n, r.Timestamp.UnixMilli())
				seen[string(r.Key)] = true
				if len(seen) == 60 {
					break
				}
			}
			require.NoError(t, all.Close())

			committed, err := client.CommittedOffsets(ctx, "billing")
			require.NoError(t, err)
			for p := range int32(2) {
				require.EqualValues(t, 30, committed[mq.TopicPartition{Topic: "orders", Partition: p}].Offset)
			}
			configs, err := client.DescribeTopicConfigs(ctx, "orders")
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(configs), "retention.ms -1")
			p, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
			require.NoError(t, err)
			r := &mq.Record{Topic: "orders", Value: []byte("next")}
			require.NoError(t, p.SendSync(ctx, r))
			require.EqualValues(t, 30, r.Offset)
		})
	}
}
