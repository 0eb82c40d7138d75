package share

import (
	"slices"
	"strings"
)

// Each priority (level) of a queue has its own topic: "mail" for level 0, "mail.priority1" for level 1, and so on.

// LevelTopic returns the topic of a priority.
func LevelTopic(topic string, level int) string {
	if level == 0 {
		return topic
	}
	return string(AppendLevel([]byte(topic), level))
}

// AppendLevel turns the name of a topic of priority 0 into that of a higher priority.
func AppendLevel(topic []byte, level int) []byte {
	return append(append(topic, PriorityInfix...), levelNames[level]...)
}

// levelNames has what follows PriorityInfix. Earlier releases had 8 levels, and a receiver reads every level that has a
// topic. So the further ones have names that no existing topic is likely to have, and that no AMQP queue can have.
var levelNames = [PrioritiesMax]string{
	"0", "1", "2", "3", "4", "5", "6", "7",
	"7--plus1", "7--plus2", "7--plus3", "7--plus4", "7--plus5", "7--plus6", "7--plus7", "7--plus8",
}

// SplitLevel is the inverse of LevelTopic. It returns any other name as it is, with the level 0.
func SplitLevel(topic string) (base string, level int) {
	base = topic[:max(strings.LastIndexByte(topic, '.'), 0)]
	name, found := strings.CutPrefix(topic[len(base):], PriorityInfix)
	level = slices.Index(levelNames[:], name)
	if !found || level <= 0 {
		return topic, 0
	}
	return base, level
}

// BaseTopic returns the topic of priority 0 for that of a higher priority, and any other name as it is.
func BaseTopic(topic string) string {
	base, _ := SplitLevel(topic)
	return base
}

// IsLevel reports whether a queue takes a topic that has the name of a further priority for that priority. A producer's
// topic may have such a name too, so a queue must have created or configured it. registry is the queue's, or nil.
func IsLevel(topicConfig map[string]string, registry *Registry) bool {
	if registry != nil && !registry.OnlyMarkedLevels {
		return true
	}
	isConfigured := Owned(topicConfig) || KeepsUnfinished(topicConfig) || DeletesFinished(topicConfig)
	return isConfigured && !StandsAlone(topicConfig)
}

// StandsAlone reports whether a topic with the name of a further priority is marked as none. A queue that has such a
// topic as its priority 0, and does not own it, says so with an explicit KeyOwned=false.
func StandsAlone(topicConfig map[string]string) bool { return topicConfig[KeyOwned] == "false" }
