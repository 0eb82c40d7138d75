package amqp_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
)

// startGateway starts one broker in memory and its gateway, with the virtual hosts that RabbitMQ has. Their sessions
// outlast a stall of the machine.
func startGateway(t *testing.T) string { return startGatewayWith(t, nil) }

func startGatewayWith(t *testing.T, definitions []byte) string {
	t.Helper()
	cluster, err := mq.StartCluster(harness.Context(t), mq.ClusterConfig{
		Brokers: 1, Servers: 1, Network: &harness.TCPNetwork{}, Logger: harness.Logger(t),
		Broker: mq.Config{ZookeeperSessionTimeout: patience},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	cfg := amqp.Config{Cluster: cluster, Address: "127.0.0.1:0", VirtualHosts: []string{"other"}, Logger: harness.Logger(t)}
	cfg.Definitions = definitions
	cfg.Zookeeper.SessionTimeout = patience
	gateway, err := amqp.Start(harness.Context(t), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, gateway.Close()) })
	return gateway.Addr()
}
