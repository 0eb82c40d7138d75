package backend

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// The key of a topic's cleanup policy, and its value for compaction.
const (
	CleanupPolicy = "cleanup.policy"
	compact       = "compact"
)

// DeletesRecords reports whether retention deletes a topic's old records. It never does in an internal topic, whatever
// its configuration. defaultPolicy is the policy of topics that set none.
func DeletesRecords(t *metadata.Topic, defaultPolicy string) bool {
	return !topicname.Internal(t.Name) && slices.Contains(policyOf(t, defaultPolicy), "delete")
}

// OnlyCompacted reports whether a topic refuses DeleteRecords. A topic with neither policy accepts that request,
// because nothing else would ever remove its records.
func OnlyCompacted(t *metadata.Topic, defaultPolicy string) bool {
	policy := policyOf(t, defaultPolicy)
	return slices.Contains(policy, compact) && !slices.Contains(policy, "delete")
}

func policyOf(t *metadata.Topic, defaultPolicy string) []string {
	policy, isSet := t.Config[CleanupPolicy]
	if !isSet {
		policy = defaultPolicy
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
	if !topicname.Internal(topic) {
		return Outcome{}
	}
	if topic == delay.Topic {
		return guardDelayConfig(config)
	}
	if policy, isSet := config[CleanupPolicy]; isSet && !slices.Equal(slices.Compact(SplitList(policy)), []string{compact}) {
		return Outcome{Code: kerr.InvalidConfig, Text: fmt.Sprintf("configuration %s of the internal topic %s is %.40q, want %s", CleanupPolicy, topic, policy, compact)}
	}
	config[CleanupPolicy] = compact
	return Outcome{}
}

// guardDelayConfig is GuardConfig for delay.Topic, the internal topic in which delayed messages wait. It must keep each
// message until the broker's clock makes it due.
func guardDelayConfig(config map[string]string) Outcome {
	for _, required := range []struct{ key, value string }{
		{CleanupPolicy, "delete"},
		{"retention.ms", "-1"},
		{"retention.bytes", "-1"},
		{"message.timestamp.type", "LogAppendTime"},
		{"max.message.bytes", strconv.Itoa(2 * delay.MessageBytesMax)}, // leaves space to append the largest message again
	} {
		if value, isSet := config[required.key]; isSet && strings.TrimSpace(value) != required.value {
			return Outcome{Code: kerr.InvalidConfig, Text: fmt.Sprintf("configuration %s of the internal topic %s is %.40q, want %s", required.key, delay.Topic, value, required.value)}
		}
		config[required.key] = required.value
	}
	return Outcome{}
}
