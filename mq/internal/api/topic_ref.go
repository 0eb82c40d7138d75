package api

import (
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// topicRef is a topic as a request names it: by name or by id, according to its version.
type topicRef struct {
	name string
	id   layout.ID
}

// partitionRef is a partition as a request names it.
type partitionRef struct {
	topicRef
	index int32
}

// topicName returns the name of the topic that has an id, empty if there is none.
func topicName(img *meta.Image, id [16]byte) string {
	if t := img.TopicByID(id); t != nil {
		return t.Name
	}
	return ""
}

// findPartition returns the broker's replica of a partition; nil with the reason.
func (s *Server) findPartition(p partitionRef, byID bool) (backend.Partition, kerr.Code) {
	if byID {
		return s.backend.Logs.FindByID(p.id, p.index)
	}
	return s.backend.Logs.Find(p.name, p.index)
}
