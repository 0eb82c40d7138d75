//go:build integration

package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/zk"
)

func TestGrowthCopiesOnlyWhatWasOnEveryNode(t *testing.T) {
	c := metadatatest.New(t, 1, 2, 3)
	c.AddTopic("everywhere", 1, 1, 2)
	c.AddTopic("single", 1, 1)
	c.AddTopic(topicname.Offsets, 1, 1)

	moves, lacking := planMoreReplicas(new(brokercfg.Config), c.Image(), 2, []int32{1, 2, 3})
	require.Equal(t, 2, lacking)
	for i, topic := range []string{topicname.Offsets, "everywhere"} {
		require.Equal(t, topic, moves[i].Topic)
		require.ElementsMatch(t, []int32{1, 2, 3}, moves[i].Replicas)
	}
}

func TestGrowthIsBounded(t *testing.T) {
	c := metadatatest.New(t, 1, 2)
	c.AddTopic("t", metadata.MovesMax+1, 1)
	moves, lacking := planMoreReplicas(new(brokercfg.Config), c.Image(), 1, []int32{1, 2})
	require.Len(t, moves, metadata.MovesMax)
	require.Equal(t, metadata.MovesMax+1, lacking)
}

func TestGrowthRespectsRacks(t *testing.T) {
	c := metadatatest.New(t, 1)
	racks := map[int32]string{1: "a", 2: "a", 3: "b", 4: "b", 5: "c", 6: "c"}
	broker := c.Image().Brokers[1].Broker
	for id, rack := range racks {
		broker.Rack = rack
		c.Set(zklayout.BrokerPath(id), zklayout.EncodeBroker(broker))
	}
	c.AddTopic("t", 24, 1)

	moves, _ := planMoreReplicas(new(brokercfg.Config), c.Image(), 1, c.Image().BrokerIDs())
	require.Len(t, moves, 24)
	for _, m := range moves {
		require.ElementsMatch(t, []string{"a", "b", "c"}, []string{racks[m.Replicas[0]], racks[m.Replicas[1]], racks[m.Replicas[2]]})
	}
}

// planWithoutThird plans the removal of the last of three voters.
func planWithoutThird(c *metadatatest.Cluster) *removal {
	n := &Node{hosts: []nodeHost{{id: 1}, {id: 2}, {id: 3}}}
	return n.planRemoval(zk.Membership{Servers: []zk.ServerSpec{{ID: 1}, {ID: 2}, {ID: 3}}}, c.Image(), []int32{3})
}

func TestRemovalReplacesReplicasButKeepsALastCopy(t *testing.T) {
	c := metadatatest.New(t, 1, 2)
	c.AddTopic("t", 1, 1, 3)
	require.Equal(t, []int32{1, 2}, planWithoutThird(c).moves[0].Replicas)

	c.SetISR("t", 0, 3)
	plan := planWithoutThird(c)
	require.Empty(t, plan.moves)
	require.Contains(t, plan.blocked, "t-0 has its last copy")
}

func TestDrainedNodeGetsOnlyReplicasThatNoOtherCanTake(t *testing.T) {
	c := metadatatest.New(t, 1, 2, 3, 4)
	c.Set(zklayout.DrainedPath(1), nil)
	c.AddTopic("a", 1, 3)
	c.AddTopic("b", 1, 2, 3)

	moves, _ := planMoreReplicas(new(brokercfg.Config), c.Image(), 1, c.Image().BrokerIDs())
	require.ElementsMatch(t, []int32{2, 3, 4}, moves[0].Replicas)

	moves = planWithoutThird(c).moves
	require.Equal(t, []int32{2}, moves[0].Replicas)
	require.Equal(t, []int32{2, 1}, moves[1].Replicas)
}

func TestRemovalKeepsTheQuorum(t *testing.T) {
	require.Empty(t, planWithoutThird(metadatatest.New(t, 1, 2)).whyNoQuorum())
	require.Contains(t, planWithoutThird(metadatatest.New(t, 1, 3)).whyNoQuorum(), "[2] are down")
}
