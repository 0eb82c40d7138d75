package zk_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// The server closes the session, and its response is lost. The client then finds the session gone, which is what it has
// asked for.
func TestLostAnswerToCloseIsNoExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := zk.NewMemoryNetwork()
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Network: network})
		require.NoError(t, err)
		defer e.Close()
		c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{"zk-1:2181"}, Network: network.Host("app")})
		require.NoError(t, err)
		network.PartitionOneWay("zk-1", "app")
		closed := make(chan error, 1)
		go func() { closed <- c.Close() }()
		synctest.Wait()
		network.Reset("zk-1", "app")
		network.Heal()
		err = <-closed
		require.Equal(t, zk.StateClosed.String(), c.State().String())
		require.NoError(t, err)
	})
}
