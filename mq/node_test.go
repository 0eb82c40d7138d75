package mq

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// machines are nodes in memory.
type machines struct {
	*testing.T
	ctx     context.Context
	network *zk.MemoryNetwork
	cfg     NodeConfig
	rng     *rand.Rand
	disks   [6]*vfs.Mem
	nodes   [6]*Node
}

func withMachines(t *testing.T, fn func(m *machines)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		log, mute := testwatch.Logger(t)
		m := &machines{T: t, ctx: ctx, network: zk.NewMemoryNetwork(), rng: rand.New(rand.NewPCG(1, 1))}
		m.cfg = NodeConfig{Hosts: []string{"a", "b", "c"}, DataDir: "data", Network: m.network, Logger: log}
		for id := range m.disks {
			m.disks[id] = vfs.NewMem()
		}
		t.Cleanup(func() {
			mute()
			m.kill(0, 1, 2, 3, 4, 5)
		})
		fn(m)
	})
}

func (m *machines) try(limit time.Duration, id int32, disk *vfs.Mem, hosts ...string) (*Node, error) {
	ctx, cancel := context.WithTimeout(m.ctx, limit)
	defer cancel()
	cfg := m.cfg
	cfg.ID, cfg.FS, cfg.Hosts = id, disk, hosts
	return StartNode(ctx, cfg)
}

// tryAll concurrently starts those of the nodes that are not running.
func (m *machines) tryAll(limit time.Duration, ids ...int32) error {
	errs := make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		if m.nodes[id] == nil {
			wg.Go(func() { m.nodes[id], errs[i] = m.try(limit, id, m.disks[id], m.cfg.Hosts...) })
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (m *machines) start(ids ...int32) { require.NoError(m, m.tryAll(time.Minute, ids...)) }

func (m *machines) startAlone() {
	var err error
	m.nodes[1], err = m.try(time.Minute, 1, m.disks[1], "a")
	require.NoError(m, err)
}

func (m *machines) ready(ids ...int32) {
	for _, id := range ids {
		require.NoError(m, m.nodes[id].Ready(m.ctx))
	}
}

// kill is a power failure.
func (m *machines) kill(ids ...int32) {
	for _, id := range ids {
		if n := m.nodes[id]; n != nil {
			require.NoError(m, n.Close())
			require.ErrorIs(m, n.Health(), ErrClosed)
			m.nodes[id], m.disks[id] = nil, m.disks[id].CrashClone(m.rng)
		}
	}
}

// nodeLoad writes numbers in transactions, and a group reads and commits them. Its client knows only the first host.
type nodeLoad struct {
	*Client
	m          *machines
	stop       atomic.Bool
	writer     sync.WaitGroup
	sent, read atomic.Int64
	longest    atomic.Int64 // of a transaction
}

func (m *machines) load() *nodeLoad {
	c, err := Connect(m.ctx, ClientConfig{Seeds: []string{"a:9092"}, Network: m.network, TLS: m.cfg.TLS})
	require.NoError(m, err)
	l := &nodeLoad{Client: c, m: m}
	require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 3}))
	p, err := c.NewProducer(ProducerConfig{TransactionalID: "load"})
	require.NoError(m, err)
	k, err := c.NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}, Isolation: ReadCommitted, AutoCommitInterval: time.Second})
	require.NoError(m, err)
	m.Cleanup(func() { _ = c.Close(); l.writer.Wait() })
	l.writer.Go(func() {
		for ; !l.stop.Load(); l.sent.Add(1) {
			began, key := time.Now(), fmt.Append(nil, l.sent.Load())
			if err := p.Transact(m.ctx, func(tx *Transaction) error { return tx.Send(&Record{Topic: "t", Key: key}) }); err != nil {
				m.Error(err)
				return
			}
			l.longest.Store(max(l.longest.Load(), int64(time.Since(began))))
			time.Sleep(100 * time.Millisecond) // virtual
		}
	})
	go func() {
		for _, err := range k.Records(m.ctx) {
			if err == nil {
				l.read.Add(1)
			}
		}
	}()
	l.goesOn()
	return l
}

