package mq

import (
	"context"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// removed waits until a node has stopped after its removal.
func (m *machines) removed(id int32) {
	if n := m.nodes[id]; n != nil {
		select {
		case <-n.Done():
		case <-m.ctx.Done():
		}
		require.ErrorIs(m, n.Err(), ErrNodeRemoved)
		m.nodes[id] = nil
	}
}

// replicasOf counts a topic's replicas by broker.
func replicasOf(m *machines, c *Client, topic string) map[int32]int {
	info, err := c.DescribeTopic(m.ctx, topic)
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
			withMachines(t, func(m *machines) {
				m.rng = rand.New(rand.NewPCG(seed, 0))
				m.start(1, 2, 3)
				l := m.load()
				require.NoError(m, l.CreateTopic(m.ctx, TopicSpec{Name: "wide", Partitions: 5}))
				interrupt := func(among int32, step func(ctx context.Context)) {
					ctx, cancel := context.WithTimeout(m.ctx, time.Duration(1+m.rng.IntN(1200))*time.Millisecond)
					defer cancel()
					step(ctx)
					victim := 1 + m.rng.Int32N(among)
					if n := m.nodes[victim]; n != nil {
						require.NoError(m, n.Close())
						m.nodes[victim], m.disks[victim] = nil, m.disks[victim].CrashClone(m.rng)
					}
					if err := m.tryAll(time.Minute, victim); err != nil {
						require.ErrorIs(m, err, ErrNodeRemoved)
					}
				}
				m.cfg.Hosts = []string{"a", "b", "c", "d", "e"}
				interrupt(5, func(context.Context) { _ = m.tryAll(time.Duration(m.rng.IntN(1200))*time.Millisecond, 4, 5) })
				m.start(4, 5)
				m.ready(1, 2, 3, 4, 5)
				require.Equal(m, 5, m.voters(1))
				interrupt(5, func(ctx context.Context) { _, _ = l.SpreadPartitions(ctx) })
				m.ready(1, 2, 3, 4, 5)
				_, err := l.SpreadPartitions(m.ctx)
				require.NoError(m, err)
				require.Equal(m, map[int32]int{1: 3, 2: 3, 3: 3, 4: 3, 5: 3}, replicasOf(m, l.Client, "wide"))
				for id := int32(5); id > 1; id-- {
					interrupt(id, func(ctx context.Context) { _ = l.RemoveNode(ctx, id) })
					require.NoError(m, l.RemoveNode(m.ctx, id))
					m.removed(id)
					m.ready(1)
					require.Equal(m, int(id-1), m.voters(1))
					l.goesOn()
				}
				require.Equal(m, map[int32]int{1: 5}, replicasOf(m, l.Client, "wide"))
				m.kill(1)
				m.startAlone()
				m.ready(1)
				l.finish()
			})
		})
	}
}

func TestRemovalOfDeadNodes(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.cfg.Hosts = []string{"a", "b", "c", "d", "e"}
		m.start(1, 2, 3, 4, 5)
		c, err := m.nodes[1].Connect(m.ctx)
		require.NoError(m, err)
		defer c.Close()
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "both", Assignment: [][]int32{{2, 4, 1}}}))
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "single", Assignment: [][]int32{{2}}}))
		m.put(1, "kept")
		m.kill(2, 4)
		testwait.Until(m.T, "the brokers stay", func() bool { return len(surely(c.Cluster(m.ctx)).Brokers) == 3 })
		refused := func(id int32, is error, text string) {
			err := c.RemoveNode(m.ctx, id)
			require.ErrorIs(m, err, is)
			require.ErrorContains(m, err, text)
		}
		refused(9, ErrBrokerIDNotRegistered, "no node 9")
		refused(5, ErrPolicyViolation, "without a quorum")
		refused(2, ErrPolicyViolation, "single-0 has its last copy on the nodes [2]")
		require.NoError(m, c.DeleteTopics(m.ctx, "single"))
		for _, id := range []int32{2, 4, 2} {
			require.NoError(m, c.RemoveNode(m.ctx, id))
		}
		require.Equal(m, map[int32]int{1: 1, 3: 1, 5: 1}, replicasOf(m, c, "both"))
		require.ErrorIs(m, c.CreateTopic(m.ctx, TopicSpec{Name: "four", Partitions: 1, Replicas: 4}), ErrInvalidReplicationFactor)
		require.ErrorIs(m, m.tryAll(time.Minute, 2), ErrNodeRemoved)

		m.kill(5)
		m.cfg.Hosts = []string{"a", "-", "c", "-", "e"}
		m.holds(1, "kept") // two of three
		m.start(5)
		m.ready(1, 3, 5)
		m.cfg.Hosts[1], m.disks[2] = "f", vfs.NewMem()
		m.start(2)
		m.ready(2)
		require.Equal(m, 4, m.voters(1))
		require.Positive(m, surely(c.SpreadPartitions(m.ctx)))
		m.ready(2)
	})
}

// The only voter hands its vote to the node that had none. That one is the last, and stays.
func TestRemovalOfTheOnlyVoter(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.startAlone()
		m.put(1, "kept")
		m.cfg.Hosts = []string{"a", "b"}
		m.start(2)
		c, err := m.nodes[2].Connect(m.ctx)
		require.NoError(m, err)
		defer c.Close()
		require.NoError(m, c.RemoveNode(m.ctx, 1))
		m.removed(1)
		m.ready(2)
		m.holds(2, "kept")
		require.ErrorContains(m, c.RemoveNode(m.ctx, 2), "no other node")
	})
}

func TestRemoveNodeOfACluster(t *testing.T) {
	withMachines(t, func(m *machines) {
		c, err := startTestCluster(m.ctx, m.T, ClusterConfig{Brokers: 1, Servers: 1}).Connect(m.ctx)
		require.NoError(m, err)
		defer c.Close()
		require.ErrorIs(m, c.RemoveNode(m.ctx, 1), ErrInvalidRequest)
	})
}

// surely returns the result of a call that must not fail.
func surely[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A node of an earlier release joins again after its removal, and leaves the record of that behind.
func TestRemovalOfANodeThatCameBack(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		z := surely(zk.Connect(m.ctx, m.nodes[1].ZookeeperConfig()))
		defer z.Close()
		surely(z.Create(m.ctx, zklayout.RemovedPath(3), nil, zk.Persistent))
		c := surely(m.nodes[1].Connect(m.ctx))
		defer c.Close()
		require.NoError(m, c.RemoveNode(m.ctx, 3))
		require.Equal(m, 2, m.voters(1))
		m.removed(3)
	})
}

// Voter 0 has the server 254, and the others no longer list it. Nor do they list the voter that joins.
func TestRemovalOfAnUnlistedVoter(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.cfg.Hosts, m.cfg.Voters = nil, []string{"0@a:9093", "1@b:9093", "2@c:9093"}
		m.start(0, 1, 2)
		m.kill(0, 1, 2)
		m.cfg.Voters = m.cfg.Voters[1:]
		m.start(1, 2)
		c := surely(m.nodes[1].Connect(m.ctx))
		defer c.Close()
		require.ErrorIs(m, c.RemoveNode(m.ctx, 254), ErrBrokerIDNotRegistered)
		require.NoError(m, c.RemoveNode(m.ctx, 0))
		require.Equal(m, 2, m.voters(1))
		m.cfg.Voters = append(m.cfg.Voters, "1000@d:9093")
		m.nodes[3] = surely(m.try(time.Minute, 1000, m.disks[3]))
		m.ready(3)
		require.Equal(m, 3, m.voters(1))
	})
}
