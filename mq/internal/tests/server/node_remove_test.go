//go:build integration

package server_test

import (
	"context"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// removed waits until a node has stopped after its removal.
func removed(m *harness.Machines, id int32) {
	if n := m.Nodes[id]; n != nil {
		select {
		case <-n.Done():
		case <-m.Ctx.Done():
		}
		require.ErrorIs(m, n.Err(), mq.ErrNodeRemoved)
		m.Nodes[id] = nil
	}
}

// replicasOf counts a topic's replicas by broker.
func replicasOf(m *harness.Machines, c *mq.Client, topic string) map[int32]int {
	info, err := c.DescribeTopic(m.Ctx, topic)
	require.NoError(m, err)
	count := map[int32]int{}
	for _, p := range info.Partitions {
		for _, id := range p.Replicas {
			count[id]++
		}
	}
	return count
}

// Three nodes become five, three and one under load. Each step is begun, cut short by a kill, and then completed.
func TestNodesGrowAndShrinkInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0", "0") {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			harness.WithMachines(t, func(m *harness.Machines) {
				m.Rand = rand.New(rand.NewPCG(seed, 0))
				m.Start(1, 2, 3)
				l := startLoad(m)
				require.NoError(m, l.CreateTopic(m.Ctx, mq.TopicSpec{Name: "wide", Partitions: 5}))
				interrupt := func(among int32, step func(ctx context.Context)) {
					ctx, cancel := context.WithTimeout(m.Ctx, time.Duration(1+m.Rand.IntN(1200))*time.Millisecond)
					defer cancel()
					step(ctx)
					victim := 1 + m.Rand.Int32N(among)
					if n := m.Nodes[victim]; n != nil {
						require.NoError(m, n.Close())
						m.Nodes[victim], m.Disks[victim] = nil, m.Disks[victim].CrashClone(m.Rand)
					}
					if err := m.TryAll(time.Minute, victim); err != nil {
						require.ErrorIs(m, err, mq.ErrNodeRemoved)
					}
				}
				m.Config.Hosts = []string{"a", "b", "c", "d", "e"}
				interrupt(5, func(context.Context) { _ = m.TryAll(time.Duration(m.Rand.IntN(1200))*time.Millisecond, 4, 5) })
				m.Start(4, 5)
				awaitReady(m, 1, 2, 3, 4, 5)
				require.Equal(m, 5, voters(m, 1))
				interrupt(5, func(ctx context.Context) { _, _ = l.SpreadPartitions(ctx) })
				awaitReady(m, 1, 2, 3, 4, 5)
				_, err := l.SpreadPartitions(m.Ctx)
				require.NoError(m, err)
				require.Equal(m, map[int32]int{1: 3, 2: 3, 3: 3, 4: 3, 5: 3}, replicasOf(m, l.Client, "wide"))
				for id := int32(5); id > 1; id-- {
					interrupt(id, func(ctx context.Context) { _ = l.RemoveNode(ctx, id) })
					require.NoError(m, l.RemoveNode(m.Ctx, id))
					removed(m, id)
					awaitReady(m, 1)
					require.Equal(m, int(id-1), voters(m, 1))
					l.goesOn()
				}
				require.Equal(m, map[int32]int{1: 5}, replicasOf(m, l.Client, "wide"))
				m.Kill(1)
				startAlone(m)
				awaitReady(m, 1)
				l.finish()
			})
		})
	}
}

