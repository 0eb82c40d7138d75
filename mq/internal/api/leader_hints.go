package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// leaderHints tells a client whose request is refused where the partition's leader is, which saves it a Metadata request (KIP-951).
type leaderHints struct {
	c       *conn
	brokers []kmsg.MetadataResponseBroker // that were named
}

// leader returns a partition's leader and its epoch, -1 for what the broker does not know.
func (h *leaderHints) leader(topic topicRef, index int32, refusal kerr.Code) (id, epoch int32) {
	m := h.c.s.backend.Metadata
	img := m.Image()
	if topic.name == "" {
		topic.name = topicName(img, topic.id)
	}
	p := img.Partition(topic.name, index)
	if p == nil || p.Version < 0 {
		return -1, -1
	}
	id = img.Leader(p)
	if id == m.Self() && refusal == kerr.NotLeaderOrFollower { // the image is behind: the client would come back without a pause
		return -1, -1
	}
	if img.Brokers[id] == nil {
		return -1, p.State.LeaderEpoch
	}
	b, ok := brokerFor(img.Brokers[id], h.c.listener)
	if ok && !slices.ContainsFunc(h.brokers, func(b kmsg.MetadataResponseBroker) bool { return b.NodeID == id }) {
		h.brokers = append(h.brokers, b)
	}
	return id, p.State.LeaderEpoch
}
