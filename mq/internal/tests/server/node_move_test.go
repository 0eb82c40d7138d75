//go:build integration

package server_test

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// logText collects a log.
type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (l *logText) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// dialLog is a host of a network in memory that records whom it dials.
type dialLog struct {
	mq.Network
	dialed *logText
}

func (d dialLog) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	_, _ = d.dialed.Write([]byte(" " + address))
	return d.Network.DialContext(ctx, network, address)
}

// copies returns machines at other hosts of the same network, with the disks as they are now.
func copies(m *harness.Machines, hosts ...string) *harness.Machines {
	c := &harness.Machines{T: m.T, Ctx: m.Ctx, Network: m.Network, Config: m.Config, Rand: m.Rand}
	c.Config.Hosts = hosts
	for id, disk := range m.Disks {
		c.Disks[id] = disk.CrashClone(m.Rand)
	}
	m.Cleanup(func() { c.Kill(1, 2, 3, 4, 5) })
	return c
}

// epochsOf are those of the running servers. An election changes them.
func epochsOf(m *harness.Machines) (all []uint32) {
	for _, n := range m.Nodes {
		if n != nil {
			all = append(all, n.Server().Status().Epoch)
		}
	}
	return all
}

// put writes a record to a new topic and a znode, both of that name.
func put(m *harness.Machines, id int32, name string) {
	c, err := m.Nodes[id].Connect(m.Ctx)
	require.NoError(m, err)
	defer c.Close()
	require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: name, Partitions: 1}))
	p, err := c.NewProducer(mq.ProducerConfig{})
	require.NoError(m, err)
	require.NoError(m, p.SendSync(m.Ctx, &mq.Record{Topic: name, Value: []byte(name)}))
	z, err := zk.Connect(m.Ctx, m.Nodes[id].ZookeeperConfig())
	require.NoError(m, err)
	defer z.Close()
	_, err = z.Create(m.Ctx, "/put-"+name, nil, zk.Persistent)
	require.NoError(m, err)
}

// holds checks that a node's cluster has exactly what put has written under these names.
func holds(m *harness.Machines, id int32, names ...string) {
	z, err := zk.Connect(m.Ctx, m.Nodes[id].ZookeeperConfig())
	require.NoError(m, err)
	defer z.Close()
	require.NoError(m, z.Sync(m.Ctx, "/"))
	children, _, err := z.Children(m.Ctx, "/")
	require.NoError(m, err)
	var found []string
	for _, child := range children {
		if name, ok := strings.CutPrefix(child, "put-"); ok {
			found = append(found, name)
		}
	}
	require.ElementsMatch(m, names, found)
	c, err := m.Nodes[id].Connect(m.Ctx)
	require.NoError(m, err)
	defer c.Close()
	for _, name := range names {
		k, err := c.NewConsumer(mq.ConsumerConfig{Topics: []string{name}})
		require.NoError(m, err)
		var value string
		for r, err := range k.Records(m.Ctx) {
			require.NoError(m, err)
			value = string(r.Value)
			break
		}
		require.Equal(m, name, value)
	}
}

// The copy is taken while the original runs, so it holds the registrations of the original's brokers.
func TestCopyOfNodesLeavesTheOriginalAlone(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		put(m, 1, "before")
		l, epochs := startLoad(m), epochsOf(m)
		c, dialed := copies(m, "x", "y", "z"), new(logText)
		var wg sync.WaitGroup
		for i, host := range c.Config.Hosts {
			cfg := c.Config
			cfg.ID, cfg.FS, cfg.Network = int32(i+1), c.Disks[i+1], dialLog{m.Network.Host(host), dialed}
			wg.Go(func() {
				var err error
				if c.Nodes[cfg.ID], err = mq.StartNode(m.Ctx, cfg); err != nil {
					m.Error(err)
				}
			})
		}
		wg.Wait()
		require.False(m, m.Failed())
		awaitReady(c, 1, 2, 3)
		put(c, 1, "copy")
		put(m, 1, "original")
		require.NotRegexp(m, ` [abc]:`, dialed.String())
		require.Equal(m, epochs, epochsOf(m))
		holds(c, 3, "before", "copy")
		holds(m, 3, "before", "original")
		l.finish()

		// One of the original's directories has gone on, and must not bring its history into the copy.
		m.Kill(1, 2, 3)
		for range 2 {
			m.Start(2, 3)
			m.Kill(2, 3)
		}
		c.Kill(3)
		_, err := c.Try(10*time.Second, 3, m.Disks[3], c.Config.Hosts...)
		require.ErrorContains(m, err, "another ensemble")
		holds(c, 1, "before", "copy")
	})
}

// Copies that list hosts of the original get neither its votes nor a place in it, also while the nodes that they are
// copies of are down.
func TestPartialCopyOfNodes(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		put(m, 1, "before")
		epochs := epochsOf(m)
		twin := copies(m, "a", "b", "z")
		require.ErrorContains(m, twin.TryAll(time.Minute, 3), "another node runs under this id, at c:2888")
		require.Equal(m, epochs, epochsOf(m))

		c := copies(m, "x", "y", "c")
		m.Kill(1)
		require.ErrorIs(m, c.TryAll(15*time.Second, 1), context.DeadlineExceeded)
		m.Kill(2)
		c.Start(1, 2)
		require.ErrorIs(m, m.Nodes[3].Health(), mq.ErrNotServing)
		require.Zero(m, m.Nodes[3].Server().Status().MovedAt)
		m.Start(1, 2)
		put(m, 3, "original")
		holds(m, 3, "before", "original")
	})
}

