package repair

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

// DownReplicas returns the brokers of a partition, other than self, that are not registered or are presumed dead.
func DownReplicas(img *metadata.Image, p *metadata.Partition, self int32) []int32 {
	return slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool {
		return id == self || (img.Brokers[id] != nil && !img.Suspected(id))
	})
}

// StartFirst returns the harmless remedy that goes before advice which can lose records: to start the brokers that may
// have those records. It returns "" if there are no such brokers.
func StartFirst(brokers []int32) string {
	const otherwise = ". Only if that does not help, "
	switch len(brokers) {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("first start broker %d with its data, or check its health if it runs", brokers[0]) + otherwise
	}
	return fmt.Sprintf("first start the brokers %v with their data, or check their health if they run", slices.Sorted(slices.Values(brokers))) + otherwise
}

// startOthersFirst is StartFirst for the other replicas of a partition that are down.
func (r *Repairer) startOthersFirst(p *metadata.Partition) string {
	return StartFirst(DownReplicas(r.cfg.Image(), p, r.self))
}
