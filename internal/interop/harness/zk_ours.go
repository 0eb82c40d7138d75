package harness

import (
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// DiffOurs starts servers of ours, configured as startApache39's is.
func DiffOurs(t testing.TB, n int, edit ...func(*zk.Config)) *DiffTarget {
	t.Helper()
	cfg := zk.EnsembleConfig{Servers: n, Server: DiffConfig(), Network: &TCPNetwork{}}
	for _, e := range edit {
		e(&cfg.Server)
	}
	ens, err := zk.StartEnsemble(Context(t), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	return &DiffTarget{Name: "ours", Servers: ens.Addrs(), Super: true}
}

// StartOurZK starts an ensemble of ours: over TCP on loopback, or in memory.
func StartOurZK(t testing.TB, n int, memory bool) *ZKTarget {
	t.Helper()
	cfg := zk.EnsembleConfig{Servers: n, Server: zk.Config{TickTime: 100 * time.Millisecond, FourLetterWords: []string{"*"}}}
	tg := &ZKTarget{name: "ours in memory"}
	if !memory {
		tg.name = "ours over TCP"
		cfg.Network = &struct {
			net.Dialer
			net.ListenConfig
		}{}
	}
	ctx := Context(t)
	ens, err := zk.StartEnsemble(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	tg.Servers = ens.Addrs()
	if memory {
		tg.Network = ens.Network()
	}
	ids := slices.Sorted(slices.Values(ens.IDs()))
	tg.Kill = func(i int) { require.NoError(t, ens.Kill(ids[i])) }
	tg.Restart = func(t testing.TB, i int) {
		ctx := Context(t)
		require.NoError(t, ens.Restart(ctx, ids[i]))
		require.NoError(t, ens.Server(ids[i]).Ready(ctx))
	}
	return tg
}