func (l *nodeLoad) goesOn() {
	want := l.sent.Load() + 10
	testwait.Until(l.m.T, "the load stands still", func() bool { return l.sent.Load() >= want && l.read.Load() >= want })
}

// finish checks that every number was read exactly once.
func (l *nodeLoad) finish() {
	l.goesOn()
	l.stop.Store(true)
	l.writer.Wait()
	k, err := l.NewConsumer(ConsumerConfig{Topics: []string{"t"}, Isolation: ReadCommitted})
	require.NoError(l.m, err)
	seen := map[string]bool{}
	for r, err := range k.Records(l.m.ctx) {
		require.NoError(l.m, err)
		require.False(l.m, seen[string(r.Key)], "%s twice", r.Key)
		seen[string(r.Key)] = true
		if len(seen) == int(l.sent.Load()) {
			return
		}
	}
	l.m.Fatalf("%d of %d records", len(seen), l.sent.Load())
}

func (m *machines) voters(id int32) (n int) {
	for _, s := range m.nodes[id].Server().Membership().Servers {
		if !s.Observer {
			n++
		}
	}
	return n
}

func TestNodesAreKilledAndReplaced(t *testing.T) {
	withMachines(t, func(m *machines) {
		err := m.tryAll(3*time.Second, 1, 2)
		require.ErrorIs(m, err, context.DeadlineExceeded)
		require.ErrorContains(m, err, "c:2888", "a new cluster waits for all")
		m.start(1, 2, 3)
		l := m.load()
		for id := int32(1); id <= 3; id++ {
			m.kill(id)
			l.goesOn()
			m.start(id)
			m.ready(id)
			m.kill(id)
			m.disks[id] = vfs.NewMem()
			m.start(id)
			m.ready(id)
		}
		m.kill(1, 2, 3)
		m.start(2, 3)
		l.finish()
		require.NoError(m, m.nodes[2].Shutdown(m.ctx))
		testwait.Until(m.T, "no quorum", func() bool { return errors.Is(m.nodes[3].Health(), ErrNotServing) })
		began := time.Now()
		require.NoError(m, m.nodes[3].Shutdown(m.ctx))
		require.Less(m, time.Since(began), 3*time.Second, "virtual time: it waits for no quorum")
	})
}

func TestNodesMove(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		l := m.load()
		_, err := m.try(time.Minute, 3, vfs.NewMem(), "a", "b", "twin")
		require.ErrorContains(m, err, "another node runs under this id, at c:2888")
		m.kill(3)
		m.cfg.Hosts, m.disks[3] = []string{"a", "b", "d:9093"}, vfs.NewMem()
		m.start(3)
		m.ready(3)
		m.kill(2)
		m.cfg.Hosts = []string{"a", "e:9094", "d:9093"}
		m.start(2) // with its data
		m.ready(2)
		m.kill(1)
		l.finish()
	})
}

func TestGrowthNamesTopicsWithOneReplica(t *testing.T) {
	for factor, warnings := range map[int16]int{0: 0, 1: 1} {
		withMachines(t, func(m *machines) {
			var log testlog.Buffer
			m.cfg.Logger = log.Logger()
			m.cfg.Broker.DefaultReplicationFactor = factor
			m.startAlone()
			c, err := m.nodes[1].Connect(m.ctx)
			require.NoError(m, err)
			defer c.Close()
			require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "orders"}))

			m.start(2, 3)
			m.ready(1, 2, 3)
			synctest.Wait()
			require.Equal(m, warnings, log.Count("first=[orders]"))
		})
	}
}

// No request of this client fails while the cluster grows, so no error tells it of the other nodes.
func TestQuietClientOutlivesTheFirstNode(t *testing.T) {
	for phase := range time.Duration(4) {
		withMachines(t, func(m *machines) {
			m.startAlone()
			time.Sleep(phase * 250 * time.Millisecond) // virtual
			c, err := Connect(m.ctx, ClientConfig{Seeds: []string{"a:9092"}, Network: m.network})
			require.NoError(m, err)
			defer c.Close()
			require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
			p, err := c.NewProducer(ProducerConfig{})
			require.NoError(m, err)
			require.NoError(m, p.SendSync(m.ctx, &Record{Topic: "t"}))
			m.start(2, 3)
			m.ready(3)
			m.kill(1)
			require.NoError(m, p.SendSync(m.ctx, &Record{Topic: "t"}))
		})
	}
}

