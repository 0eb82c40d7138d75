//go:build integration

package server_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/ensemble"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// flock is servers that are started one by one, each on its host of one memory
// network.
type flock struct {
	t       *testing.T
	memory  *zk.MemoryNetwork
	disks   map[int64]*vfs.Mem
	servers map[int64]*server.Server
	edit    func(*servercfg.Config)
}

func newFlock(t *testing.T, edit func(*servercfg.Config)) *flock {
	f := &flock{t: t, memory: zk.NewMemoryNetwork(), disks: make(map[int64]*vfs.Mem), servers: make(map[int64]*server.Server), edit: edit}
	t.Cleanup(f.close)
	return f
}

func flockSpec(id int64) membership.ServerSpec {
	return membership.ServerSpec{
		ID: id, Peer: fmt.Sprintf("zk-%d:2888", id), Election: fmt.Sprintf("zk-%d:3888", id), Client: fmt.Sprintf("zk-%d:2181", id),
	}
}

func specs(ids ...int64) (list []membership.ServerSpec) {
	for _, id := range ids {
		list = append(list, flockSpec(id))
	}
	return list
}

// public is a list of servers as clients have it.
func public(list []membership.ServerSpec) (out []zk.ServerSpec) {
	for _, s := range list {
		p := zk.ServerSpec{ID: s.ID, Peer: s.Peer, Election: s.Election, Observer: s.Observer, Client: s.Client, Group: s.Group, Weight: s.Weight}
		for _, a := range s.More {
			p.More = append(p.More, zk.PeerAddress(a))
		}
		out = append(out, p)
	}
	return out
}

// start starts a server that knows of servers. With bootstrap the ensemble is new.
func (f *flock) start(id int64, bootstrap bool, servers ...membership.ServerSpec) *server.Server {
	f.t.Helper()
	if f.disks[id] == nil {
		f.disks[id] = vfs.NewMem()
	}
	host := f.memory.Host(fmt.Sprintf("zk-%d", id))
	cfg := servercfg.Config{
		ID: id, Servers: servers, Peers: host, Clients: []servercfg.Endpoint{{Network: host, Address: fmt.Sprintf("zk-%d:2181", id)}},
		FS: f.disks[id], DataDir: "data", Bootstrap: bootstrap, TickTime: ensemble.TickTime, SyncLimit: ensemble.SyncLimit,
		ReconfigEnabled: true, SkipACL: true,
	}
	if f.edit != nil {
		f.edit(&cfg)
	}
	s, err := server.Start(f.t.Context(), cfg)
	require.NoError(f.t, err)
	f.servers[id] = s
	return s
}

func (f *flock) ready(ids ...int64) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 30*time.Second)
	defer cancel()
	for _, id := range ids {
		require.NoError(f.t, f.servers[id].Ready(ctx), "server %d: %+v", id, f.servers[id].Status())
	}
}

func (f *flock) connect(ids ...int64) *zk.Client {
	f.t.Helper()
	var addresses []string
	for _, id := range ids {
		addresses = append(addresses, fmt.Sprintf("zk-%d:2181", id))
	}
	ctx, cancel := context.WithTimeout(f.t.Context(), 10*time.Minute)
	defer cancel()
	c, err := zk.Connect(ctx, zk.ClientConfig{Servers: addresses, Network: f.memory})
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = c.Close() }) // closed already, or the test failed
	return c
}

func (f *flock) close() {
	for _, s := range f.servers {
		require.NoError(f.t, s.Close())
	}
}

func (f *flock) leader() int64 {
	for id, s := range f.servers {
		if st := s.Status(); s.Err() == nil && st.Leader == id {
			return id
		}
	}
	return 0
}

