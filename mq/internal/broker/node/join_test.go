//go:build integration

package node

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/zk"
)

// A node that took the failure for the end of its wait would begin a second cluster.
func TestLoneNodeHearsItsPeerAfterAFailedAccept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		n := &Node{log: log.Logger()}
		n.cfg.Server.PeerListen = "a:2888"
		network := firstAcceptFails{zk.NewMemoryNetwork()}
		result := make(chan error, 1)
		go func() { result <- n.checkAlone(t.Context(), network) }()
		synctest.Wait()

		peer, err := network.DialContext(t.Context(), "tcp", n.cfg.Server.PeerListen)
		require.NoError(t, err)
		defer peer.Close()
		_, err = peer.Write([]byte("hello"))
		require.NoError(t, err)

		require.ErrorContains(t, <-result, "list all hosts")
		require.Equal(t, 1, log.Count("accepting a connection failed"))
	})
}

// firstAcceptFails is a network whose listeners each fail once.
type firstAcceptFails struct{ zk.Network }

func (n firstAcceptFails) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return &onceFailingListener{Listener: l}, err
}

type onceFailingListener struct {
	net.Listener
	failed bool
}

func (l *onceFailingListener) Accept() (net.Conn, error) {
	if !l.failed {
		l.failed = true
		return nil, errors.New("too many open files")
	}
	return l.Listener.Accept()
}