func TestNodesGrow(t *testing.T) {
	ca := testcert.New(t.TempDir())
	stores := TLSStores{KeyStore: ca.Issue("node", "a", "b", "c", "d", "e"), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}
	withMachines(t, func(m *machines) {
		m.cfg.TLS = loaded(m.T, stores)
		m.startAlone()
		m.ready(1)
		l := m.load()
		require.NoError(m, l.CreateTopic(m.ctx, TopicSpec{Name: "wide", Partitions: 150}))
		m.start(2)
		l.goesOn()
		require.Equal(m, 1, m.voters(1), "two voters would both have to run")
		m.start(3)
		m.ready(1)
		require.Equal(m, 3, m.voters(1))
		require.Less(m, time.Duration(l.longest.Load()), 2*time.Second, "virtual time")
		require.Zero(m, m.nodes[1].Broker().Stats().SessionsExpired)
		for _, r := range m.nodes[1].Broker().Stats().Replicas {
			require.Equal(m, 3, r.InSync, r.Topic)
		}
		require.NoError(m, l.CreateTopic(m.ctx, TopicSpec{Name: "single", Assignment: [][]int32{{2}}}))
		m.kill(1)
		l.goesOn()

		m.disks[1] = vfs.NewMem()
		_, err := m.try(time.Minute, 1, m.disks[1], "a")
		require.ErrorContains(m, err, "list all hosts")
		m.cfg.Hosts = []string{"a", "b", "c", "d", "e"}
		m.start(1, 4, 5)
		m.ready(1, 4, 5)
		require.Equal(m, 5, m.voters(1))
		single, err := l.DescribeTopic(m.ctx, "single")
		require.NoError(m, err)
		require.Len(m, single.Partitions[0].Replicas, 1)
		m.kill(2, 5)
		l.finish()
	})
}

// Starts are cut short, and power fails, at any moment of the growth.
func TestNodesGrowInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0-1") {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			withMachines(t, func(m *machines) {
				m.rng = rand.New(rand.NewPCG(seed, 0))
				m.startAlone()
				l := m.load()
				for _, pair := range []string{"ab", "ac", "bc"} {
					m.network.Delay(pair[:1], pair[1:], time.Duration(m.rng.IntN(10))*time.Millisecond)
				}
				for range 5 {
					_ = m.tryAll(time.Duration(m.rng.IntN(1500))*time.Millisecond, 1, 2, 3)
					time.Sleep(time.Duration(m.rng.IntN(700)) * time.Millisecond) // virtual
					m.kill(1+m.rng.Int32N(3), 1+m.rng.Int32N(5))
				}
				m.start(1, 2, 3)
				m.ready(1, 2, 3)
				m.kill(1)
				l.finish()
			})
		})
	}
}

// A program that began with StartCluster keeps its data, and a single node may move.
func TestNodeOnTheDirectoryOfACluster(t *testing.T) {
	withMachines(t, func(m *machines) {
		c := startTestCluster(m.ctx, m.T, ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.disks[1]})
		id := c.Broker(1).ClusterID()
		require.NoError(m, c.Shutdown(m.ctx))
		_, err := m.try(time.Minute, 2, m.disks[1], "a", "b")
		require.ErrorContains(m, err, "mq-1 is not the data of node 2")
		n, err := m.try(time.Minute, 1, m.disks[1], "before:9099")
		require.NoError(m, err)
		require.NoError(m, n.Shutdown(m.ctx))
		m.start(1, 2, 3)
		m.ready(3)
		require.Equal(m, id, m.nodes[3].Broker().ClusterID())

		require.NoError(m, m.nodes[1].Server().Close())
		<-m.nodes[1].Done()
		require.ErrorIs(m, m.nodes[1].Err(), zk.ErrServerClosed)
		require.ErrorIs(m, m.nodes[1].Broker().Err(), ErrClosed)
		m.nodes[1] = nil
	})
}

