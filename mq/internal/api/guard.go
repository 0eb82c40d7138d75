package api

import (
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// change is what a client wants to do to a topic.
type change uint8

const (
	appendTo        change = iota // Produce
	deleteRecordsOf               // DeleteRecords
	deleteWhole                   // DeleteTopics
	addPartitionsTo               // CreatePartitions
)

// checkTopicChange checks that a client may change a topic in this way. Every request that changes topics calls it, and
// changes of configurations go through backend.GuardConfig. Apache Kafka refuses Produce and DeleteRecords with the
// same codes, but lets authorized clients delete or extend an internal topic.
func (s *Server) checkTopicChange(topic string, what change) backend.Outcome {
	sendsDelayed := topic == delay.Topic && what == appendTo // Queues.CheckDelayed checks each such message
	if topicname.Internal(topic) && !sendsDelayed {
		switch what {
		case appendTo:
			return backend.Outcome{Code: kerr.InvalidTopicException, Text: "the topic is internal: a client that writes there can change the offsets of any group"}
		case deleteRecordsOf:
			return backend.Outcome{Code: kerr.InvalidTopicException, Text: "the topic is internal: its records are the state of the cluster"}
		case deleteWhole:
			return backend.Outcome{Code: kerr.InvalidRequest, Text: "the topic is internal"}
		case addPartitionsTo:
			return backend.Outcome{Code: kerr.InvalidRequest, Text: "the topic is internal: which partition a group is in depends on their number"}
		}
	}
	if what == deleteRecordsOf {
		if t := s.backend.Metadata.Image().Topics.Get(topic); t != nil && backend.OnlyCompacted(t, s.topicDefault(backend.CleanupPolicy)) {
			return backend.Outcome{Code: kerr.PolicyViolation, Text: "the topic's cleanup.policy has compact and no delete"}
		}
	}
	return backend.Outcome{}
}

// topicDefault returns the default of a topic configuration key.
func (s *Server) topicDefault(name string) string {
	for _, d := range s.backend.Metadata.TopicDefaults(0) {
		if d.Name == name {
			return d.Value
		}
	}
	return ""
}
