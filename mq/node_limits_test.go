package mq

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
)

// startOn starts nodes 1 to 3 on the hosts of a network.
func (m *machines) startOn(network *memnet.Network) {
	errs := make([]error, 3)
	var wg sync.WaitGroup
	for i, host := range m.cfg.Hosts {
		cfg := m.cfg
		cfg.ID, cfg.FS, cfg.Network = int32(i+1), m.disks[i+1], network.Host(host)
		wg.Go(func() { m.nodes[i+1], errs[i] = StartNode(m.ctx, cfg) })
	}
	wg.Wait()
	require.NoError(m, errors.Join(errs...))
	m.ready(1, 2, 3)
}

// After an outage of all links, on a network that backs off as TCP does, nodes and clients go on within seconds.
func TestNodesHealSoonAfterAnOutage(t *testing.T) {
	for _, outage := range []time.Duration{6500 * time.Millisecond, 13 * time.Second, 56 * time.Second} {
		t.Run(fmt.Sprint(outage), func(t *testing.T) {
			withMachines(t, func(m *machines) {
				network := memnet.New()
				network.BackOff()
				m.startOn(network)
				c, err := Connect(m.ctx, ClientConfig{Seeds: []string{"a:9092"}, Network: network.Host("app")})
				require.NoError(m, err)
				defer c.Close()
				require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
				p, err := c.NewProducer(ProducerConfig{})
				require.NoError(m, err)
				k, err := c.NewConsumer(ConsumerConfig{Topics: []string{"t"}, FetchWaitMax: time.Minute})
				require.NoError(m, err)
				require.NoError(m, p.SendSync(m.ctx, &Record{Topic: "t", Value: []byte("before")}))
				awaitValue(m.ctx, m.T, k, "before")

				for _, host := range m.cfg.Hosts {
					network.Isolate(host, "a", "b", "c", "app")
				}
				time.AfterFunc(outage, network.Heal)
				ctx, cancel := context.WithTimeout(m.ctx, outage+5*time.Second)
				defer cancel()
				require.NoError(m, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("after")}))
				for _, n := range m.nodes[1:4] {
					require.NoError(m, n.Ready(ctx))
				}
				awaitValue(ctx, m.T, k, "after")
			})
		})
	}
}

// awaitValue consumes up to a record with that value.
func awaitValue(ctx context.Context, t *testing.T, k *Consumer, value string) {
	t.Helper()
	for r, err := range k.Records(ctx) {
		require.NoError(t, err)
		if string(r.Value) == value {
			return
		}
	}
	require.Fail(t, "no record", value)
}

// A session does not expire while the quorum is away, so that time does not count for a node that waits for its former
// session to end.
func TestNodeWaitsForItsFormerSessionWhileTheQuorumIsAway(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.kill(1, 2, 3)
		first := make(chan error, 1)
		go func() { first <- m.tryAll(2*time.Minute, 1) }()
		require.Error(m, m.tryAll(3*time.Second, 2), "node 2 waits for its own former session")
		testwait.Sleep(30 * time.Second)
		m.start(2, 3)
		require.NoError(m, <-first)
		m.ready(1, 2, 3)
	})
}

func TestCreateTopicSaysThatTheEnsembleIsFull(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.cfg.Server.TreeBytesMax = 100_000
		m.start(1, 2, 3)
		c, err := Connect(m.ctx, ClientConfig{Seeds: []string{"a:9092"}, Network: m.network})
		require.NoError(m, err)
		defer c.Close()
		err = c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 200})
		require.ErrorIs(m, err, ErrKafkaStorageError)
		require.ErrorContains(m, err, "disks are full")
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
	})
}

// Records and then znodes fill the disks of all nodes. They restart, serve reads and deletions, and recover.
func TestNodesWithFullDisks(t *testing.T) {
	withMachines(t, func(m *machines) {
		for _, disk := range m.disks {
			disk.SetCapacity(16 << 20)
		}
		m.start(1, 2, 3)
		c, err := Connect(m.ctx, ClientConfig{Seeds: []string{"a:9092", "b:9092"}, Network: m.network})
		require.NoError(m, err)
		defer c.Close()
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
		p, err := c.NewProducer(ProducerConfig{DeliveryTimeout: 10 * time.Second})
		require.NoError(m, err)
		require.NoError(m, p.SendSync(m.ctx, &Record{Topic: "t", Value: []byte("first")}))
		for err == nil {
			err = p.SendSync(m.ctx, &Record{Topic: "t", Value: make([]byte, 200_000)})
		}
		session, err := zk.Connect(m.ctx, zk.ClientConfig{Servers: []string{"a:2181"}, Network: m.network})
		require.NoError(m, err)
		for _, size := range []int{50_000, 500} {
			for err = nil; err == nil; testwait.Sleep(20 * time.Millisecond) {
				_, err = session.Create(m.ctx, "/n", make([]byte, size), zk.PersistentSequential)
			}
			require.ErrorIs(m, err, zk.ErrQuotaExceeded)
		}
		require.NoError(m, session.Close())

		m.kill(1, 2, 3)
		m.start(1, 2, 3)
		k, err := c.NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(m, err)
		awaitValue(m.ctx, m.T, k, "first")
		require.NoError(m, k.Commit(m.ctx))
		require.NoError(m, k.Close())

		require.NoError(m, c.DeleteTopics(m.ctx, "t"))
		testwait.Until(m.T, "a topic can be created", func() bool { return c.CreateTopic(m.ctx, TopicSpec{Name: "u", Partitions: 1}) == nil })
		require.NoError(m, p.SendSync(m.ctx, &Record{Topic: "u", Value: make([]byte, 200_000)}))
		m.ready(1, 2, 3)
	})
}
