//go:build integration

package server_test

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
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// startOnNetwork starts nodes 1 to 3 on the hosts of a network.
func startOnNetwork(m *harness.Machines, network *memnet.Network) {
	errs := make([]error, 3)
	var wg sync.WaitGroup
	for i, host := range m.Config.Hosts {
		cfg := m.Config
		cfg.ID, cfg.FS, cfg.Network = int32(i+1), m.Disks[i+1], network.Host(host)
		wg.Go(func() { m.Nodes[i+1], errs[i] = mq.StartNode(m.Ctx, cfg) })
	}
	wg.Wait()
	require.NoError(m, errors.Join(errs...))
	awaitReady(m, 1, 2, 3)
}

// After an outage of all links, on a network that backs off as TCP does, nodes and clients go on within seconds.
func TestNodesHealSoonAfterAnOutage(t *testing.T) {
	for _, outage := range []time.Duration{6500 * time.Millisecond, 13 * time.Second, 56 * time.Second} {
		t.Run(fmt.Sprint(outage), func(t *testing.T) {
			harness.WithMachines(t, func(m *harness.Machines) {
				network := memnet.New()
				network.BackOff()
				startOnNetwork(m, network)
				c, err := mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{"a:9092"}, Network: network.Host("app")})
				require.NoError(m, err)
				defer c.Close()
				require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
				p, err := c.NewProducer(mq.ProducerConfig{})
				require.NoError(m, err)
				k, err := c.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}, FetchWaitMax: time.Minute})
				require.NoError(m, err)
				require.NoError(m, p.SendSync(m.Ctx, &mq.Record{Topic: "t", Value: []byte("before")}))
				awaitValue(m.Ctx, m.T, k, "before")

				for _, host := range m.Config.Hosts {
					network.Isolate(host, "a", "b", "c", "app")
				}
				time.AfterFunc(outage, network.Heal)
				ctx, cancel := context.WithTimeout(m.Ctx, outage+5*time.Second)
				defer cancel()
				require.NoError(m, p.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte("after")}))
				for _, n := range m.Nodes[1:4] {
					require.NoError(m, n.Ready(ctx))
				}
				awaitValue(ctx, m.T, k, "after")
			})
		})
	}
}

// awaitValue consumes up to a record with that value.
func awaitValue(ctx context.Context, t *testing.T, k *mq.Consumer, value string) {
	t.Helper()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	found := false
	for r, err := range k.Records(ctx) {
		require.NoError(t, err)
		if string(r.Value) == value {
			found = true
			stop()
		}
	}
	require.True(t, found, "no record %q", value)
}

// A session does not expire while the quorum is away, so that time does not count for a node that waits for its former
// session to end.
func TestNodeWaitsForItsFormerSessionWhileTheQuorumIsAway(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		m.Kill(1, 2, 3)
		first := make(chan error, 1)
		go func() { first <- m.TryAll(2*time.Minute, 1) }()
		require.Error(m, m.TryAll(3*time.Second, 2), "node 2 waits for its own former session")
		testwait.Sleep(30 * time.Second)
		m.Start(2, 3)
		require.NoError(m, <-first)
		awaitReady(m, 1, 2, 3)
	})
}

func TestCreateTopicSaysThatTheEnsembleIsFull(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.Server.TreeBytesMax = 100_000
		m.Start(1, 2, 3)
		c, err := mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{"a:9092"}, Network: m.Network})
		require.NoError(m, err)
		defer c.Close()
		err = c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 200})
		require.ErrorIs(m, err, mq.ErrKafkaStorageError)
		require.ErrorContains(m, err, "disks are full")
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
	})
}

// Records and then znodes fill the disks of all nodes. They restart, serve reads and deletions, and recover.
func TestNodesWithFullDisks(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		for _, disk := range m.Disks {
			disk.SetCapacity(16 << 20)
		}
		m.Start(1, 2, 3)
		c, err := mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{"a:9092", "b:9092"}, Network: m.Network})
		require.NoError(m, err)
		defer c.Close()
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
		p, err := c.NewProducer(mq.ProducerConfig{DeliveryTimeout: 10 * time.Second})
		require.NoError(m, err)
		require.NoError(m, p.SendSync(m.Ctx, &mq.Record{Topic: "t", Value: []byte("first")}))
		for err == nil {
			err = p.SendSync(m.Ctx, &mq.Record{Topic: "t", Value: make([]byte, 200_000)})
		}
		session, err := zk.Connect(m.Ctx, zk.ClientConfig{Servers: []string{"a:2181"}, Network: m.Network})
		require.NoError(m, err)
		for _, size := range []int{50_000, 500} {
			for err = nil; err == nil; testwait.Sleep(20 * time.Millisecond) {
				_, err = session.Create(m.Ctx, "/n", make([]byte, size), zk.PersistentSequential)
			}
			require.ErrorIs(m, err, zk.ErrQuotaExceeded)
		}
		require.NoError(m, session.Close())

		m.Kill(1, 2, 3)
		m.Start(1, 2, 3)
		k, err := c.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(m, err)
		awaitValue(m.Ctx, m.T, k, "first")
		require.NoError(m, k.Commit(m.Ctx))
		require.NoError(m, k.Close())

		require.NoError(m, c.DeleteTopics(m.Ctx, "t"))
		testwait.Until(m.T, "a topic can be created", func() bool { return c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "u", Partitions: 1}) == nil })
		require.NoError(m, p.SendSync(m.Ctx, &mq.Record{Topic: "u", Value: make([]byte, 200_000)}))
		awaitReady(m, 1, 2, 3)
	})
}
