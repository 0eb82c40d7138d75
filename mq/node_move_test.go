package mq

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
	Network
	dialed *logText
}

func (d dialLog) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	_, _ = d.dialed.Write([]byte(" " + address))
	return d.Network.DialContext(ctx, network, address)
}

// copies returns machines at other hosts of the same network, with the disks as they are now.
func (m *machines) copies(hosts ...string) *machines {
	c := &machines{T: m.T, ctx: m.ctx, network: m.network, cfg: m.cfg, rng: m.rng}
	c.cfg.Hosts = hosts
	for id, disk := range m.disks {
		c.disks[id] = disk.CrashClone(m.rng)
	}
	m.Cleanup(func() { c.kill(1, 2, 3, 4, 5) })
	return c
}

// epochs are those of the running servers. An election changes them.
func (m *machines) epochs() (all []uint32) {
	for _, n := range m.nodes {
		if n != nil {
			all = append(all, n.Server().Status().Epoch)
		}
	}
	return all
}

// put writes a record to a new topic and a znode, both of that name.
func (m *machines) put(id int32, name string) {
	c, err := m.nodes[id].Connect(m.ctx)
	require.NoError(m, err)
	defer c.Close()
	require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: name, Partitions: 1}))
	p, err := c.NewProducer(ProducerConfig{})
	require.NoError(m, err)
	require.NoError(m, p.SendSync(m.ctx, &Record{Topic: name, Value: []byte(name)}))
	z, err := zk.Connect(m.ctx, m.nodes[id].ZookeeperConfig())
	require.NoError(m, err)
	defer z.Close()
	_, err = z.Create(m.ctx, "/put-"+name, nil, zk.Persistent)
	require.NoError(m, err)
}

// holds checks that a node's cluster has exactly what put has written under these names.
func (m *machines) holds(id int32, names ...string) {
	z, err := zk.Connect(m.ctx, m.nodes[id].ZookeeperConfig())
	require.NoError(m, err)
	defer z.Close()
	require.NoError(m, z.Sync(m.ctx, "/"))
	children, _, err := z.Children(m.ctx, "/")
	require.NoError(m, err)
	var found []string
	for _, child := range children {
		if name, ok := strings.CutPrefix(child, "put-"); ok {
			found = append(found, name)
		}
	}
	require.ElementsMatch(m, names, found)
	c, err := m.nodes[id].Connect(m.ctx)
	require.NoError(m, err)
	defer c.Close()
	for _, name := range names {
		k, err := c.NewConsumer(ConsumerConfig{Topics: []string{name}})
		require.NoError(m, err)
		var value string
		for r, err := range k.Records(m.ctx) {
			require.NoError(m, err)
			value = string(r.Value)
			break
		}
		require.Equal(m, name, value)
	}
}

// The copy is taken while the original runs, so it holds the registrations of the original's brokers.
func TestCopyOfNodesLeavesTheOriginalAlone(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.put(1, "before")
		l, epochs := m.load(), m.epochs()
		c, dialed := m.copies("x", "y", "z"), new(logText)
		var wg sync.WaitGroup
		for i, host := range c.cfg.Hosts {
			cfg := c.cfg
			cfg.ID, cfg.FS, cfg.Network = int32(i+1), c.disks[i+1], dialLog{m.network.Host(host), dialed}
			wg.Go(func() {
				var err error
				if c.nodes[cfg.ID], err = StartNode(m.ctx, cfg); err != nil {
					m.Error(err)
				}
			})
		}
		wg.Wait()
		require.False(m, m.Failed())
		c.ready(1, 2, 3)
		c.put(1, "copy")
		m.put(1, "original")
		require.NotRegexp(m, ` [abc]:`, dialed.String())
		require.Equal(m, epochs, m.epochs())
		c.holds(3, "before", "copy")
		m.holds(3, "before", "original")
		l.finish()

		// One of the original's directories has gone on, and must not bring its history into the copy.
		m.kill(1, 2, 3)
		for range 2 {
			m.start(2, 3)
			m.kill(2, 3)
		}
		c.kill(3)
		_, err := c.try(10*time.Second, 3, m.disks[3], c.cfg.Hosts...)
		require.ErrorContains(m, err, "another ensemble")
		c.holds(1, "before", "copy")
	})
}

// Copies that list hosts of the original get neither its votes nor a place in it, also while the nodes that they are
// copies of are down.
func TestPartialCopyOfNodes(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.put(1, "before")
		epochs := m.epochs()
		twin := m.copies("a", "b", "z")
		require.ErrorContains(m, twin.tryAll(time.Minute, 3), "another node runs under this id, at c:2888")
		require.Equal(m, epochs, m.epochs())

		c := m.copies("x", "y", "c")
		m.kill(1)
		require.ErrorIs(m, c.tryAll(15*time.Second, 1), context.DeadlineExceeded)
		m.kill(2)
		c.start(1, 2)
		require.ErrorIs(m, m.nodes[3].Health(), ErrNotServing)
		require.Zero(m, m.nodes[3].Server().Status().MovedAt)
		m.start(1, 2)
		m.put(3, "original")
		m.holds(3, "before", "original")
	})
}

