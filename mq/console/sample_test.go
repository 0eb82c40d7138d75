package console

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// BenchmarkSample is one round on 5,000 topics and 1,000 groups, the broker's work included.
func BenchmarkSample(b *testing.B) {
	ctx := b.Context()
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1}))
	defer cluster.Close()
	client := must(cluster.Connect(ctx))
	specs := make([]mq.TopicSpec, 5000)
	for i := range specs {
		specs[i].Name = fmt.Sprint("t", i)
	}
	for some := range slices.Chunk(specs, 500) {
		require.NoError(b, client.CreateTopics(ctx, some...))
	}
	for _, spec := range specs[:1000] {
		require.NoError(b, client.CommitOffsets(ctx, spec.Name, map[mq.TopicPartition]mq.CommittedOffset{{Topic: spec.Name}: {}}))
	}
	h := must(New(Config{Cluster: cluster}))
	defer h.Close()
	v := must(h.acquireBackend())
	defer h.releaseBackend(v)
	must(v.awaitSample(ctx))
	for b.Loop() {
		s := v.takeSample(ctx)
		require.Len(b, s.topicRows(), 5001)
		require.Len(b, s.groups, 1000)
	}
}
