//go:build integration

package server_test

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
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

func startAlone(m *harness.Machines) {
	var err error
	m.Nodes[1], err = m.Try(time.Minute, 1, m.Disks[1], "a")
	require.NoError(m, err)
}

func awaitReady(m *harness.Machines, ids ...int32) {
	for _, id := range ids {
		require.NoError(m, m.Nodes[id].Ready(m.Ctx))
	}
}

// nodeLoad writes numbers in transactions, and a group reads and commits them. Its client knows only the first host.
type nodeLoad struct {
	*mq.Client
	m          *harness.Machines
	stop       atomic.Bool
	writer     sync.WaitGroup
	sent, read atomic.Int64
	longest    atomic.Int64 // of a transaction
}

func startLoad(m *harness.Machines) *nodeLoad {
	c, err := mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{"a:9092"}, Network: m.Network, TLS: m.Config.TLS})
	require.NoError(m, err)
	l := &nodeLoad{Client: c, m: m}
	require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 3}))
	p, err := c.NewProducer(mq.ProducerConfig{TransactionalID: "load"})
	require.NoError(m, err)
	k, err := c.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, Isolation: mq.ReadCommitted, AutoCommitInterval: time.Second})
	require.NoError(m, err)
	m.Cleanup(func() { _ = c.Close(); l.writer.Wait() })
	l.writer.Go(func() {
		for ; !l.stop.Load(); l.sent.Add(1) {
			began, key := time.Now(), fmt.Append(nil, l.sent.Load())
			if err := p.Transact(m.Ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "t", Key: key}) }); err != nil {
				m.Error(err)
				return
			}
			l.longest.Store(max(l.longest.Load(), int64(time.Since(began))))
			time.Sleep(100 * time.Millisecond) // virtual
		}
	})
	go func() {
		for _, err := range k.Records(m.Ctx) {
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
	k, err := l.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}, Isolation: mq.ReadCommitted})
	require.NoError(l.m, err)
	seen := map[string]bool{}
	for r, err := range k.Records(l.m.Ctx) {
		require.NoError(l.m, err)
		require.False(l.m, seen[string(r.Key)], "%s twice", r.Key)
		seen[string(r.Key)] = true
		if len(seen) == int(l.sent.Load()) {
			return
		}
	}
	l.m.Fatalf("%d of %d records", len(seen), l.sent.Load())
}

func voters(m *harness.Machines, id int32) (n int) {
	for _, s := range m.Nodes[id].Server().Membership().Servers {
		if !s.Observer {
			n++
		}
	}
	return n
}

func TestNodesAreKilledAndReplaced(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		err := m.TryAll(3*time.Second, 1, 2)
		require.ErrorIs(m, err, context.DeadlineExceeded)
		require.ErrorContains(m, err, "c:2888", "a new cluster waits for all")
		m.Start(1, 2, 3)
		l := startLoad(m)
		for id := int32(1); id <= 3; id++ {
			m.Kill(id)
			l.goesOn()
			m.Start(id)
			awaitReady(m, id)
			m.Kill(id)
			m.Disks[id] = vfs.NewMem()
			m.Start(id)
			awaitReady(m, id)
		}
		m.Kill(1, 2, 3)
		m.Start(2, 3)
		l.finish()
		require.NoError(m, m.Nodes[2].Shutdown(m.Ctx))
		testwait.Until(m.T, "no quorum", func() bool { return errors.Is(m.Nodes[3].Health(), mq.ErrNotServing) })
		began := time.Now()
		require.NoError(m, m.Nodes[3].Shutdown(m.Ctx))
		require.Less(m, time.Since(began), 3*time.Second, "virtual time: it waits for no quorum")
	})
}

func TestNodesMove(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		l := startLoad(m)
		_, err := m.Try(time.Minute, 3, vfs.NewMem(), "a", "b", "twin")
		require.ErrorContains(m, err, "another node runs under this id, at c:2888")
		m.Kill(3)
		m.Config.Hosts, m.Disks[3] = []string{"a", "b", "d:9093"}, vfs.NewMem()
		m.Start(3)
		awaitReady(m, 3)
		m.Kill(2)
		m.Config.Hosts = []string{"a", "e:9094", "d:9093"}
		m.Start(2) // with its data
		awaitReady(m, 2)
		m.Kill(1)
		l.finish()
	})
}

