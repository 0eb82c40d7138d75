package harness

import (
	"context"
	"encoding/binary"
	"net"
	"sync"
	"sync/atomic"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// WatchedNetwork counts the traffic of one client, and can freeze it.
type WatchedNetwork struct {
	mq.Network
	Open, Writes, Bytes atomic.Int64
	Metadata            atomic.Int64 // the bytes of Metadata requests
	Frozen              atomic.Bool  // writes are lost
}

type watchedConn struct {
	net.Conn
	n      *WatchedNetwork
	closed sync.Once
}

// DialContext returns a connection whose traffic is counted.
func (n *WatchedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	n.Open.Add(1)
	return &watchedConn{Conn: c, n: n}, nil
}

func (c *watchedConn) Write(b []byte) (int, error) {
	c.n.Writes.Add(1)
	// A request begins with its size in four bytes, and its API key in two.
	if len(b) >= 6 && kmsg.Key(binary.BigEndian.Uint16(b[4:])) == kmsg.Metadata {
		c.n.Metadata.Add(int64(len(b)))
	}
	c.n.Bytes.Add(int64(len(b)))
	if c.n.Frozen.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.n.Bytes.Add(int64(n))
	return n, err
}

func (c *watchedConn) Close() error {
	c.closed.Do(func() { c.n.Open.Add(-1) })
	return c.Conn.Close()
}

// Watched returns the test with another client, whose traffic is counted.
func (t *QueueTest) Watched(cfg mq.ClientConfig) (*QueueTest, *WatchedNetwork) {
	network := &WatchedNetwork{Network: t.Cluster.Network()}
	cfg.Seeds, cfg.Network = t.Cluster.Addrs(), network
	c, err := mq.Connect(t.Ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return &QueueTest{t.T, t.Ctx, t.Cluster, c}, network
}