// The certificate authority changes while nodes run. They must dial a restarted node with their new certificates.
func TestNodesRenewCertificates(t *testing.T) {
	old, next := testcert.New(t.TempDir()), testcert.New(t.TempDir())
	keys, renewed := old.Issue("node", "a", "b", "c"), next.Issue("node", "a", "b", "c")
	var both strings.Builder
	for _, file := range []string{old.File, next.File} {
		pem, err := os.ReadFile(file)
		require.NoError(t, err)
		both.WriteString(string(pem))
	}
	withMachines(t, func(m *machines) {
		m.cfg.TLS = loaded(m.T, TLSStores{KeyStore: keys, TrustStorePEM: both.String(), ClientAuth: tls.RequireAndVerifyClientCert})
		m.start(1, 2, 3)
		require.NoError(m, os.Rename(renewed, keys))
		m.kill(1)
		m.cfg.TLS = loaded(m.T, TLSStores{KeyStore: keys, TrustStore: next.File, ClientAuth: tls.RequireAndVerifyClientCert})
		m.start(1)
	})
}

func TestNodesCompleteInternalTopics(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		require.NoError(m, m.nodes[3].Shutdown(m.ctx))
		m.kill(3)
		l := m.load()
		m.start(3)
		m.ready(3)
		topics := m.nodes[3].Broker().Stats().Topics
		require.Contains(m, topics, "__consumer_offsets")
		require.Contains(m, topics, "__transaction_state")
		l.finish()
	})
}

// A new release creates its topics during the deploy, while a node is down. That must not cost a replica for good.
func TestTopicOfADeployGetsThreeReplicas(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		require.NoError(m, m.nodes[3].Shutdown(m.ctx))
		m.kill(3)
		c := m.through(1)
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "two", Replicas: 2}))
		q := surely(c.NewQueue(QueueConfig{Name: "workers", Topic: "jobs"}))
		defer q.Close()
		require.NoError(m, q.Send(m.ctx, &Message{Value: []byte("job")}))
		l := m.load()
		m.start(3)
		m.ready(3)
		require.Len(m, replicasOf(m, c, "t"), 3)
		require.Len(m, replicasOf(m, c, "jobs"), 3)
		require.Equal(m, map[int32]int{1: 1, 2: 1}, replicasOf(m, c, "two"))
		l.finish()

		require.NoError(m, c.RemoveNode(m.ctx, 3))
		m.removed(3)
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "later"}))
		require.Equal(m, map[int32]int{1: 1, 2: 1}, replicasOf(m, c, "later"), "a removed node does not count")
	})
}

func TestNodesWithoutAMajority(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.cfg.Server.Bootstrap = true
		m.start(1, 2)
		m.cfg.Server.Bootstrap = false
		m.start(3)
		m.ready(1, 2, 3)
		l := m.load()
		m.kill(1, 2, 3)
		m.disks[1], m.disks[2] = vfs.NewMem(), vfs.NewMem()
		require.ErrorIs(m, m.tryAll(3*time.Second, 1, 2, 3), context.DeadlineExceeded)
		_, err := zk.Recover(zk.Config{ID: 3, Servers: []zk.ServerSpec{{ID: 3, Peer: "localhost:0"}}, DataDir: "data/zk-3", FS: m.disks[3]})
		require.NoError(m, err)
		m.start(1, 2, 3)
		m.ready(1, 2, 3)
		l.finish()
	})
}

// After all nodes restart, there is a moment when they respond but none is registered. The client's only seed may stay
// down.
func TestClientOutlivesAnEmptyListOfBrokers(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		c, err := Connect(m.ctx, ClientConfig{Seeds: []string{"a"}, Network: m.network, RetryBackoff: time.Millisecond, RetryBackoffMax: 8 * time.Millisecond})
		require.NoError(m, err)
		defer c.Close()
		m.kill(1, 2, 3)
		go func() {
			for c.cluster.Refresh(m.ctx) == nil { // so as not to miss the moment
			}
		}()
		m.start(2, 3)
		ctx, cancel := context.WithTimeout(m.ctx, time.Second)
		defer cancel()
		require.NoError(m, c.cluster.Refresh(ctx), "the client knows %v", c.cluster.View().Brokers)
	})
}
