package meta

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

// Suspected reports whether a registered broker is presumed dead because it refuses connections.
func (img *Image) Suspected(id int32) bool {
	incarnation, ok := img.suspicions[id]
	return ok && img.Brokers[id] != nil && img.Brokers[id].Incarnation == incarnation
}

// Offline reports whether clients are told that a broker's replica of a partition is offline.
func (img *Image) Offline(p *Partition, id int32) bool {
	return img.Brokers[id] == nil || img.Suspected(id) && !slices.Contains(p.State.ISR, id)
}

// Advertised returns the sorted ids of the brokers that metadata responses list. A suspected broker is listed while it
// is the controller or in an ISR: the suspicion may be wrong, and clients need the address of every broker that a
// response names.
func (img *Image) Advertised() []int32 {
	return slices.DeleteFunc(img.BrokerIDs(), func(id int32) bool {
		return img.Suspected(id) && id != img.Controller && !img.anyState(func(s *layout.PartitionState) bool { return slices.Contains(s.ISR, id) })
	})
}

// Replaceable reports whether a broker is the controller, or leads a partition that has another in-sync replica.
func (img *Image) Replaceable(id int32) bool {
	return img.Controller == id || img.anyState(func(s *layout.PartitionState) bool { return s.Leader == id && len(s.ISR) > 1 })
}

func (img *Image) anyState(fits func(*layout.PartitionState) bool) bool {
	for _, t := range img.Topics {
		for i := range t.Partitions {
			if fits(&t.Partitions[i].State) {
				return true
			}
		}
	}
	return false
}

func (b *Builder) suspicions() map[int32]int64 {
	return own(b, &b.suspicionsDirty, func(i *Image) *map[int32]int64 { return &i.suspicions })
}
