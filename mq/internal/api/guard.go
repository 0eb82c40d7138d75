package api

import (
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// The topics that hold the state of groups and of transactions.
const (
	OffsetsTopic = "__consumer_offsets"
	TxnTopic     = "__transaction_state"
)

// InternalTopic says whether the cluster itself owns the topic. What it holds is state that the brokers read back, not records that
// may go.
func InternalTopic(name string) bool {
	return name == OffsetsTopic || name == TxnTopic || name == ShareTopic || name == delay.Topic
}

// change is what a client wants to do to a topic.
type change uint8

const (
	appendTo        change = iota // Produce
	deleteRecordsOf               // DeleteRecords
	deleteWhole                   // DeleteTopics
	addPartitionsTo               // CreatePartitions
)

// The configuration that says whether old records go, and its value that keeps the newest of each key.
const (
	cleanupPolicy = "cleanup.policy"
	compact       = "compact"
)

// guard says why a client may not change a topic in this way; the zero Outcome if it may. Every request that changes topics asks it, and
// those that change configurations ask GuardConfig. Apache Kafka refuses Produce and DeleteRecords with the same codes, and lets
// whoever may delete or extend an internal topic.
func (s *Server) guard(topic string, what change) Outcome {
	if InternalTopic(topic) && (topic != delay.Topic || what != appendTo) { // Queues.CheckDelayed guards that
		switch what {
		case appendTo:
			return Outcome{Code: kerr.InvalidTopicException, Text: "the topic is internal: whoever writes there can change the offsets of any group"}
		case deleteRecordsOf:
			return Outcome{Code: kerr.InvalidTopicException, Text: "the topic is internal: its records are the state of the cluster"}
		case deleteWhole:
			return Outcome{Code: kerr.InvalidRequest, Text: "the topic is internal"}
		case addPartitionsTo:
			return Outcome{Code: kerr.InvalidRequest, Text: "the topic is internal: which partition a group is in depends on their number"}
		}
	}
	if what == deleteRecordsOf {
		if t := s.backend.Metadata.Image().Topics[topic]; t != nil && onlyCompacted(t, s.topicDefault(cleanupPolicy)) {
			return Outcome{Code: kerr.PolicyViolation, Text: "the topic's cleanup.policy has compact and no delete"}
		}
	}
	return Outcome{}
}

// DeletesRecords says whether old records of a topic go by retention: not those of an internal topic, whatever its configuration says,
// nor those of one whose policy does not say so. standard is the policy where a topic does not say.
func DeletesRecords(t *meta.Topic, standard string) bool {
	return !InternalTopic(t.Name) && slices.Contains(policyOf(t, standard), "delete")
}

// onlyCompacted says whether records of a topic stay although a client asks for their deletion. Those of one with neither policy go:
// nothing else would ever remove them.
func onlyCompacted(t *meta.Topic, standard string) bool {
	policy := policyOf(t, standard)
	return slices.Contains(policy, compact) && !slices.Contains(policy, "delete")
}

func policyOf(t *meta.Topic, standard string) []string {
	policy, says := t.Config[cleanupPolicy]
	if !says {
		policy = standard
	}
	return elements(policy)
}

// topicDefault is the value of a configuration where a topic does not say.
func (s *Server) topicDefault(name string) string {
	for _, d := range s.backend.Metadata.TopicDefaults(0) {
		if d.Name == name {
			return d.Value
		}
	}
	return ""
}

// compacts says whether a cleanup policy is to compact and nothing else.
func compacts(policy string) bool {
	for v := range strings.SplitSeq(policy, ",") {
		if strings.TrimSpace(v) != compact {
			return false
		}
	}
	return true
}

// GuardConfig makes a topic's new configuration keep what the cluster depends on: the cleanup policy of an internal topic is to compact,
// which is added where the client does not say, and anything else is refused.
func GuardConfig(topic string, config map[string]string) Outcome {
	if !InternalTopic(topic) {
		return Outcome{}
	}
	if topic == delay.Topic {
		return guardDelayConfig(config)
	}
	if policy, says := config[cleanupPolicy]; says && !compacts(policy) {
		return Outcome{Code: kerr.InvalidConfig, Text: fmt.Sprintf("configuration %s of the internal topic %s is %.40q, want %s", cleanupPolicy, topic, policy, compact)}
	}
	config[cleanupPolicy] = compact
	return Outcome{}
}