// An ensemble of one grows to three, then moves to three others, while a client
// writes all the time; then all are stopped, and the last three start again.
func TestGrowAndMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.start(1, true, specs(1)...)
		f.ready(1)
		c := f.connect(1, 2, 3, 4, 5, 6)
		var written atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			w := f.connect(1, 2, 3, 4, 5, 6)
			defer func() { require.NoError(t, w.Close()) }()
			for ctx.Err() == nil {
				name := "/w-" + strconv.FormatInt(written.Load(), 10)
				for lost := true; lost; { // a server that stops may have it, and not have said so
					_, err := w.Create(t.Context(), name, nil, zk.Persistent)
					if lost = errors.Is(err, zk.ErrConnectionLoss); !lost && !errors.Is(err, zk.ErrNodeExists) {
						require.NoError(t, err)
					}
				}
				written.Add(1)
				time.Sleep(time.Millisecond)
			}
		})
		f.start(2, false, specs(1, 2)...)
		f.start(3, false, specs(1, 2, 3)...)
		f.ready(2, 3)
		require.Equal(t, "observer", f.servers[3].Status().State)
		m, st, err := c.Config(t.Context())
		require.NoError(t, err)
		require.Len(t, m.Servers, 1)
		require.Equal(t, m.Version, st.Mzxid)
		require.Equal(t, int32(-1), st.Version)

		next, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(specs(2, 3)), Version: m.Version})
		require.NoError(t, err)
		require.Equal(t, public(specs(1, 2, 3)), next.Servers)
		_, _, err = c.Reconfig(t.Context(), zk.Reconfiguration{Leaving: []int64{3}, Version: m.Version})
		require.ErrorIs(t, err, zk.ErrBadVersion)

		require.NoError(t, f.servers[1].Close(), "two of three go on")
		f.ready(2, 3)
		f.start(1, false, specs(1, 2, 3)...)
		f.ready(1)
		for id := int64(4); id <= 6; id++ {
			f.start(id, false, specs(1, 2, 3, id)...)
		}
		f.ready(4, 5, 6)
		next, _, err = c.Reconfig(t.Context(), zk.Reconfiguration{Members: public(specs(4, 5, 6)), Version: -1})
		require.NoError(t, err)
		require.Equal(t, public(specs(4, 5, 6)), next.Servers)
		for id := int64(1); id <= 3; id++ {
			require.NoError(t, f.servers[id].Close())
		}
		f.ready(4, 5, 6)
		before := written.Load()
		time.Sleep(time.Second)
		require.Greater(t, written.Load(), before)
		stop()
		wg.Wait()

		for id := int64(4); id <= 6; id++ {
			require.NoError(t, f.servers[id].Close())
		}
		for id := int64(4); id <= 6; id++ {
			f.start(id, false, specs(1, 2, 3, id)...)
		}
		f.ready(4, 5, 6)
		names, _, err := c.Children(t.Context(), "/")
		require.NoError(t, err)
		require.Len(t, names, int(written.Load())+1, "and /zookeeper")
		require.Equal(t, specs(4, 5, 6), f.servers[5].Membership().Servers)
		require.NoError(t, c.Close())
	})
}

// What a reconfiguration is refused for, in ZooKeeper's order.
func TestReconfigRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.SkipACL = false })
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		c := f.connect(1)
		for _, r := range []struct {
			change zk.Reconfiguration
			want   error
		}{
			{zk.Reconfiguration{Joining: public(specs(4)), Version: 7}, zk.ErrBadVersion},
			{zk.Reconfiguration{Joining: public([]membership.ServerSpec{{ID: 4, Peer: "zk-4:2888"}}), Version: -1}, zk.ErrBadArguments},
			{zk.Reconfiguration{Joining: public([]membership.ServerSpec{{ID: 4, Peer: "zk-1:2888", Client: "zk-4:1"}}), Version: -1}, zk.ErrBadArguments},
			{zk.Reconfiguration{Leaving: []int64{1, 2, 3}, Version: -1}, zk.ErrBadArguments},
			{zk.Reconfiguration{Members: public(specs(4, 5, 6)), Version: -1}, zk.ErrNewConfigNoQuorum},
			{zk.Reconfiguration{Leaving: []int64{3}, Version: -1}, zk.ErrNoAuth},
			{zk.Reconfiguration{Joining: public([]membership.ServerSpec{{ID: 999, Peer: "zk-999:2888"}}), Version: -1}, zk.ErrNoAuth},
		} {
			_, _, err := c.Reconfig(t.Context(), r.change)
			require.ErrorIs(t, err, r.want, "%+v", r.change)
		}
		require.NoError(t, c.Close())
	})
}

func TestReconfigDisabled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.ReconfigEnabled = false })
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		c := f.connect(2)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Leaving: []int64{3}, Version: -1})
		require.ErrorIs(t, err, zk.ErrReconfigDisabled)
		require.NoError(t, c.Sync(t.Context(), "/"))
		m, _, err := c.Config(t.Context())
		require.NoError(t, err)
		require.Equal(t, public(specs(1, 2, 3)), m.Servers)
		require.NoError(t, c.Close())
	})
}

