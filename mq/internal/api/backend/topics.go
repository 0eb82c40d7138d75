package backend

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/delay"
)

// The topics that hold the state of groups, of transactions and of share groups.
const (
	OffsetsTopic = "__consumer_offsets"
	TxnTopic     = "__transaction_state"
	ShareTopic   = "__share_group_state"
)

// InternalTopic reports whether the cluster owns a topic. Such a topic holds state that brokers read back.
func InternalTopic(name string) bool {
	return name == OffsetsTopic || name == TxnTopic || name == ShareTopic || name == delay.Topic
}

// topicNameMax is the longest name of a topic, in bytes.
const topicNameMax = 249

// CheckTopicName returns why a topic name is invalid, or "".
func CheckTopicName(name string) string {
	switch {
	case name == "":
		return "the topic name is empty"
	case name == "." || name == "..":
		return "the topic name cannot be . or .."
	case len(name) > topicNameMax:
		return "the topic name is longer than 249 characters"
	}
	for i := range len(name) {
		switch ch := name[i]; {
		case 'a' <= ch && ch <= 'z', 'A' <= ch && ch <= 'Z', '0' <= ch && ch <= '9', ch == '.', ch == '_', ch == '-':
		default:
			return "the topic name has a character other than letters, digits, '.', '_' and '-'"
		}
	}
	return ""
}

// The key of a topic's cleanup policy, and its value for compaction.
const (
	CleanupPolicy = "cleanup.policy"
	compact       = "compact"
)

// DeletesRecords reports whether retention deletes a topic's old records. It never does in an internal topic, whatever
// its configuration. standard is the policy of topics that set none.
func DeletesRecords(t *metadata.Topic, standard string) bool {
	return !InternalTopic(t.Name) && slices.Contains(policyOf(t, standard), "delete")
}

// OnlyCompacted reports whether a topic refuses DeleteRecords. A topic with neither policy accepts that request,
// because nothing else would ever remove its records.
func OnlyCompacted(t *metadata.Topic, standard string) bool {
	policy := policyOf(t, standard)
	return slices.Contains(policy, compact) && !slices.Contains(policy, "delete")
}

func policyOf(t *metadata.Topic, standard string) []string {
	policy, says := t.Config[CleanupPolicy]
	if !says {
		policy = standard
	}
	return SplitList(policy)
}

// SplitList returns the elements of a configuration value that is a list.
func SplitList(list string) []string {
	if strings.TrimSpace(list) == "" {
		return nil
	}
	all := strings.Split(list, ",")
	for i := range all {
		all[i] = strings.TrimSpace(all[i])
	}
	return all
}

// GuardConfig protects internal topics. It adds cleanup.policy=compact to their new configuration, and refuses any
// other policy.
func GuardConfig(topic string, config map[string]string) Outcome {
	if !InternalTopic(topic) {
		return Outcome{}
	}
	if topic == delay.Topic {
		return guardDelayConfig(config)
	}
	if policy, says := config[CleanupPolicy]; says && !slices.Equal(slices.Compact(SplitList(policy)), []string{compact}) {
		return Outcome{Code: kerr.InvalidConfig, Text: fmt.Sprintf("configuration %s of the internal topic %s is %.40q, want %s", CleanupPolicy, topic, policy, compact)}
	}
	config[CleanupPolicy] = compact
	return Outcome{}
}

// guardDelayConfig is GuardConfig for delay.Topic, which must keep each message until the broker's clock makes it due.
func guardDelayConfig(config map[string]string) Outcome {
	for _, must := range [][2]string{
		{CleanupPolicy, "delete"},
		{"retention.ms", "-1"},
		{"retention.bytes", "-1"},
		{"message.timestamp.type", "LogAppendTime"},
		{"max.message.bytes", strconv.Itoa(2 * delay.MessageBytesMax)},
	} {
		if value, says := config[must[0]]; says && strings.TrimSpace(value) != must[1] {
			return Outcome{Code: kerr.InvalidConfig, Text: fmt.Sprintf("configuration %s of the internal topic %s is %.40q, want %s", must[0], delay.Topic, value, must[1])}
		}
		config[must[0]] = must[1]
	}
	return Outcome{}
}
