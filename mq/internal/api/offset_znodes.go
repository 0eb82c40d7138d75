package api

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// ZnodeOffsets keeps the offsets of OffsetCommit and OffsetFetch 0, which consumers before Kafka 0.9 also read and write in ZooKeeper
// themselves. Any broker answers, and the group's coordinator knows nothing of them.
type ZnodeOffsets interface {
	// CommitToZnodes writes the offsets one by one, without their texts. After an error, some may have been written.
	CommitToZnodes(ctx context.Context, group string, offsets []group.OffsetCommit) kerr.Code
	// FetchFromZnodes returns the offset of each partition, in order.
	FetchFromZnodes(ctx context.Context, group string, partitions []group.TopicPartition) ([]group.OffsetFetched, kerr.Code)
}