func TestGrowthNamesTopicsWithOneReplica(t *testing.T) {
	for factor, warnings := range map[int16]int{0: 0, 1: 1} {
		harness.WithMachines(t, func(m *harness.Machines) {
			var log testlog.Buffer
			m.Config.Logger = log.Logger()
			m.Config.Broker.DefaultReplicationFactor = factor
			startAlone(m)
			c, err := m.Nodes[1].Connect(m.Ctx)
			require.NoError(m, err)
			defer c.Close()
			require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "orders"}))

			m.Start(2, 3)
			awaitReady(m, 1, 2, 3)
			synctest.Wait()
			require.Equal(m, warnings, log.Count("first=[orders]"))
		})
	}
}

// No request of this client fails while the cluster grows, so no error tells it of the other nodes.
func TestQuietClientOutlivesTheFirstNode(t *testing.T) {
	for phase := range time.Duration(4) {
		harness.WithMachines(t, func(m *harness.Machines) {
			startAlone(m)
			time.Sleep(phase * 250 * time.Millisecond) // virtual
			c, err := mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{"a:9092"}, Network: m.Network})
			require.NoError(m, err)
			defer c.Close()
			require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
			p, err := c.NewProducer(mq.ProducerConfig{})
			require.NoError(m, err)
			require.NoError(m, p.SendSync(m.Ctx, &mq.Record{Topic: "t"}))
			m.Start(2, 3)
			awaitReady(m, 3)
			m.Kill(1)
			require.NoError(m, p.SendSync(m.Ctx, &mq.Record{Topic: "t"}))
		})
	}
}

func TestNodesGrow(t *testing.T) {
	ca := testcert.New(t.TempDir())
	stores := mq.TLSStores{KeyStore: ca.Issue("node", "a", "b", "c", "d", "e"), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.TLS = harness.LoadTLS(m.T, stores)
		startAlone(m)
		awaitReady(m, 1)
		l := startLoad(m)
		require.NoError(m, l.CreateTopic(m.Ctx, mq.TopicSpec{Name: "wide", Partitions: 150}))
		m.Start(2)
		l.goesOn()
		require.Equal(m, 1, voters(m, 1), "two voters would both have to run")
		m.Start(3)
		awaitReady(m, 1)
		require.Equal(m, 3, voters(m, 1))
		require.Less(m, time.Duration(l.longest.Load()), 2*time.Second, "virtual time")
		require.Zero(m, m.Nodes[1].Broker().Stats().SessionsExpired)
		for _, r := range m.Nodes[1].Broker().Stats().Replicas {
			require.Equal(m, 3, r.InSync, r.Topic)
		}
		require.NoError(m, l.CreateTopic(m.Ctx, mq.TopicSpec{Name: "single", Assignment: [][]int32{{2}}}))
		m.Kill(1)
		l.goesOn()

		m.Disks[1] = vfs.NewMem()
		_, err := m.Try(time.Minute, 1, m.Disks[1], "a")
		require.ErrorContains(m, err, "list all hosts")
		m.Config.Hosts = []string{"a", "b", "c", "d", "e"}
		m.Start(1, 4, 5)
		awaitReady(m, 1, 4, 5)
		require.Equal(m, 5, voters(m, 1))
		single, err := l.DescribeTopic(m.Ctx, "single")
		require.NoError(m, err)
		require.Len(m, single.Partitions[0].Replicas, 1)
		m.Kill(2, 5)
		l.finish()
	})
}

// Starts are cut short, and power fails, at any moment of the growth.
func TestNodesGrowInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0-1") {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			harness.WithMachines(t, func(m *harness.Machines) {
				m.Rand = rand.New(rand.NewPCG(seed, 0))
				startAlone(m)
				l := startLoad(m)
				for _, pair := range []string{"ab", "ac", "bc"} {
					m.Network.Delay(pair[:1], pair[1:], time.Duration(m.Rand.IntN(10))*time.Millisecond)
				}
				for range 5 {
					_ = m.TryAll(time.Duration(m.Rand.IntN(1500))*time.Millisecond, 1, 2, 3)
					time.Sleep(time.Duration(m.Rand.IntN(700)) * time.Millisecond) // virtual
					m.Kill(1+m.Rand.Int32N(3), 1+m.Rand.Int32N(5))
				}
				m.Start(1, 2, 3)
				awaitReady(m, 1, 2, 3)
				m.Kill(1)
				l.finish()
			})
		})
	}
}

