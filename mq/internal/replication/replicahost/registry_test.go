//go:build integration

package replicahost

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

func TestRemovedReplicaLeavesItsSuccessorAndItsTraffic(t *testing.T) {
	r := newRegistry()
	old := &Replica{topic: "t", key: logdir.Key{Topic: zklayout.ID{1}}}
	recreated := &Replica{topic: "t", key: logdir.Key{Topic: zklayout.ID{2}}}
	old.traffic.bytesIn.Store(5)
	require.True(t, r.add(old) && r.add(recreated))

	r.remove(old)
	r.remove(old)
	require.Nil(t, r.byKey(old.key))
	require.Same(t, recreated, r.byName("t", 0))

	r.remove(recreated)
	total, topics := r.traffic()
	require.Equal(t, Traffic{BytesIn: 5}, total)
	require.Empty(t, topics)

	r.close()
	require.False(t, r.add(old))
}

func TestBrokenReplicaKeepsItsTopicRelaxed(t *testing.T) {
	r, key := newRegistry(), logdir.Key{Topic: zklayout.ID{1}}
	r.recordOpenResult(key, partition.ErrCorrupt)
	require.True(t, r.possiblyRelaxed()[key.Topic])

	r.recordOpenResult(key, nil)
	require.Empty(t, r.possiblyRelaxed())
}