func TestMajorityOfNodesMoves(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.put(1, "0")
		names := []string{"0"}
		move := func(name string, hosts []string, groups ...[]int32) {
			m.kill(1, 2, 3)
			m.cfg.Hosts = hosts
			for _, ids := range groups {
				m.start(ids...)
			}
			m.ready(1, 2, 3)
			m.put(1, name)
			names = append(names, name)
			m.holds(3, names...)
		}
		move("ports", []string{"a:9093", "b:9094", "c:9095"}, []int32{1, 2, 3})
		move("late", []string{"d", "e", "f"}, []int32{1, 2}, []int32{3})
		move("stayer-late", []string{"g", "h", "f"}, []int32{1, 2}, []int32{3})
		move("stayer-needed", []string{"i", "j", "f"}, []int32{1, 3}, []int32{2})
		m.kill(2)
		m.disks[2] = vfs.NewMem() // it replays every earlier identity and address
		m.start(2)
		m.ready(2)
		m.kill(1)
		m.holds(2, names...)
	})
}

// Power fails at any moment of a move.
func TestNodesMoveInChaos(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.put(1, "before")
		for round := range sim.Seeds(t, "0-1", "0-1") {
			m.kill(1, 2, 3)
			m.cfg.Hosts = slices.Clone(m.cfg.Hosts)
			for i := range m.cfg.Hosts[:2+round%2] {
				m.cfg.Hosts[i] += "x"
			}
			for i, host := range m.cfg.Hosts {
				m.network.Delay(host, m.cfg.Hosts[(i+1)%3], time.Duration(5+m.rng.IntN(10))*time.Millisecond)
			}
			for range 8 {
				_ = m.tryAll(time.Duration(m.rng.IntN(400))*time.Millisecond, 1, 2, 3)
				m.kill(1, 2, 3)
			}
			m.start(1, 2, 3)
			m.holds(int32(1+round%3), "before")
			ctx, cancel := context.WithTimeout(m.Context(), 3*time.Minute)
			m.Cleanup(cancel)
			m.ctx = ctx
		}
	})
}

func TestWaitingNodeNamesWhatItDials(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.kill(1, 2, 3)
		_, err := m.try(5*time.Second, 1, m.disks[1], "x", "y", "z")
		require.ErrorContains(m, err, "2 (y:2888), 3 (z:2888)")
		log := new(logText)
		m.cfg.Logger = log.logger()
		_, err = m.try(5*time.Second, 1, m.disks[1], "a", "y")
		require.ErrorContains(m, err, "2 (b:2888), 3 (c:2888)")
		require.Regexp(m, `level=WARN msg="a node that is not among the hosts still has a vote.* voter=3 address=c:2888`, log.String())
	})
}

// aliases is a host of a network in memory on which every host is also known as HOST.lan.
type aliases struct{ Network }

func (a aliases) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return a.Network.DialContext(ctx, network, strings.Replace(address, ".lan:", ":", 1))
}

func (a aliases) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return a.Network.Listen(ctx, network, strings.Replace(address, ".lan:", ":", 1))
}

// Lists that give the same machines other names are no move, whether a node has data, has lost it, or is new.
func TestNodesSpellTheirHostsDifferently(t *testing.T) {
	withMachines(t, func(m *machines) {
		start := func(id int32, hosts ...string) {
			m.cfg.Network = aliases{m.network.Host(strings.TrimSuffix(hosts[id-1], ".lan"))}
			var err error
			m.nodes[id], err = m.try(30*time.Second, id, m.disks[id], hosts...)
			require.NoError(m, err)
			require.Zero(m, m.nodes[id].Server().Status().MovedAt)
			m.ready(id)
		}
		m.cfg.Network = aliases{m.network}
		m.start(1, 2, 3)
		m.put(1, "before")
		m.kill(1)
		start(1, "a", "b.lan", "c.lan")
		m.kill(2)
		m.disks[2] = vfs.NewMem()
		start(2, "a.lan", "b", "c.lan")
		start(4, "a.lan", "b.lan", "c.lan", "d")
		for id := int32(1); id <= 4; id++ {
			m.kill(id)
			start(id, "a.lan", "b.lan", "c.lan", "d.lan")
		}
		m.holds(2, "before")
	})
}

// The first of the copy's hosts is the original's, whose broker has the same cluster id.
func TestClientOfACopyStaysInTheCopy(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.put(1, "before")
		c := m.copies("a", "y", "z")
		c.start(2, 3)
		client := surely(c.nodes[2].Connect(m.ctx))
		defer client.Close()
		for _, b := range surely(client.Cluster(m.ctx)).Brokers {
			require.Regexp(m, "y|z", b.Host)
		}
	})
}
