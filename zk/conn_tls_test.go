package zk_test

import (
	"context"
	"crypto/tls"
	"crypto/x509/pkix"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// fullNetwork is a Network whose connections take nothing more once they are full.
type fullNetwork struct {
	zk.Network
	full atomic.Bool
	met  chan struct{} // capacity 1: somebody has written to a full one
}

func (n *fullNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return &fullListener{l, n}, err
}

type fullListener struct {
	net.Listener
	n *fullNetwork
}

func (l *fullListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	closed := make(chan struct{})
	return &fullConn{Conn: c, n: l.n, closed: closed, end: sync.OnceFunc(func() { close(closed) })}, nil
}

type fullConn struct {
	net.Conn
	n      *fullNetwork
	closed chan struct{}
	end    func()
}

func (c *fullConn) Write(p []byte) (int, error) {
	if !c.n.full.Load() {
		return c.Conn.Write(p)
	}
	select {
	case c.n.met <- struct{}{}:
	default:
	}
	<-c.closed
	return 0, net.ErrClosed
}

func (c *fullConn) Close() error {
	c.end()
	return c.Conn.Close()
}

// A client with TLS that reads nothing is cut off without a goodbye, for which the
// server would have to wait, and everybody with it.
func TestCutOffWithTLSWaitsForNobody(t *testing.T) {
	a, memory := newAuthority(t), zk.NewMemoryNetwork()
	n := &fullNetwork{Network: memory, met: make(chan struct{}, 1)}
	e := zktest.Start(t, zk.EnsembleConfig{
		Servers: 1, Network: memory, Server: zk.Config{AllowInsecure: true, WatchBytesMax: 1000},
		Clients: func(int64) []zk.Endpoint {
			return []zk.Endpoint{{Network: memory, Address: "zk-1:2181"}, {Network: n, Address: "tls:2281", TLS: &tls.Config{
				Certificates: []tls.Certificate{a.certificate(pkix.Name{CommonName: "server"}, "tls")},
			}}}
		},
	})
	plain, err := memory.DialContext(t.Context(), "tcp", "tls:2281")
	require.NoError(t, err)
	defer plain.Close()
	greedy := &wire{t: t, Conn: tls.Client(plain, &tls.Config{RootCAs: a.pool(), ServerName: "tls"})}
	greedy.connect(jute.ConnectRequest{Timeout: 10_000, Password: make([]byte, 16)})
	other := e.ConnectTo(1)
	n.full.Store(true)
	greedy.raw(request(1, jute.OpSetWatches, &jute.SetWatchesRequest{Exist: []string{"/" + strings.Repeat("x", 2000)}}))
	ended := make(chan struct{})
	go func() { _, _ = greedy.tryFrame(); close(ended) }()
	select {
	case <-n.met:
	case <-ended:
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, err = other.Create(ctx, "/a", nil, zk.Persistent)
	require.NoError(t, err)
	n.full.Store(false)
}