// A majority waits for the others; started with Bootstrap after that, it begins without them.
func TestBootstrapLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		for _, bootstrap := range []bool{false, true} {
			for id := int64(1); id <= 2; id++ {
				f.start(id, bootstrap, specs(1, 2, 3)...)
			}
			if bootstrap {
				f.ready(1, 2)
				f.start(3, false, specs(1, 2, 3)...)
				f.ready(3)
				continue
			}
			time.Sleep(time.Minute)
			for id := int64(1); id <= 2; id++ {
				require.ErrorIs(t, f.servers[id].Health(), server.ErrNotServing)
				require.NoError(t, f.servers[id].Close())
			}
		}
	})
}

// A server that knows of nobody else, and has nothing, does not begin an ensemble of
// its own unless it is told to: the one that it was in may have grown.
func TestLostDiskOfTheFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		_, err := server.Start(t.Context(), servercfg.Config{ID: 1, Servers: specs(1), Peers: f.memory, ReconfigEnabled: true})
		require.ErrorIs(t, err, server.ErrNoState)
		_, err = server.Start(t.Context(), servercfg.Config{ID: 1, Servers: specs(1), Peers: f.memory})
		require.ErrorIs(t, err, server.ErrNoState)
	})
}

// The first server of an ensemble that has grown is started without ReconfigEnabled
// and with the file of its first day. It then is an ensemble again, and says so.
func TestReconfigDisabledAfterGrowth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var warned atomic.Int64
		enabled := true
		f := newFlock(t, func(c *servercfg.Config) {
			c.ReconfigEnabled = enabled
			c.Logger = slog.New(countingHandler{slog.DiscardHandler, "INCONSISTENT", &warned})
		})
		f.start(1, true, specs(1)...)
		f.start(2, false, specs(1, 2)...)
		f.ready(1, 2)
		c := f.connect(1)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(specs(2)), Version: -1})
		require.NoError(t, err)
		require.NoError(t, c.Close())
		for id := int64(1); id <= 2; id++ {
			require.NoError(t, f.servers[id].Close())
		}
		require.Zero(t, warned.Load())
		enabled = false
		f.start(2, false, specs(2, 1)...)
		require.Zero(t, warned.Load(), "the same servers")
		f.start(1, false, specs(1)...)
		require.EqualValues(t, 1, warned.Load())
	})
}

// A server that nobody has let in tries again all the time; the others' logs say so
// once a minute.
func TestRefusedServerIsToldOfOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var refused atomic.Int64
		log := slog.New(countingHandler{slog.DiscardHandler, "connection to the peer port refused", &refused})
		f := newFlock(t, func(c *servercfg.Config) {
			c.ReconfigEnabled = false
			if c.ID == 1 {
				c.Logger = log
			}
		})
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		f.start(4, false, specs(1, 2, 3, 4)...)
		f.start(5, false, specs(1, 2, 3, 5)...)
		time.Sleep(5*time.Minute - time.Second)
		require.EqualValues(t, 2*5, refused.Load())
	})
}

// countingHandler counts the records whose messages begin so.
type countingHandler struct {
	slog.Handler
	message string
	n       *atomic.Int64
}

func (countingHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h countingHandler) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h countingHandler) Handle(_ context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, h.message) {
		h.n.Add(1)
	}
	return nil
}