func TestRemovalOfDeadNodes(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.Hosts = []string{"a", "b", "c", "d", "e"}
		m.Start(1, 2, 3, 4, 5)
		c, err := m.Nodes[1].Connect(m.Ctx)
		require.NoError(m, err)
		defer c.Close()
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "both", Assignment: [][]int32{{2, 4, 1}}}))
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "single", Assignment: [][]int32{{2}}}))
		put(m, 1, "kept")
		m.Kill(2, 4)
		testwait.Until(m.T, "the brokers stay", func() bool { return len(harness.Must(c.Cluster(m.Ctx)).Brokers) == 3 })
		refused := func(id int32, is error, text string) {
			err := c.RemoveNode(m.Ctx, id)
			require.ErrorIs(m, err, is)
			require.ErrorContains(m, err, text)
		}
		refused(9, mq.ErrBrokerIDNotRegistered, "no node 9")
		refused(5, mq.ErrPolicyViolation, "without a quorum")
		refused(2, mq.ErrPolicyViolation, "single-0 has its last copy on the nodes [2]")
		require.NoError(m, c.DeleteTopics(m.Ctx, "single"))
		for _, id := range []int32{2, 4, 2} {
			require.NoError(m, c.RemoveNode(m.Ctx, id))
		}
		require.Equal(m, map[int32]int{1: 1, 3: 1, 5: 1}, replicasOf(m, c, "both"))
		require.ErrorIs(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "four", Partitions: 1, Replicas: 4}), mq.ErrInvalidReplicationFactor)
		require.ErrorIs(m, m.TryAll(time.Minute, 2), mq.ErrNodeRemoved)

		m.Kill(5)
		m.Config.Hosts = []string{"a", "-", "c", "-", "e"}
		holds(m, 1, "kept") // two of three
		m.Start(5)
		awaitReady(m, 1, 3, 5)
		m.Config.Hosts[1], m.Disks[2] = "f", vfs.NewMem()
		m.Start(2)
		awaitReady(m, 2)
		require.Equal(m, 4, voters(m, 1))
		require.Positive(m, harness.Must(c.SpreadPartitions(m.Ctx)))
		awaitReady(m, 2)
	})
}

// The only voter hands its vote to the node that had none. That one is the last, and stays.
func TestRemovalOfTheOnlyVoter(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		startAlone(m)
		put(m, 1, "kept")
		m.Config.Hosts = []string{"a", "b"}
		m.Start(2)
		c, err := m.Nodes[2].Connect(m.Ctx)
		require.NoError(m, err)
		defer c.Close()
		require.NoError(m, c.RemoveNode(m.Ctx, 1))
		removed(m, 1)
		awaitReady(m, 2)
		holds(m, 2, "kept")
		require.ErrorContains(m, c.RemoveNode(m.Ctx, 2), "no other node")
	})
}

func TestRemoveNodeOfACluster(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		c, err := harness.StartCluster(m.Ctx, m.T, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect(m.Ctx)
		require.NoError(m, err)
		defer c.Close()
		require.ErrorIs(m, c.RemoveNode(m.Ctx, 1), mq.ErrInvalidRequest)
	})
}

// A node of an earlier release joins again after its removal, and leaves the record of that behind.
func TestRemovalOfANodeThatCameBack(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		z := harness.Must(zk.Connect(m.Ctx, m.Nodes[1].ZookeeperConfig()))
		defer z.Close()
		harness.Must(z.Create(m.Ctx, zklayout.RemovedPath(3), nil, zk.Persistent))
		c := harness.Must(m.Nodes[1].Connect(m.Ctx))
		defer c.Close()
		require.NoError(m, c.RemoveNode(m.Ctx, 3))
		require.Equal(m, 2, voters(m, 1))
		removed(m, 3)
	})
}

// Voter 0 has the server 254, and the others no longer list it. Nor do they list the voter that joins.
func TestRemovalOfAnUnlistedVoter(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.Hosts, m.Config.Voters = nil, []string{"0@a:9093", "1@b:9093", "2@c:9093"}
		m.Start(0, 1, 2)
		m.Kill(0, 1, 2)
		m.Config.Voters = m.Config.Voters[1:]
		m.Start(1, 2)
		c := harness.Must(m.Nodes[1].Connect(m.Ctx))
		defer c.Close()
		require.ErrorIs(m, c.RemoveNode(m.Ctx, 254), mq.ErrBrokerIDNotRegistered)
		require.NoError(m, c.RemoveNode(m.Ctx, 0))
		require.Equal(m, 2, voters(m, 1))
		m.Config.Voters = append(m.Config.Voters, "1000@d:9093")
		m.Nodes[3] = harness.Must(m.Try(time.Minute, 1000, m.Disks[3]))
		awaitReady(m, 3)
		require.Equal(m, 3, voters(m, 1))
	})
}
