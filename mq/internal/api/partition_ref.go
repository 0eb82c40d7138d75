package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// topicRef is a topic as a request names it: by name or by id, according to its version.
type topicRef struct {
	name string
	id   zklayout.ID
}

// partitionRef is a partition as a request names it.
type partitionRef struct {
	topicRef
	index int32
}

// findPartition returns the broker's replica of a partition, or nil and an error code.
func (s *Server) findPartition(p partitionRef, byID bool) (backend.Partition, kerr.Code) {
	if byID {
		return s.backend.Logs.FindByID(p.id, p.index)
	}
	return s.backend.Logs.Find(p.name, p.index)
}

// leaderHints adds the current leader to a partition's error, which saves the client a Metadata request (KIP-951).
type leaderHints struct {
	c       *conn
	brokers []kmsg.MetadataResponseBroker // the leaders named so far
}

// leader returns the leader and leader epoch to report for a partition that has failed with the code refusal. Each is
// -1 if this broker's image, its copy of the cluster's metadata, does not tell. It also adds the leader's address on
// the client's listener to h.brokers, once, for the end of the response.
func (h *leaderHints) leader(topic topicRef, index int32, refusal kerr.Code) (id, epoch int32) {
	m := h.c.server.backend.Metadata
	img := m.Image()
	if topic.name == "" { // the request names the topic by id
		topic.name = apimsg.TopicName(img, topic.id)
	}
	p := img.Partition(topic.name, index)
	if p == nil || p.Version < 0 { // a negative version: the partition has no state znode yet
		return -1, -1
	}
	id = img.Leader(p)
	// This broker has just refused as a non-leader, although its image says that it leads. A hint to itself would make
	// the client retry here without a pause.
	if id == m.Self() && refusal == kerr.NotLeaderOrFollower {
		return -1, -1
	}
	if img.Brokers[id] == nil { // no live broker leads
		return -1, p.State.LeaderEpoch
	}
	b, ok := brokerFor(img.Brokers[id], h.c.listener)
	if ok && !slices.ContainsFunc(h.brokers, func(b kmsg.MetadataResponseBroker) bool { return b.NodeID == id }) {
		h.brokers = append(h.brokers, b)
	}
	return id, p.State.LeaderEpoch
}
