package zktest_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestSharedEnsembleIsWholeForTheNextTest(t *testing.T) {
	shared, err := zktest.StartShared()
	require.NoError(t, err)
	defer shared.Close()
	shared.Put("/menu", "tea")

	t.Run("faults", func(t *testing.T) {
		e := shared.For(t)
		e.Inject(zktest.Connect, zktest.Fault{Drop: true, Times: zktest.Always, Optional: true})
		e.Isolate(1)
		e.FailDisk(2, errors.New("broken"))
		for _, id := range e.IDs() {
			e.Kill(id)
		}
	})
	t.Run("next", func(t *testing.T) {
		e := shared.For(t)
		e.ConnectTo(1)
		e.ConnectTo(2)
		e.WaitData("/menu", "tea")
	})
}

func TestCloseIsAnOutageForTheTestsClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		client := e.Connect()
		require.NoError(t, e.Close())
		testwait.Sleep(time.Minute)

		require.Equal(t, zk.StateConnecting, client.State())
		require.NoError(t, client.Err())
	})
}

func TestSessionOutlivesCloseAndANewStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := zk.EnsembleConfig{Servers: 1, DataDir: t.TempDir(), Network: zk.NewMemoryNetwork()}
		e := zktest.Start(t, cfg)
		client := e.Connect()
		_, err := client.Create(t.Context(), "/mine", nil, zk.Ephemeral)
		require.NoError(t, err)
		require.NoError(t, e.Close())

		zktest.Start(t, cfg)
		testwait.Sleep(time.Minute)
		_, _, err = client.Get(t.Context(), "/mine")
		require.NoError(t, err)
	})
}

// Held requests stand for a server that gets no processor.
func TestGraceExcusesSilenceUntilAFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := zk.NewMemoryNetwork()
		memnet.Attach(memnet.Of(network), new(memnet.Grace))
		e := zktest.Start(t, zk.EnsembleConfig{Network: network})
		e.Patience = 4 * time.Second
		e.Inject(zktest.Connect, zktest.Fault{Delay: 2 * time.Second, Times: zktest.Always})
		clients := map[string]*zk.Client{}
		for _, path := range []string{"/killed", "/cut"} {
			clients[path] = e.ConnectConfig(zk.ClientConfig{SessionTimeout: time.Second})
			_, err := clients[path].Create(t.Context(), path, nil, zk.Ephemeral)
			require.NoError(t, err)
		}

		connected := clients["/cut"].WhileConnected()
		e.Inject(zktest.Ping, zktest.Fault{Hold: true, Times: zktest.Always})
		testwait.Sleep(10 * time.Second)
		require.NoError(t, connected.Err())

		e.Patience = 1300 * time.Millisecond
		clients["/killed"].Abandon()
		e.WaitGone("/killed")
		e.CutOff(clients["/cut"])
		e.WaitGone("/cut")
		require.Error(t, connected.Err())
	})
}

func TestStoppedServerIsBackForTheNextTest(t *testing.T) {
	e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
	t.Run("stop", func(t *testing.T) { require.NoError(t, e.For(t).Stop(t.Context(), 1)) })
	require.NoError(t, e.Server(1).Err())
}

func TestIsolatedServerServesTheNextTest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		parent := zktest.Start(t)
		t.Cleanup(func() { require.NoError(t, parent.Health()) }) // runs after the cleanup of For

		parent.For(t).Isolate(1)
		testwait.Sleep(20 * time.Second)
		require.Error(t, parent.Health())
	})
}

func TestSessionOutlivesShutdownAndRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		client := e.Connect()
		require.NoError(t, e.Shutdown(t.Context()))
		e.Restart(1)

		testwait.Sleep(2 * time.Second)
		require.NoError(t, client.Sync(t.Context(), "/"))
	})
}
