package api

import (
	"fmt"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// checkPreconditions refuses a batch if the queue of one of its senders has been deleted. The sender then declares the
// queue again, and repeats the batch. preconditions is the value of wire.PreconditionsTag, or nil.
func (s *Server) checkPreconditions(cl *call, topic string, preconditions []byte) backend.AppendResult {
	if preconditions == nil {
		return backend.AppendResult{}
	}
	img := s.backend.Metadata.Image()
	for text := range strings.SplitSeq(string(preconditions), share.PreconditionSeparator) {
		precondition, err := share.ParsePrecondition(text)
		if err != nil {
			return backend.AppendResult{Code: kerr.InvalidRequest, Message: err.Error()}
		}
		isDoomed := img.Deleting[topic] || img.Deleting[precondition.Topic] // a marked topic goes with all its jobs
		// A client learns nothing about a topic that it may not write to.
		if (isDoomed || !preconditionHolds(img, precondition)) && cl.CanWrite(precondition.Topic) {
			why := fmt.Sprintf("queue %.250q is not declared on topic %.250q", precondition.Queue, precondition.Topic)
			return backend.AppendResult{Code: kerr.GroupIDNotFound, Message: why}
		}
	}
	return backend.AppendResult{}
}

func preconditionHolds(img *metadata.Image, precondition share.Precondition) bool {
	group := img.GroupConfig(precondition.Queue)
	lacksHold := precondition.Jobs && share.HoldsNothing(group, precondition.Topic)
	if share.HasSource(group[share.KeyTopics], precondition.Topic) && !lacksHold {
		return true
	}
	for level := range precondition.Levels {
		t := img.Topics.Get(share.LevelTopic(precondition.Topic, level))
		if t != nil && !share.KeepsAll(func(key string) string { return t.Config[key] }) { // a missing topic has its own error
			return false
		}
	}
	return precondition.Levels > 0
}
