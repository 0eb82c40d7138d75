package zk_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
)

func TestExpiryIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := zk.NewMemoryNetwork()
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Network: network})
		require.NoError(t, err)
		defer e.Close()
		var log testlog.Buffer
		cfg := zk.ClientConfig{Servers: e.Addrs(), Network: network.Host("service"), Logger: log.Logger()}
		closed, err := zk.Connect(t.Context(), cfg)
		require.NoError(t, err)
		require.NoError(t, closed.Close())
		c, err := zk.Connect(t.Context(), cfg)
		require.NoError(t, err)

		network.Partition("service", "zk-1")
		testwait.Sleep(20 * time.Second)
		network.Heal()
		<-c.Done()
		cfg.Session = new(c.Session())
		_, err = zk.Connect(t.Context(), cfg)
		require.ErrorIs(t, err, zk.ErrSessionExpired)
		require.Equal(t, 1, log.Count(`WARN msg="zk: the session has expired`))
	})
}

// listenerKeeper is a Network that keeps its listeners, for a test to end them.
type listenerKeeper struct {
	zk.Network
	listeners chan net.Listener
}

func (n listenerKeeper) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	n.listeners <- l
	return l, err
}

func TestEndedListenerIsReported(t *testing.T) {
	for ended := range 2 { // the one for peers, and the one for clients
		synctest.Test(t, func(t *testing.T) {
			var log testlog.Buffer
			network := listenerKeeper{zk.NewMemoryNetwork(), make(chan net.Listener, 6)}
			e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Network: network, Logger: log.Logger()})
			require.NoError(t, err)
			defer e.Close()
			require.NoError(t, e.Health())

			l := []net.Listener{<-network.listeners, <-network.listeners}[ended]
			require.NoError(t, l.Close())
			synctest.Wait()
			require.ErrorIs(t, e.Health(), zk.ErrNotServing)
			require.ErrorContains(t, e.Health(), l.Addr().String())
			require.NoError(t, e.Shutdown(t.Context()))
			require.Equal(t, 1, log.Count("stopped accepting"))
		})
	}
}
