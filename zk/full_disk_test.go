package zk

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// smallEnsemble is three servers whose disks have 20 MiB each.
type smallEnsemble struct {
	*testing.T
	ctx     context.Context
	network *MemoryNetwork
	disks   [3]*vfs.Mem
	servers [3]*Server
	client  *Client
	tune    func(*Config) // from the next start on
}

func withSmallEnsemble(t *testing.T, fn func(e *smallEnsemble)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		e := &smallEnsemble{T: t, ctx: ctx, network: NewMemoryNetwork(), tune: func(*Config) {}}
		for i := range e.disks {
			e.disks[i] = vfs.NewMem()
			e.disks[i].SetCapacity(20 << 20)
		}
		e.start()
		defer e.stop()
		fn(e)
	})
}

func (e *smallEnsemble) start() {
	specs := []ServerSpec{{ID: 1, Peer: "1:2888"}, {ID: 2, Peer: "2:2888"}, {ID: 3, Peer: "3:2888"}}
	var err error
	for i, disk := range e.disks {
		cfg := Config{
			ID: int64(i + 1), Servers: specs, Peers: e.network, FS: disk, DataDir: "data", Bootstrap: true, TickTime: 200 * time.Millisecond,
			Clients: []Endpoint{{Network: e.network, Address: fmt.Sprint(i+1, ":2181")}},
		}
		e.tune(&cfg)
		e.servers[i], err = StartServer(e.ctx, cfg)
		require.NoError(e, err)
	}
	e.client, err = Connect(e.ctx, ClientConfig{Servers: []string{"1:2181"}, Network: e.network})
	require.NoError(e, err)
}

// stop also requires that every server has kept running.
func (e *smallEnsemble) stop() {
	e.client.Abandon()
	for _, s := range e.servers {
		require.NoError(e, s.Err())
		require.NoError(e, s.Close())
	}
}

func (e *smallEnsemble) restart(tune func(*Config)) {
	e.stop()
	e.tune = tune
	e.start()
}

func (e *smallEnsemble) connect(server int, reserved bool) (*Client, error) {
	ctx, cancel := context.WithTimeout(e.ctx, 3*time.Second)
	defer cancel()
	return Connect(ctx, ClientConfig{Servers: []string{fmt.Sprint(server, ":2181")}, Network: e.network, Reserved: reserved})
}

// fill creates znodes of a size, sixteen at a time, until all are refused in three rounds with pauses between them. A
// refusal can itself let a compaction finish, and so make space for the next round.
func (e *smallEnsemble) fill(size int) (paths []string) {
	var mu sync.Mutex
	for refused := 0; refused < 3; testwait.Sleep(2 * time.Second) {
		before := len(paths)
		var wg sync.WaitGroup
		for range 16 {
			wg.Go(func() {
				path, err := e.client.Create(e.ctx, "/n", make([]byte, size), PersistentSequential)
				for ; err == nil; path, err = e.client.Create(e.ctx, "/n", make([]byte, size), PersistentSequential) {
					mu.Lock()
					paths = append(paths, path)
					mu.Unlock()
				}
				if !errors.Is(err, ErrQuotaExceeded) {
					e.Error(err)
				}
			})
		}
		wg.Wait()
		refused++
		if len(paths) > before {
			refused = 0
		}
	}
	return paths
}

func TestClientsFillTheDisksWithZnodes(t *testing.T) {
	withSmallEnsemble(t, func(e *smallEnsemble) {
		require.NoError(e, e.client.EnsurePath(e.ctx, "/kafka/admin/delete_topics"))
		paths := e.fill(500_000)
		require.Greater(e, len(paths), 8, "a good part of the disk is usable")
		e.fill(1000)
		require.ErrorContains(e, e.servers[0].Health(), "disk is full")

		e.stop()
		e.start()
		data, _, err := e.client.Get(e.ctx, paths[0])
		require.NoError(e, err)
		require.Len(e, data, 500_000)
		_, err = e.client.Multi(e.ctx, CreateOp("/more", data, Persistent))
		require.ErrorIs(e, err, ErrQuotaExceeded)
		require.NoError(e, e.client.EnsurePath(e.ctx, "/kafka/admin/delete_topics"))
		_, err = e.client.Create(e.ctx, "/kafka/admin/delete_topics/t", make([]byte, 2000), Persistent)
		require.NoError(e, err, "a broker can delete a topic")

		for _, path := range paths {
			require.NoError(e, e.client.Delete(e.ctx, path, AnyVersion))
		}
		testwait.Sleep(3 * time.Second)
		for _, disk := range e.disks {
			_, free, err := vfs.Space(disk, "data")
			require.NoError(e, err)
			require.Greater(e, free, int64(5<<20), "the space is given back")
		}
		_, err = e.client.Create(e.ctx, "/more", data, Persistent)
		require.NoError(e, err)
	})
}

// Another program has filled the disks. The servers write many times their reserve, by compacting their logs.
func TestWritesGoOnOnFullDisks(t *testing.T) {
	withSmallEnsemble(t, func(e *smallEnsemble) {
		_, err := e.client.Create(e.ctx, "/status", nil, Persistent)
		require.NoError(e, err)
		for _, disk := range e.disks {
			disk.Fill()
		}
		for range 600 {
			_, err := e.client.Set(e.ctx, "/status", make([]byte, 10_000), AnyVersion)
			require.NoError(e, err)
			testwait.Sleep(50 * time.Millisecond)
		}
		e.stop()
		e.start()
		_, stat, err := e.client.Get(e.ctx, "/status")
		require.NoError(e, err)
		require.EqualValues(e, 600, stat.Version)
	})
}

