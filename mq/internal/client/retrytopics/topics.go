package retrytopics

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Names derives the names of a queue's further topics and groups from its QueueConfig.Name and Topic.
type Names struct{ Queue, Topic string }

// Prefix begins all those names. It avoids names such as "orders.retry", which programs use.
func (n Names) Prefix() string { return n.Queue + ".vivarium-" }

// Waiting names the waiting topic, and the consumer group that moves its records.
func (n Names) Waiting() string { return n.name("waiting") }

// RetryGroup names the share group that reads the retry topics. The queue's own group would not do: an operator may
// have set it to start at a topic's end, and Kafka limits the members of a group.
func (n Names) RetryGroup() string { return n.name("retry") }

// NamesOfRetryGroup undoes RetryGroup. found is false if no topic gives the queue that group.
func NamesOfRetryGroup(queue, group string) (_ Names, found bool) {
	names := Names{Queue: queue, Topic: queue}
	if topic, ok := strings.CutPrefix(group, names.RetryGroup()+"."); ok {
		names.Topic = topic
	}
	return names, names.RetryGroup() == group
}

// RetryTopic names the topic through which the retries of a priority return.
func (n Names) RetryTopic(priority int) string { return share.LevelTopic(n.RetryGroup(), priority) }

// JobTopic names the topic to which the jobs of a priority are sent.
func (n Names) JobTopic(priority int) string { return share.LevelTopic(n.Topic, priority) }

// JobTopicOf returns the JobTopic that belongs to a retry topic. It returns any other topic unchanged.
func (n Names) JobTopicOf(topic string) string {
	if topic == n.RetryTopic(0) {
		return n.Topic
	}
	if base, priority := share.SplitLevel(topic); base == n.RetryTopic(0) {
		return n.JobTopic(priority)
	}
	return topic
}

// AllowsDelays reports whether a sender may use the waiting topic. Only receivers with the sender's Name move its
// records, and a topic that several queues read may have no such receiver.
func (n Names) AllowsDelays() bool { return n.Topic == n.Queue }

func (n Names) name(kind string) string {
	if n.Topic == n.Queue {
		return n.Prefix() + kind
	}
	return n.Prefix() + kind + "." + n.Topic // queues on different topics may share a Name
}

// Setting is an entry of a topic's configuration.
type Setting struct {
	Key, Value string
	// onlyWaiting is set if an operator may change the setting of a retry topic.
	onlyWaiting bool
}

// Settings are those with which the waiting and the retry topics are created.
var Settings = []Setting{
	{Key: "cleanup.policy", Value: "delete"},
	{Key: "message.timestamp.type", Value: "CreateTime"},
	{Key: "retention.ms", Value: "-1", onlyWaiting: true},
	{Key: "retention.bytes", Value: "-1", onlyWaiting: true},
}

// HeaderBytesMax bounds what this package's headers add to a record.
const HeaderBytesMax = 256

// Topic describes an existing waiting or retry topic.
type Topic struct {
	Name       string
	Partitions int
	Configs    map[string]string
}

// PartitionsOf returns how many partitions the waiting topic or a retry topic needs.
func (n Names) PartitionsOf(topic string) int {
	if topic == n.Waiting() {
		return Partitions
	}
	return 1
}

// Lacks returns what a topic needs before it is safe for jobs of up to jobBytes, or "".
func (n Names) Lacks(t Topic, jobBytes int) string {
	var needs []string
	if want := n.PartitionsOf(t.Name); t.Partitions < want {
		needs = append(needs, fmt.Sprint(want, " partitions"))
	}
	for _, s := range Settings {
		applies := t.Name == n.Waiting() || !s.onlyWaiting
		if applies && t.Configs[s.Key] != s.Value {
			needs = append(needs, s.Key+"="+s.Value)
		}
	}
	if size, _ := strconv.Atoi(t.Configs["max.message.bytes"]); size < jobBytes+HeaderBytesMax {
		needs = append(needs, fmt.Sprintf("max.message.bytes=%d or more", jobBytes+HeaderBytesMax))
	}
	return strings.Join(needs, ", ")
}
