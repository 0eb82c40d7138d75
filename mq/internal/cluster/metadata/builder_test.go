package metadata_test

import (
	"math/rand/v2"
	"runtime"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func node(path string, data []byte, mzxid int64, version int32) metadata.Node {
	return metadata.Node{Path: path, Data: data, Mzxid: mzxid, Version: version}
}

func TestBuilderFollowsATopic(t *testing.T) {
	t.Parallel()
	b := metadata.NewBuilder()
	id := zklayout.NewID(rand.New(rand.NewPCG(1, 2)))
	state := zklayout.PartitionState{Leader: 1, LeaderEpoch: 4, ISR: []int32{1, 2}, LeaderIncarnation: 3}

	// The state may be read before the assignment.
	require.NoError(t, b.Set(node(zklayout.StatePath("t", 0), zklayout.EncodeState(state), 12, 7)))
	img, changed := b.Image()
	require.Zero(t, img.Topics.Len())
	require.Equal(t, []string{"t"}, changed)

	require.NoError(t, b.Set(node(zklayout.TopicPath("t"), zklayout.EncodeTopic(zklayout.Topic{ID: id, Replicas: [][]int32{{1, 2}, {2, 1}}}), 10, 0)))
	require.NoError(t, b.Set(node(zklayout.BrokerPath(1), zklayout.EncodeBroker(zklayout.Broker{}), 9, 0)))
	before := img
	img, changed = b.Image()
	require.Equal(t, []string{"t"}, changed)
	require.Zero(t, before.Topics.Len(), "a published image does not change")
	require.Same(t, img.Topics.Get("t"), img.TopicByID(id))
	require.Equal(t, int32(7), img.Partition("t", 0).Version)
	require.Equal(t, int32(1), img.Leader(img.Partition("t", 0)))
	require.Equal(t, int32(-1), img.Partition("t", 1).Version)
	require.Equal(t, zklayout.NoLeader, img.Leader(img.Partition("t", 1)))
	require.Nil(t, img.Partition("t", 2))
	require.Nil(t, img.Partition("u", 0))

	// An older version, and the same again, change nothing.
	require.NoError(t, b.Set(node(zklayout.StatePath("t", 0), zklayout.EncodeState(zklayout.PartitionState{Leader: 2}), 11, 6)))
	same, changed := b.Image()
	require.Same(t, img, same)
	require.Empty(t, changed)

	// The leader's registration goes: the partition has no live leader.
	b.Remove(zklayout.BrokerPath(1))
	img, _ = b.Image()
	require.Equal(t, zklayout.NoLeader, img.Leader(img.Partition("t", 0)))

	// A scan that finds nothing deletes it all.
	for _, path := range b.Missing(map[string]bool{}) {
		b.Remove(path)
	}
	img, changed = b.Image()
	require.Zero(t, img.Topics.Len())
	require.Nil(t, img.TopicByID(id))
	require.Equal(t, []string{"t"}, changed)
}

func TestBuilderTombstonesAndRest(t *testing.T) {
	t.Parallel()
	b := metadata.NewBuilder()
	id := zklayout.NewID(rand.New(rand.NewPCG(1, 2)))
	require.NoError(t, b.Set(node(zklayout.TombstonePath(id), zklayout.EncodeTombstone(zklayout.Tombstone{Topic: "t", ID: id, Replicas: [][]int32{{1, 2}}}), 1, 0)))
	require.NoError(t, b.Set(node(zklayout.ClusterIDPath, zklayout.EncodeClusterID("c"), 1, 0)))
	require.NoError(t, b.Set(node(zklayout.ControllerPath, zklayout.EncodeController(zklayout.ControllerEntry{Broker: 2, Epoch: 1, EpochVersion: 1}), 1, 0)))
	require.NoError(t, b.Set(node(zklayout.DeleteTopicPath("x"), nil, 1, 0)))
	first, _ := b.Image()
	require.NoError(t, b.Set(node(zklayout.TombstoneConfirmPath(id, 1), nil, 2, 0)))
	b.Remove(zklayout.ControllerPath)
	img, _ := b.Image()
	require.Equal(t, int32(2), first.Controller)
	require.Equal(t, "c", img.ClusterID)
	require.Equal(t, zklayout.NoLeader, img.Controller)
	require.True(t, img.Deleting["x"])
	require.Empty(t, first.Tombstones[id].Confirmed)
	require.True(t, img.Tombstones[id].Confirmed[1])
	require.Equal(t, []int32{1, 2}, img.Tombstones[id].Brokers())

	// An unreadable znode counts as missing, and is reported.
	require.Error(t, b.Set(node(zklayout.ClusterIDPath, []byte("{"), 3, 1)))
	img, _ = b.Image()
	require.Empty(t, img.ClusterID)
}

// An image shares the users, ACLs and topics that did not change with the image before it.
func TestOneMoreEntityCopiesLittle(t *testing.T) {
	config := zklayout.EncodeConfig(map[string]string{"producer_byte_rate": "1"})
	for parent, data := range map[string][]byte{
		zklayout.UserConfigsPath: config, zklayout.LiteralACLsPath + "/Topic": acl.Encode(acl.Closed()),
		zklayout.TopicsPath: zklayout.EncodeTopic(zklayout.Topic{Replicas: [][]int32{{1}}}),
	} {
		b, n := metadata.NewBuilder(), 0
		add := func(count int) (bytes uint64) {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range count {
				n++
				require.NoError(t, b.Set(metadata.Node{Path: parent + "/e" + strconv.Itoa(n), Data: data, Mzxid: int64(n)}))
				b.Image()
			}
			runtime.ReadMemStats(&after)
			return after.TotalAlloc - before.TotalAlloc
		}
		first := add(100)
		require.Less(t, add(900), 20*first, parent)
	}
}

func TestDigestDependsOnlyOnTheZnodes(t *testing.T) {
	t.Parallel()
	state := func(topic string, mzxid int64) metadata.Node {
		return node(zklayout.StatePath(topic, 0), zklayout.EncodeState(zklayout.PartitionState{Leader: 1, ISR: []int32{1}}), mzxid, 0)
	}
	digest := func(removed string, nodes ...metadata.Node) uint64 {
		b := metadata.NewBuilder()
		for _, n := range nodes {
			require.NoError(t, b.Set(n))
			b.Image()
		}
		b.Remove(zklayout.StatePath(removed, 0))
		img, _ := b.Image()
		return img.Digest
	}
	want := digest("none", state("a", 7), state("b", 7))
	require.NotZero(t, want)
	require.Equal(t, want, digest("c", state("b", 5), state("c", 6), state("b", 7), state("a", 7), state("a", 6)))
	require.NotEqual(t, want, digest("none", state("a", 7), state("b", 8)))
	require.NotEqual(t, want, digest("none", state("a", 7), state("c", 7)))
	require.NotEqual(t, want, digest("b", state("a", 7), state("b", 7)))
}