func TestMajorityOfNodesMoves(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		put(m, 1, "0")
		names := []string{"0"}
		move := func(name string, hosts []string, groups ...[]int32) {
			m.Kill(1, 2, 3)
			m.Config.Hosts = hosts
			for _, ids := range groups {
				m.Start(ids...)
			}
			awaitReady(m, 1, 2, 3)
			put(m, 1, name)
			names = append(names, name)
			holds(m, 3, names...)
		}
		move("ports", []string{"a:9093", "b:9094", "c:9095"}, []int32{1, 2, 3})
		move("late", []string{"d", "e", "f"}, []int32{1, 2}, []int32{3})
		move("stayer-late", []string{"g", "h", "f"}, []int32{1, 2}, []int32{3})
		move("stayer-needed", []string{"i", "j", "f"}, []int32{1, 3}, []int32{2})
		m.Kill(2)
		m.Disks[2] = vfs.NewMem() // it replays every earlier identity and address
		m.Start(2)
		awaitReady(m, 2)
		m.Kill(1)
		holds(m, 2, names...)
	})
}

// Power fails at any moment of a move.
func TestNodesMoveInChaos(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		put(m, 1, "before")
		for round := range sim.Seeds(t, "0-1", "0-1") {
			m.Kill(1, 2, 3)
			m.Config.Hosts = slices.Clone(m.Config.Hosts)
			for i := range m.Config.Hosts[:2+round%2] {
				m.Config.Hosts[i] += "x"
			}
			for i, host := range m.Config.Hosts {
				m.Network.Delay(host, m.Config.Hosts[(i+1)%3], time.Duration(5+m.Rand.IntN(10))*time.Millisecond)
			}
			for range 8 {
				_ = m.TryAll(time.Duration(m.Rand.IntN(400))*time.Millisecond, 1, 2, 3)
				m.Kill(1, 2, 3)
			}
			m.Start(1, 2, 3)
			holds(m, int32(1+round%3), "before")
			ctx, cancel := context.WithTimeout(m.Context(), 3*time.Minute)
			m.Cleanup(cancel)
			m.Ctx = ctx
		}
	})
}

func TestWaitingNodeNamesWhatItDials(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		m.Kill(1, 2, 3)
		_, err := m.Try(5*time.Second, 1, m.Disks[1], "x", "y", "z")
		require.ErrorContains(m, err, "2 (y:2888), 3 (z:2888)")
		log := new(logText)
		m.Config.Logger = log.logger()
		_, err = m.Try(5*time.Second, 1, m.Disks[1], "a", "y")
		require.ErrorContains(m, err, "2 (b:2888), 3 (c:2888)")
		require.Regexp(m, `level=WARN msg="a node that is not among the hosts still has a vote.* voter=3 address=c:2888`, log.String())
	})
}

// aliases is a host of a network in memory on which every host is also known as HOST.lan.
type aliases struct{ mq.Network }

func (a aliases) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return a.Network.DialContext(ctx, network, strings.Replace(address, ".lan:", ":", 1))
}

func (a aliases) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return a.Network.Listen(ctx, network, strings.Replace(address, ".lan:", ":", 1))
}

// Lists that give the same machines other names are no move, whether a node has data, has lost it, or is new.
func TestNodesSpellTheirHostsDifferently(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		start := func(id int32, hosts ...string) {
			m.Config.Network = aliases{m.Network.Host(strings.TrimSuffix(hosts[id-1], ".lan"))}
			var err error
			m.Nodes[id], err = m.Try(30*time.Second, id, m.Disks[id], hosts...)
			require.NoError(m, err)
			require.Zero(m, m.Nodes[id].Server().Status().MovedAt)
			awaitReady(m, id)
		}
		m.Config.Network = aliases{m.Network}
		m.Start(1, 2, 3)
		put(m, 1, "before")
		m.Kill(1)
		start(1, "a", "b.lan", "c.lan")
		m.Kill(2)
		m.Disks[2] = vfs.NewMem()
		start(2, "a.lan", "b", "c.lan")
		start(4, "a.lan", "b.lan", "c.lan", "d")
		for id := int32(1); id <= 4; id++ {
			m.Kill(id)
			start(id, "a.lan", "b.lan", "c.lan", "d.lan")
		}
		holds(m, 2, "before")
	})
}

// The first of the copy's hosts is the original's, whose broker has the same cluster id.
func TestClientOfACopyStaysInTheCopy(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		put(m, 1, "before")
		c := copies(m, "a", "y", "z")
		c.Start(2, 3)
		client := harness.Must(c.Nodes[2].Connect(m.Ctx))
		defer client.Close()
		for _, b := range harness.Must(client.Cluster(m.Ctx)).Brokers {
			require.Regexp(m, "y|z", b.Host)
		}
	})
}
