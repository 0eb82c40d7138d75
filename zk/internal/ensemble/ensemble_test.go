//go:build integration

package ensemble

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// A start that is given up leaves neither listeners nor a directory in which a
// new ensemble could not begin.
func TestStartGivenUpCanBeTriedAgain(t *testing.T) {
	disk := vfs.NewMem()
	network := &countingNetwork{}
	cfg := Config{Network: network, DataDir: "d", FS: vfs.Inject(disk, func(op vfs.Op) error {
		if network.fail.Load() && strings.Contains(filepath.ToSlash(op.Name), "zk-2/myid") {
			return errors.New("no")
		}
		return nil
	})}
	network.fail.Store(true)
	_, err := Start(t.Context(), cfg)
	require.ErrorContains(t, err, "no")
	require.Zero(t, network.open.Load())
	network.fail.Store(false)
	e, err := Start(t.Context(), cfg)
	require.NoError(t, err)
	require.NoError(t, e.Close())
	require.Zero(t, network.open.Load())
	require.ErrorIs(t, e.Restart(t.Context(), 1), server.ErrServerClosed)
	require.Zero(t, network.open.Load())
}

// A server that restarts after Kill must go on writing to the caller's file system.
func TestKillKeepsTheCallersDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		e, err := Start(t.Context(), Config{Servers: 1, DataDir: "d", FS: disk})
		require.NoError(t, err)
		defer e.Close()

		require.NoError(t, e.Kill(1))
		before, err := vfs.ReadFile(disk, "d/zk-1/epochs", 1<<20)
		require.NoError(t, err)
		require.NoError(t, e.Restart(t.Context(), 1))
		after, err := vfs.ReadFile(disk, "d/zk-1/epochs", 1<<20)
		require.NoError(t, err)
		require.NotEqual(t, before, after, "the election has stored a new epoch")
	})
}

// An ensemble with a DataLogDir can grow from one server, whose log stays in place, and can start again.
func TestEachServerHasItsOwnLogDir(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		for _, servers := range []int{1, 3, 3} {
			e, err := Start(t.Context(), Config{Servers: servers, DataDir: "d", FS: disk, Server: servercfg.Config{DataLogDir: "logs"}})
			require.NoError(t, err)
			require.NoError(t, e.Close())
		}
		for _, dir := range []string{"logs/log", "logs/zk-2/log", "logs/zk-3/log"} {
			names, err := disk.ReadDir(dir)
			require.NoError(t, err)
			require.NotEmpty(t, names, dir)
		}
	})
}

// countingNetwork is TCP that counts its open listeners.
type countingNetwork struct {
	net.Dialer
	open atomic.Int32
	fail atomic.Bool
}

type countedListener struct {
	net.Listener
	network *countingNetwork
	closed  atomic.Bool
}

func (n *countingNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := new(net.ListenConfig).Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	n.open.Add(1)
	return &countedListener{Listener: l, network: n}, nil
}

func (l *countedListener) Close() error {
	if l.closed.CompareAndSwap(false, true) {
		l.network.open.Add(-1)
	}
	return l.Listener.Close()
}
