package metadata_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func TestOffsetsGetTopicIDsOnceAllBrokersReadThem(t *testing.T) {
	img := &metadata.Image{
		Brokers:  map[int32]*metadata.Broker{1: {}, 2: {}},
		Features: map[int32]zklayout.Features{1: {Release: release.OffsetTopicIDs}, 2: {Release: release.OffsetTopicIDs - 1}},
	}
	img.Topics = img.Topics.With("t", &metadata.Topic{ID: zklayout.ID{7}})
	require.Zero(t, img.OffsetTopicID("t"))

	img.Features[2] = img.Features[1]
	require.Equal(t, zklayout.ID{7}, img.OffsetTopicID("t"))
}
