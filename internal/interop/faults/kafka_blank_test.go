package faults

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// A producer of librdkafka outlives a cluster in memory. The next cluster on that address does not take its record for
// a duplicate of a new producer's.
func TestLibrdkafkaOutlivesACluster(t *testing.T) {
	newProducer := harness.ProgramDriver(harness.ConfluentPython(t), "testdata/send_lines.py")
	first, _ := startBlankCluster(t, "127.0.0.1:0")
	seeds := first.Addrs()
	survivor := newProducer(t, seeds, "orders")
	require.Equal(t, "acknowledged", survivor("before"))
	require.NoError(t, first.Close())

	_, client := startBlankCluster(t, seeds[0])
	newcomer := newProducer(t, seeds, "orders")
	require.Equal(t, "acknowledged", newcomer("one"))
	require.Equal(t, "acknowledged", newcomer("two"))
	require.Equal(t, "acknowledged", survivor("after"))

	ends, err := client.ListOffsets(harness.Context(t), "orders", mq.OffsetLatest)
	require.NoError(t, err)
	require.EqualValues(t, 3, ends[0].Offset)
}

// startBlankCluster starts a broker in memory on a TCP address, with the topic orders.
func startBlankCluster(t *testing.T, address string) (*mq.Cluster, *mq.Client) {
	ctx := harness.Context(t)
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{
		Brokers: 1, Servers: 1, Logger: harness.Logger(t),
		Network: &struct {
			net.Dialer
			net.ListenConfig
		}{},
		Listen: func(int32) []mq.Listener { return []mq.Listener{{Address: address}} },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })

	client, err := cluster.Connect(ctx)
	require.NoError(t, err)
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Partitions: 1}))
	return cluster, client
}