// A program that began with StartCluster keeps its data, and a single node may move.
func TestNodeOnTheDirectoryOfACluster(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		c := harness.StartCluster(m.Ctx, m.T, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.Disks[1]})
		id := c.Broker(1).ClusterID()
		require.NoError(m, c.Shutdown(m.Ctx))
		_, err := m.Try(time.Minute, 2, m.Disks[1], "a", "b")
		require.ErrorContains(m, err, "mq-1 is not the data of node 2")
		n, err := m.Try(time.Minute, 1, m.Disks[1], "before:9099")
		require.NoError(m, err)
		require.NoError(m, n.Shutdown(m.Ctx))
		m.Start(1, 2, 3)
		awaitReady(m, 3)
		require.Equal(m, id, m.Nodes[3].Broker().ClusterID())

		require.NoError(m, m.Nodes[1].Server().Close())
		<-m.Nodes[1].Done()
		require.ErrorIs(m, m.Nodes[1].Err(), zk.ErrServerClosed)
		require.ErrorIs(m, m.Nodes[1].Broker().Err(), mq.ErrClosed)
		m.Nodes[1] = nil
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
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.TLS = harness.LoadTLS(m.T, mq.TLSStores{KeyStore: keys, TrustStorePEM: both.String(), ClientAuth: tls.RequireAndVerifyClientCert})
		m.Start(1, 2, 3)
		require.NoError(m, os.Rename(renewed, keys))
		m.Kill(1)
		m.Config.TLS = harness.LoadTLS(m.T, mq.TLSStores{KeyStore: keys, TrustStore: next.File, ClientAuth: tls.RequireAndVerifyClientCert})
		m.Start(1)
	})
}

func TestNodesCompleteInternalTopics(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		require.NoError(m, m.Nodes[3].Shutdown(m.Ctx))
		m.Kill(3)
		l := startLoad(m)
		m.Start(3)
		awaitReady(m, 3)
		topics := m.Nodes[3].Broker().Stats().Topics
		require.Contains(m, topics, "__consumer_offsets")
		require.Contains(m, topics, "__transaction_state")
		l.finish()
	})
}

// A new release creates its topics during the deploy, while a node is down. That must not cost a replica for good.
func TestTopicOfADeployGetsThreeReplicas(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		require.NoError(m, m.Nodes[3].Shutdown(m.Ctx))
		m.Kill(3)
		c := clientThrough(m, 1)
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "two", Replicas: 2}))
		q := harness.Must(c.NewQueue(mq.QueueConfig{Name: "workers", Topic: "jobs"}))
		defer q.Close()
		require.NoError(m, q.Send(m.Ctx, &mq.Message{Value: []byte("job")}))
		l := startLoad(m)
		m.Start(3)
		awaitReady(m, 3)
		require.Len(m, replicasOf(m, c, "t"), 3)
		require.Len(m, replicasOf(m, c, "jobs"), 3)
		require.Equal(m, map[int32]int{1: 1, 2: 1}, replicasOf(m, c, "two"))
		l.finish()

		require.NoError(m, c.RemoveNode(m.Ctx, 3))
		removed(m, 3)
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "later"}))
		require.Equal(m, map[int32]int{1: 1, 2: 1}, replicasOf(m, c, "later"), "a removed node does not count")
	})
}

func TestNodesWithoutAMajority(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.Server.Bootstrap = true
		m.Start(1, 2)
		m.Config.Server.Bootstrap = false
		m.Start(3)
		awaitReady(m, 1, 2, 3)
		l := startLoad(m)
		m.Kill(1, 2, 3)
		m.Disks[1], m.Disks[2] = vfs.NewMem(), vfs.NewMem()
		require.ErrorIs(m, m.TryAll(3*time.Second, 1, 2, 3), context.DeadlineExceeded)
		_, err := zk.Recover(zk.Config{ID: 3, Servers: []zk.ServerSpec{{ID: 3, Peer: "localhost:0"}}, DataDir: "data/zk-3", FS: m.Disks[3]})
		require.NoError(m, err)
		m.Start(1, 2, 3)
		awaitReady(m, 1, 2, 3)
		l.finish()
	})
}
