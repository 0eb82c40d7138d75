package stomp

import (
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/stomp"
)

// startGateway starts a broker in memory and a gateway, whose sessions outlast a stall of the machine.
func startGateway(t *testing.T) (addr string) {
	cluster, err := mq.StartCluster(harness.Context(t), mq.ClusterConfig{
		Brokers: 1, Servers: 1, Logger: harness.Logger(t), Broker: mq.Config{ZookeeperSessionTimeout: patience / 2},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	cfg := stomp.Config{Cluster: cluster, Address: "127.0.0.1:0", Logger: harness.Logger(t)}
	cfg.Zookeeper.SessionTimeout = patience / 2
	gateway, err := stomp.Start(harness.Context(t), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, gateway.Close()) })
	harness.WaitFor(t, "the gateway to serve", func() bool { return gateway.Health() == nil })
	return gateway.Addr()
}

func runStompPy(t *testing.T, addr string) {
	host, port, err := net.SplitHostPort(addr)
	require.NoError(t, err)
	harness.RunToDone(t, harness.StompPython(t), "testdata/story.py", host, port)
}

func TestStompPy(t *testing.T) {
	if testing.Short() {
		t.Skip("fetches stomp.py")
	}
	runStompPy(t, startGateway(t))
}

func TestStompAsRabbitMQ(t *testing.T) {
	rabbit, ours := harness.StartRabbitMQ(t, true).STOMP, startGateway(t)
	t.Run("stomp.py on RabbitMQ", func(t *testing.T) { runStompPy(t, rabbit) })
	for i, s := range scripts {
		t.Run(s.name, func(t *testing.T) {
			name := fmt.Sprint("script-", i)
			want, got := s.play(t, rabbit, name), s.play(t, ours, name)
			if s.ours == "" {
				require.Equal(t, want, got)
				return
			}
			require.Contains(t, want, s.rabbit)
			require.NotContains(t, want, s.ours)
			require.Contains(t, got, s.ours)
			require.NotContains(t, got, s.rabbit)
		})
	}
	for _, seed := range sim.Seeds(t, "1-12", "1-12") {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { require.Equal(t, playSeed(t, rabbit, seed), playSeed(t, ours, seed)) })
	}
}