// Without purging the log is never freed. Whatever a client repeats, the servers keep some of their reserves.
func TestClientsCannotUseUpTheReserveWithoutPurging(t *testing.T) {
	withSmallEnsemble(t, func(e *smallEnsemble) {
		e.restart(func(c *Config) { c.PurgeInterval = -1 })
		require.NoError(e, e.client.EnsurePath(e.ctx, "/brokers/ids"))
		for _, disk := range e.disks {
			disk.Fill()
		}
		testwait.Sleep(2 * time.Second) // the followers have reported it
		paths := e.fill(100_000)
		e.fill(1000)
		before := e.servers[0].Status().Zxid
		for range 10 {
			_, err := e.client.Create(e.ctx, "/more", make([]byte, 1000), Persistent)
			require.ErrorIs(e, err, ErrQuotaExceeded)
		}
		require.Equal(e, before, e.servers[0].Status().Zxid, "a refusal takes no entry")

		absent := "/" + strings.Repeat("x", 50_000)
		for range 100 {
			require.Error(e, e.client.Delete(e.ctx, absent, AnyVersion))
		}
		require.NoError(e, e.client.EnsurePath(e.ctx, "/brokers/ids"))
		e.restart(e.tune)
		_, err := e.client.Create(e.ctx, "/brokers/ids/1", nil, Ephemeral)
		require.NoError(e, err)
		require.NoError(e, e.client.Delete(e.ctx, paths[0], AnyVersion))
	})
}

func TestTreeBytesMax(t *testing.T) {
	withSmallEnsemble(t, func(e *smallEnsemble) {
		_, err := e.client.Create(e.ctx, "/old", make([]byte, 200_000), Persistent)
		require.NoError(e, err)
		e.restart(func(c *Config) { c.TreeBytesMax = 100_000 })
		_, err = e.client.Create(e.ctx, "/new", nil, Persistent)
		require.ErrorContains(e, err, "TreeBytesMax")
		_, err = e.client.SetACL(e.ctx, "/old", AnyVersion, ACL{Perms: PermAll, ID: ID{Scheme: "digest", ID: strings.Repeat("u", 1000) + ":x"}})
		require.ErrorIs(e, err, ErrQuotaExceeded)
		require.NoError(e, e.client.EnsurePath(e.ctx, "/controller"), "brokers go on with a tree that was too large before")

		for server := 1; server <= 3; server++ { // responses keep their order, at the leader and at followers
			c, err := e.connect(server, false)
			require.NoError(e, err)
			defer c.Abandon()
			results := make(chan OpResult, 30)
			for range 10 {
				for _, op := range []Op{SetOp("/controller", nil, AnyVersion), CreateOp("/new", nil, Persistent), GetOp("/controller")} {
					c.Go(e.ctx, op, func(r OpResult) { results <- r })
				}
			}
			for range 10 {
				set, create, get := <-results, <-results, <-results
				require.NoError(e, errors.Join(set.Err, get.Err))
				require.ErrorIs(e, create.Err, ErrQuotaExceeded)
				require.Equal(e, set.Stat.Version, get.Stat.Version)
			}
		}
		require.NoError(e, e.client.Delete(e.ctx, "/old", AnyVersion))
		// A follower may respond before the leader has counted a write, so through it more than 16 could be in flight.
		e.client.Abandon()
		e.client, err = e.connect(int(e.servers[0].Status().Leader), false)
		require.NoError(e, err)
		require.InDelta(e, 75, len(e.fill(1000)), 16)
	})
}

func TestReservedClientGetsPastTheLimits(t *testing.T) {
	for _, limit := range []func(*Config){func(c *Config) { c.ConnectionsMax = 1 }, func(c *Config) { c.SessionsMax = 1 }} {
		withSmallEnsemble(t, func(e *smallEnsemble) {
			require.NoError(e, e.client.Close())
			e.restart(limit)
			_, err := e.connect(1, false)
			require.Error(e, err)
			broker, err := e.connect(1, true)
			require.NoError(e, err)
			require.NoError(e, broker.Close())
		})
	}
}

// Servers that allow each other a long silence do not wait for TCP's retransmissions either.
func TestLongSyncLimitDoesNotDelayHealing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, hosts := memnet.New(), []string{"1", "2", "3"}
		network.BackOff()
		specs := []ServerSpec{{ID: 1, Peer: "1:2888"}, {ID: 2, Peer: "2:2888"}, {ID: 3, Peer: "3:2888"}}
		for i, host := range hosts {
			s, err := StartServer(t.Context(), Config{
				ID: int64(i + 1), Servers: specs, Peers: network.Host(host), Bootstrap: true, SyncLimit: 30,
				Clients: []Endpoint{{Network: network.Host(host), Address: host + ":2181"}},
			})
			require.NoError(t, err)
			defer s.Close()
		}
		c, err := Connect(t.Context(), ClientConfig{Servers: []string{"1:2181"}, Network: network.Host("app"), SessionTimeout: 40 * time.Second})
		require.NoError(t, err)
		defer c.Abandon()
		for _, host := range hosts {
			network.Isolate(host, hosts...)
		}
		testwait.Sleep(16 * time.Second)
		network.Heal()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		require.NoError(t, c.EnsurePath(ctx, "/healed"))
		for _, host := range hosts {
			other, err := Connect(ctx, ClientConfig{Servers: []string{host + ":2181"}, Network: network.Host("app")})
			require.NoError(t, err, "server %s has not rejoined", host)
			other.Abandon()
		}
	})
}
