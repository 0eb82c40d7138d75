package metadata

import (
	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A cluster is upgraded one broker at a time, so a new format or request may be used only once every live broker
// supports it. Each broker registers its release, and package release says which one brought a feature.

// AllHave reports whether every live broker runs the release that brought a feature, or a later one.
func (img *Image) AllHave(feature release.Number) bool {
	for id := range img.Brokers {
		if img.Features[id].Release < feature {
			return false
		}
	}
	return true
}

// ConsumerGroups reports whether every live broker offers KIP-848 groups.
func (img *Image) ConsumerGroups() bool {
	for id := range img.Brokers {
		if !img.Features[id].ConsumerGroups {
			return false
		}
	}
	return true
}

// OffsetTopicID returns the id to store with an offset that is committed for a topic. It is zero for an unknown
// topic.
func (img *Image) OffsetTopicID(topic string) zklayout.ID {
	id, _, _ := img.Topic(topic)
	return id
}
