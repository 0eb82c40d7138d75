//go:build integration

package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func TestPausesCountInFullBesideAnotherProcess(t *testing.T) {
	var b Broker
	b.cfg.Owner.Holds = func(id int32) bool { return id == 1 }
	img := &metadata.Image{Brokers: map[int32]*metadata.Broker{1: {}}, Features: map[int32]zklayout.Features{1: {}}}
	require.True(t, b.ownerHoldsCluster(img))

	img.Features[2] = zklayout.Features{}
	require.False(t, b.ownerHoldsCluster(img), "another node is down")
	b.cfg.Owner.Cluster = true
	require.True(t, b.ownerHoldsCluster(img), "a broker that is down cannot start without the cluster's ensemble")

	img.Brokers[2] = &metadata.Broker{}
	require.False(t, b.ownerHoldsCluster(img))
}
