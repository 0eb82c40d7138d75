//go:build integration

package cluster

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/zk"
)

// tripNetwork calls trip before the first write that asks for a znode without writing it.
type tripNetwork struct {
	zk.Network
	path string
	trip func()
}

func (n *tripNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	return &tripConn{c, n}, err
}

type tripConn struct {
	net.Conn
	n *tripNetwork
}

func (c *tripConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(c.n.path)) && !bytes.Contains(b, []byte("endpoints")) {
		c.n.trip()
	}
	return c.Conn.Write(b)
}

// The session may expire when the broker is registered but has not seen it: it starts all the same, in its next
// session.
func TestStartOutlivesItsSession(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		cfg := c.BrokerConfig(2)
		cfg.Zookeeper.Network = &tripNetwork{Network: cfg.Network, path: zklayout.BrokerPath(2), trip: sync.OnceFunc(func() {
			pause(ctx, 100*time.Millisecond) // for the response to the registration
			memoryOf(c).Partition(datadir.BrokerName(2), "zk-1")
			time.AfterFunc(5*time.Second, memoryOf(c).Heal)
		})}
		b, err := broker.Start(ctx, cfg)
		require.NoError(t, err)
		require.NoError(t, b.Close())
	})
}

// A broker that is killed and started again waits for its former session, which the ensemble ends up to a tick after
// its timeout.
func TestStartAfterAKill(t *testing.T) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Server: zk.Config{TickTime: 2 * time.Second}})
		require.NoError(t, err)
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Ensemble: ens, Broker: brokercfg.Config{ZookeeperSessionTimeout: 6 * time.Second}})
		for id := range int32(8) {
			cfg := c.BrokerConfig(id + 2)
			b, err := broker.Start(ctx, cfg)
			require.NoError(t, err)
			pause(ctx, time.Duration(id)*300*time.Millisecond) // dies at any moment of a tick
			require.NoError(t, b.Close())
			b, err = broker.Start(ctx, cfg)
			require.NoError(t, err)
			require.NoError(t, b.Close())
		}
		require.NoError(t, c.Close())
		require.NoError(t, ens.Close())
	})
}
