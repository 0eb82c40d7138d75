package metadata

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// AssignedTo returns a partition and its topic, or nil if the broker has no replica of that partition.
func (img *Image) AssignedTo(broker int32, topic zklayout.ID, index int32) (*Topic, *Partition) {
	t := img.TopicByID(topic)
	if t == nil || int(index) >= len(t.Partitions) || !slices.Contains(t.Partitions[index].Replicas, broker) {
		return nil, nil
	}
	return t, &t.Partitions[index]
}

// LastCopyOn reports whether a broker, which must be assigned the partition, has the only replica that is known to
// have every committed record.
func (p *Partition) LastCopyOn(broker int32) bool {
	return len(p.Replicas) == 1 || slices.Equal(p.State.Complete(), []int32{broker})
}
