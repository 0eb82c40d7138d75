//go:build integration

package server_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Two operators let a server in each, at the same time: both servers are in. With the
// version that both had read, one of them hears that it is not the newest any more.
func TestReconfigurationsAtTheSameTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		clients := []*zk.Client{f.connect(1), f.connect(2)}
		both := func(version int64, ids ...int64) (errs []error) {
			errs = make([]error, len(ids))
			var wg sync.WaitGroup
			for i, id := range ids {
				wg.Go(func() {
					_, _, errs[i] = clients[i].Reconfig(t.Context(), zk.Reconfiguration{Joining: public(specs(id)), Version: version})
				})
			}
			wg.Wait()
			return errs
		}
		require.Equal(t, []error{nil, nil}, both(-1, 4, 5))
		require.NoError(t, clients[0].Sync(t.Context(), "/")) // the other client's change may be the later one
		m, _, err := clients[0].Config(t.Context())
		require.NoError(t, err)
		require.Equal(t, public(specs(1, 2, 3, 4, 5)), m.Servers)
		errs := both(m.Version, 4, 5)
		require.ErrorIs(t, errors.Join(errs...), zk.ErrBadVersion)
		require.Contains(t, errs, nil)
		for _, c := range clients {
			require.NoError(t, c.Close())
		}
	})
}

// at is a server's spec when it has moved to another machine.
func at(s membership.ServerSpec, host string) membership.ServerSpec {
	s.Peer, s.Election = host+":2888", host+":3888"
	return s
}

// While one server is away another one moves to another machine, and leads. The one
// that was away finds it, though its own configuration and history name the old machine.
func TestServerMovesWhileAnotherIsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.startAll(5)
		require.NoError(t, f.servers[1].Close())
		c := f.connect(2, 3, 4)
		list := specs(1, 2, 3, 4, 5)
		list[4] = at(list[4], "zk-5-new")
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(list[4:]), Version: -1})
		require.NoError(t, err)
		require.NoError(t, f.servers[5].Close())
		f.start(5, false, list...)
		f.ready(2, 3, 4, 5)
		for leader := f.leader(); leader != 5; leader = f.leader() {
			require.NoError(t, f.servers[leader].Close())
			f.start(leader, false, list...)
			f.ready(2, 3, 4, 5)
		}
		f.start(1, false, specs(1, 2, 3, 4, 5)...)
		f.ready(1)
		require.NoError(t, c.Close())
	})
}

// An ensemble is made smaller, and later larger again: the ids of servers that have left
// are given to new machines.
func TestIDsOfServersThatHaveLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.startAll(3)
		c := f.connect(1)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Leaving: []int64{2, 3}, Version: -1})
		require.NoError(t, err)
		for id := int64(2); id <= 3; id++ {
			require.NoError(t, f.servers[id].Close())
			delete(f.disks, id)
		}
		f.ready(1)
		list := specs(1, 2)
		list[1] = at(list[1], "zk-2-new")
		f.start(2, false, list...)
		f.ready(2)
		_, _, err = c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(list[1:]), Version: -1})
		require.NoError(t, err)
		require.NoError(t, c.Close())
	})
}

// renamed is a network in which the host zk-3 is another machine once moved is set.
type renamed struct {
	zk.Network
	moved *atomic.Bool
}

func (n renamed) address(a string) string {
	if n.moved.Load() {
		return strings.Replace(a, "zk-3:", "zk-3-new:", 1)
	}
	return a
}

func (n renamed) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return n.Network.Listen(ctx, network, n.address(address))
}

func (n renamed) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return n.Network.DialContext(ctx, network, n.address(address))
}

// The machine of a server vanishes, without a word to those that had connections with
// it, and another one gets its name, as a pod does that Kubernetes moves to another node.
// The others speak to the new one at once, not when their old connections time out.
func TestServerOnANewMachineOfTheSameName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var moved atomic.Bool
		f := newFlock(t, nil)
		f.edit = func(cfg *servercfg.Config) {
			if moved.Load() {
				cfg.Peers, cfg.Clients = f.memory.Host("zk-3-new"), nil
			}
			cfg.Peers = renamed{cfg.Peers, &moved}
		}
		f.startAll(3)
		f.memory.Isolate("zk-3", "zk-1", "zk-2")
		gone := f.servers[3] // its connections are not even closed
		defer func() { require.NoError(t, gone.Close()) }()
		time.Sleep(time.Minute)
		f.ready(1, 2)
		f.disks[3] = vfs.NewMem()
		moved.Store(true)
		f.start(3, false, specs(1, 2, 3)...)
		f.ready(3)
	})
}

// A server that was started a moment ago moves to another machine, and the old one
// vanishes without a word. The others do not go on talking to the old one.
func TestServerMovesSoonAfterItsStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var moved atomic.Bool
		f := newFlock(t, nil)
		f.edit = func(cfg *servercfg.Config) {
			if moved.Load() {
				cfg.Peers, cfg.Clients = f.memory.Host("zk-3-new"), nil
			}
		}
		f.startAll(3)
		c := f.connect(1, 2)
		list := specs(1, 2, 3)
		list[2] = at(list[2], "zk-3-new")
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(list[2:]), Version: -1})
		require.NoError(t, err)
		f.memory.Isolate("zk-3", "zk-1", "zk-2")
		gone := f.servers[3] // its connections are not even closed
		defer func() { require.NoError(t, gone.Close()) }()
		f.disks[3] = vfs.NewMem()
		moved.Store(true)
		f.start(3, false, list...)
		f.ready(3)
		require.NoError(t, c.Close())
	})
}

// A leader wants the only server that can agree on another machine, or at another port,
// and loses it before that has heard. They find each other again where they are.
func TestServerIsCutOffBeforeItMoves(t *testing.T) {
	for name, move := range map[string]func(membership.ServerSpec) membership.ServerSpec{
		"machine": func(s membership.ServerSpec) membership.ServerSpec { return at(s, "elsewhere") },
		"port":    func(s membership.ServerSpec) membership.ServerSpec { return withPorts(12888, 2181, s)[0] },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { cutOffBeforeMove(t, move) })
		})
	}
}

func cutOffBeforeMove(t *testing.T, move func(membership.ServerSpec) membership.ServerSpec) {
	f := newFlock(t, nil)
	f.startAll(3)
	leader := f.leader()
	cut, down := leader%3+1, (leader+1)%3+1
	require.NoError(t, f.servers[down].Close())
	c := f.connect(leader)
	f.memory.Partition(flockHost(leader), flockHost(cut))
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		_, _, _ = c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public([]membership.ServerSpec{move(flockSpec(cut))}), Version: -1}) // either will do
	}()
	synctest.Wait()
	f.memory.Reset(flockHost(leader), flockHost(cut))
	f.memory.Heal()
	<-answered
	f.ready(leader, cut)
	require.NoError(t, c.Close())
}
