package harness

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// ZKTarget is an ensemble that flows run against.
type ZKTarget struct {
	name    string
	Apache  bool // Apache ZooKeeper 3.8, which differs from 3.9 where the flows say so
	TTL     bool // it has znodes with a time to live
	Servers []string
	Network zk.Network // nil: TCP
	Kill    func(i int)
	Restart func(t testing.TB, i int) // returns when the server serves
	// Wipe deletes the data of a killed server. It is nil except for Apache's servers.
	Wipe func(t testing.TB, i int)
}

// Connect gives a client in a chroot of the test's own, which exists.
func (tg *ZKTarget) Connect(t testing.TB, cfgs ...zk.ClientConfig) *zk.Client {
	t.Helper()
	cfg := zk.ClientConfig{}
	if len(cfgs) > 0 {
		cfg = cfgs[0]
	}
	if cfg.Servers == nil {
		cfg.Servers = tg.Servers
	}
	if cfg.Network == nil {
		cfg.Network = tg.Network
	}
	if cfg.Chroot == "" {
		cfg.Chroot = "/" + Escaped(t.Name())
	}
	ctx := Context(t)
	cl, err := zk.Connect(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { cl.Close() })
	require.NoError(t, cl.EnsurePath(ctx, "/"))
	return cl
}

// cutter is a Network whose connections a test can cut.
type cutter struct {
	inner zk.Network

	mu      sync.Mutex
	conns   []net.Conn
	refused bool
}

// Cutter returns a network to the target whose connections the test can cut.
func (tg *ZKTarget) Cutter() *cutter {
	if tg.Network != nil {
		return &cutter{inner: tg.Network}
	}
	return &cutter{inner: &struct {
		net.Dialer
		net.ListenConfig
	}{}}
}

func (c *cutter) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return c.inner.Listen(ctx, network, address)
}

func (c *cutter) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c.mu.Lock()
	refused := c.refused
	c.mu.Unlock()
	if refused {
		return nil, net.UnknownNetworkError("cut")
	}
	nc, err := c.inner.DialContext(ctx, network, address)
	if err == nil {
		c.mu.Lock()
		c.conns = append(c.conns, nc)
		c.mu.Unlock()
	}
	return nc, err
}

// Cut breaks all connections; refuse also keeps new ones from being made, until
// heal.
func (c *cutter) Cut(refuse bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refused = refuse
	for _, nc := range c.conns {
		nc.Close()
	}
	c.conns = nil
}

func (c *cutter) Heal() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refused = false
}
