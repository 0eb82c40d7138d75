package backend

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// The topics that hold the state of groups, of transactions and of share groups.
const (
	OffsetsTopic = "__consumer_offsets"
	TxnTopic     = "__transaction_state"
	ShareTopic   = "__share_group_state"
)

// InternalTopic says whether the cluster itself owns the topic. What it holds is state that the brokers read back, not records that
// may go.
func InternalTopic(name string) bool {
	return name == OffsetsTopic || name == TxnTopic || name == ShareTopic || name == delay.Topic
}

// topicNameMax is the longest name of a topic, in bytes.
const topicNameMax = 249

// CheckTopicName says what is wrong with a topic's name; empty if nothing is.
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

// The configuration that says whether old records go, and its value that keeps the newest of each key.
const (
	CleanupPolicy = "cleanup.policy"
	compact       = "compact"
)

// DeletesRecords says whether old records of a topic go by retention: not those of an internal topic, whatever its configuration says,
// nor those of one whose policy does not say so. standard is the policy where a topic does not say.
func DeletesRecords(t *meta.Topic, standard string) bool {
	return !InternalTopic(t.Name) && slices.Contains(policyOf(t, standard), "delete")
}

// OnlyCompacted says whether records of a topic stay although a client asks for their deletion. Those of one with neither policy go:
// nothing else would ever remove them.
func OnlyCompacted(t *meta.Topic, standard string) bool {
	policy := policyOf(t, standard)
	return slices.Contains(policy, compact) && !slices.Contains(policy, "delete")
}

func policyOf(t *meta.Topic, standard string) []string {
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

// GuardConfig makes a topic's new configuration keep what the cluster depends on: the cleanup policy of an internal topic is to compact,
// which is added where the client does not say, and anything else is refused.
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

// guardDelayConfig is GuardConfig for the topic of delayed messages, none of which may go before it is due by the broker's clock.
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