// Observers serve clients, are no part of a quorum, and are never elected.
func TestObservers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.ReconfigEnabled = false })
		list := specs(1, 2, 3, 4, 5)
		list[3].Observer, list[4].Observer = true, true
		for id := int64(1); id <= 5; id++ {
			f.start(id, true, list...)
		}
		f.ready(1, 2, 3, 4, 5)
		require.Equal(t, "observer", f.servers[5].Status().State)
		c := f.connect(5)
		_, err := c.Create(t.Context(), "/a", nil, zk.Ephemeral)
		require.NoError(t, err)
		leader := f.leader()
		require.LessOrEqual(t, leader, int64(3))
		admin := func(s *server.Server) string {
			w := httptest.NewRecorder()
			s.Reports().AdminHandler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "/commands/observers", nil))
			return w.Body.String()
		}
		time.Sleep(time.Second) // who is synchronized is counted each tick
		st := f.servers[leader].Stats()
		require.Equal(t, []int{4, 2, 2}, []int{st.Learners, st.SyncedFollowers, st.SyncedObservers})
		require.GreaterOrEqual(t, st.DiffsSent+st.SnapshotsSent, int64(4))
		require.Positive(t, st.LeaderElectionTime.Count)
		require.Positive(t, f.servers[5].Stats().LearnerCommits)
		require.Regexp(t, `"sid" : 4,(?s:.*)"sid" : 5,`, admin(f.servers[leader]))
		require.Contains(t, admin(f.servers[5]), `"observers" : [ ]`)
		require.NoError(t, f.servers[leader].Close())
		_, err = c.Create(t.Context(), "/b", nil, zk.Ephemeral)
		require.NoError(t, err, "two of three voters are a quorum")
		require.NoError(t, f.servers[f.leader()].Close())
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		_, err = c.Create(ctx, "/c", nil, zk.Persistent)
		require.Error(t, err, "one voter and two observers are none")
		cancel()
	})
}

// Two groups of three, of which one member each weighs nothing: a quorum takes
// both members with weight of both groups.
func TestGroupsAndWeights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		list := specs(1, 2, 3, 4, 5, 6)
		for i := range list {
			list[i].Group, list[i].Weight = int64(1+i/3), 1
		}
		list[2].Weight, list[5].Weight = 0, 0
		for id := int64(1); id <= 6; id++ {
			f.start(id, true, list...)
		}
		f.ready(1, 2, 3, 4, 5, 6)
		require.NotContains(t, []int64{3, 6}, f.leader(), "no weight, no election")
		c := f.connect(3)
		m, _, err := c.Config(t.Context())
		require.NoError(t, err)
		require.Equal(t, public(list), m.Servers)
		require.NoError(t, f.servers[6].Close())
		_, err = c.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		require.NoError(t, f.servers[1].Close())
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		_, err = c.Create(ctx, "/b", nil, zk.Persistent)
		require.Error(t, err)
		cancel()
	})
}

// anyHost is a server's network: 0.0.0.0 is the server itself, and one host is
// nobody for others.
type anyHost struct {
	zk.Network
	name, lost string
}

func (n anyHost) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return n.Network.Listen(ctx, network, strings.Replace(address, "0.0.0.0", n.name, 1))
}

func (n anyHost) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if strings.HasPrefix(address, n.lost) {
		return nil, errors.New("nobody is there")
	}
	return n.Network.DialContext(ctx, network, address)
}

// Each server's own line may say 0.0.0.0, as operators of Kubernetes write it: the
// others know better, also when that line has become the ensemble's configuration.
func TestOwnAddressIsAnyAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(cfg *servercfg.Config) {
			cfg.Peers, cfg.AllowInsecure = anyHost{cfg.Peers, fmt.Sprintf("zk-%d", cfg.ID), "0.0.0.0"}, true
		})
		for _, bootstrap := range []bool{true, false} {
			for id := range int64(3) {
				list := specs(1, 2, 3)
				list[id].Peer, list[id].Election = "0.0.0.0:2888", "0.0.0.0:3888"
				f.start(id+1, bootstrap, list...)
			}
			f.ready(1, 2, 3)
			c := f.connect(1, 2, 3)
			_, err := c.Create(t.Context(), "/a", nil, zk.Ephemeral)
			require.NoError(t, err)
			require.NoError(t, c.Close())
			for leader := range int64(3) { // each of them leads and is joined again
				require.NoError(t, f.servers[leader+1].Close())
				list := specs(1, 2, 3)
				list[leader].Peer, list[leader].Election = "0.0.0.0:2888", "0.0.0.0:3888"
				f.start(leader+1, false, list...)
				f.ready(1, 2, 3)
			}
			f.close()
		}
	})
}

// A server of several addresses hears its peers at each of them.
func TestSecondAddressOfAServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		f.edit = func(cfg *servercfg.Config) { cfg.Peers = anyHost{f.memory, "", "zk-1:"} }
		list := specs(1, 2)
		list[0].More = []membership.PeerAddress{{Peer: "zk-1-b:2888", Election: "zk-1-b:3888"}}
		f.start(1, true, list...)
		f.start(2, true, list...)
		f.ready(1, 2)
	})
}
