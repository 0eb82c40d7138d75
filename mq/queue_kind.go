package mq

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// queueKind says what has made a QueueConfig.
type queueKind uint8

const (
	plainQueue queueKind = iota // a literal: the queue may drop messages, and fails if the brokers lack a feature
	jobQueue                    // JobQueue
	eventQueue                  // EventQueue
)

// topicNeed is what a queue needs of a topic, so that no default deletes its messages (R38).
type topicNeed uint8

const (
	onlyExist    topicNeed = iota // the brokers' defaults apply
	keepAll                       // inherited retention and compaction are off
	neverCompact                  // inherited compaction is off; Apache Kafka's retention cannot wait, and stays as it is (R40)
	holdEvents                    // the retention waits for the declared queues
	holdJobs                      // the default retention also waits for this queue's declaration
)

// subscribes reports whether the queue leaves finished records to a retention that waits for it.
func (n topicNeed) subscribes() bool { return n == holdEvents || n == holdJobs }

// topicNeed decides what a queue needs of its Topic. topic has that topic's deletionKeys, or is nil if they are not
// known. They matter only to a renamed JobQueue on vivarium's brokers.
func (cfg QueueConfig) topicNeed(vivarium bool, topic configsByName) topicNeed {
	// A topic that only compacts suits neither kind of queue, and the declaration refuses it.
	isShared := topic.policyHas(policyDelete) && !holdsJobs(cfg.Topic, topic)
	switch {
	case cfg.kind == plainQueue:
		return onlyExist
	case cfg.keepsHistory() && vivarium:
		return holdEvents
	case cfg.keepsHistory():
		return neverCompact
	case cfg.isRenamedJobQueue() && vivarium && isShared:
		return holdJobs
	}
	return keepAll
}

// keepsHistory reports whether this is an EventQueue that was not told to delete.
func (cfg QueueConfig) keepsHistory() bool { return cfg.kind == eventQueue && !cfg.DeleteFinished }

// isRenamedJobQueue reports whether this is a deleting JobQueue on a topic of another name.
func (cfg QueueConfig) isRenamedJobQueue() bool {
	return cfg.kind == jobQueue && cfg.DeleteFinished && cfg.Topic != cfg.Name
}

// holdsJobs reports whether a topic deletes finished records already, or was created by a queue for its own messages.
func holdsJobs(topic string, configs configsByName) bool {
	createdForJobs := configs.isOn(share.KeyOwned) && !share.HoldsLetters(topic, configs.ownValue)
	return createdForJobs || configs.isOn(share.KeyDeleteFinished)
}

func (cfg QueueConfig) topicUse() topicUse {
	if cfg.kind == eventQueue {
		return topicUse{contents: "events", user: "an EventQueue"}
	}
	return topicUse{contents: "jobs", user: "a JobQueue"}
}
