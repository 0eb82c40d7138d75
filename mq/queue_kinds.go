package mq

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq/internal/client/consume"
	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// This file has the two kinds of queue: for jobs, and for events.

// JobQueue returns the configuration of a queue that drops no job. Its fields may be changed before [Client.NewQueue].
//
// A job stays in the topic of that name from its Send until it is finished, whatever its age. A job that fails is tried
// 150 times in about a day, with waits that double from a second to ten minutes, each shortened at random by up to a
// fifth. Then it becomes a dead letter in "dlq." + name, where it waits for [Queue.Redrive] or [Queue.DropLetters].
//
// A JobQueue deletes finished jobs for all readers of its topic, unless that topic had records or a retention before.
// So subscribe to a topic with an [EventQueue], and publish to subscribers with a [Producer]. [The rules of queues]
// cover shared topics, jobs that crash their workers, and the deletion of dead letters.
//
// Apache Kafka never deletes finished jobs from the queue's topic. Without retry topics (ClientConfig.RetryTopics) it
// tries a job ten times at most. The queue runs with what the brokers have, and logs once what is missing.
//
// [The rules of queues]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/reference/guarantees.md#queues
func JobQueue(name string) QueueConfig {
	return QueueConfig{
		Name:            name,
		Topic:           name,
		DeleteFinished:  true,
		DeadLetters:     defaultLetterTopic(name, name),
		DeliveriesMax:   defaultDeliveriesMax,
		RetryBackoffMax: 10 * time.Minute,
	}
}

const defaultDeliveriesMax = 150

func init() {
	queueseam.MarkBare = func(cfg any) { cfg.(*QueueConfig).bare = true }
	queueseam.AwaitOutputs = awaitOutputs
	queueseam.IsRequested = func(m any) bool { return m.(*Message).isRequested }
	queueseam.MarkReadsCopies = func(cfg any) { cfg.(*ConsumerConfig).readsCopies = true }
	queueseam.MarkBoundReadsCopies = func(from any) { from.(*Bound).readsCopies = true }
	queueseam.BeginReset = func(ctx context.Context, client any, group, topic string, to any) (queueseam.Reset, error) {
		return client.(*Client).beginReset(ctx, group, topic, to.(Bound))
	}
}

func (cfg QueueConfig) isJobQueue() bool { return cfg.DeleteFinished && !cfg.bare }
func (cfg QueueConfig) subscribes() bool { return !cfg.DeleteFinished && !cfg.bare }

func (cfg QueueConfig) kindName() string {
	if cfg.subscribes() {
		return "EventQueue"
	}
	return "JobQueue"
}

func (cfg QueueConfig) topicUse() topicUse {
	if cfg.subscribes() {
		return topicUse{contents: "events", user: "an EventQueue"}
	}
	return topicUse{contents: "jobs", user: "a JobQueue"}
}

// defaultLetterTopic returns the dead-letter topic of a queue that names none. Two queues may share one.
func defaultLetterTopic(queue, source string) string {
	legal := strings.Map(func(r rune) rune {
		if topicname.Check("x"+string(r)) != "" {
			return '_'
		}
		return r
	}, queue)
	topic := "dlq." + legal
	if topic == source { // the queue reads dead letters
		topic = "dlq." + topic
	}
	const nameBytesMax = 249
	return topic[:min(len(topic), nameBytesMax)]
}

// letterTopic returns the dead-letter topic that a group's configuration names, or "".
func (c configsByName) letterTopic() string {
	return cmp.Or(c[share.KeyDeadLetters].Value, c[share.KeyLetterTopic].Value)
}

// withGroupDefaults fills in the limits that neither the configuration nor its group sets.
func (cfg QueueConfig) withGroupDefaults(group configsByName) QueueConfig {
	if cfg.bare {
		return cfg
	}
	letters := defaultLetterTopic(cfg.Name, cfg.Topic)
	hasKafkasLetters := group.vivarium() && group[share.KeyLetterTopic].Value != ""
	if stored := group.letterTopic(); stored == "" || (stored == letters && !hasKafkasLetters) {
		setDefault(&cfg.DeadLetters, letters)
	}
	if group.ownValue(share.KeyDeliveriesMax) == "" && group.ownValue(share.KeyQueueDeliveries) == "" {
		setDefault(&cfg.DeliveriesMax, defaultDeliveriesMax)
	}
	return cfg
}

// kafkaDeliveriesMax is the highest limit of deliveries that Apache Kafka allows by default.
const kafkaDeliveriesMax = 10

// supportedBy returns the configuration without what the brokers lack, and a sentence for each omission. The
// keys of the group's configuration tell what the brokers have. A bare queue keeps its fields, and fails instead.
func (cfg QueueConfig) supportedBy(group configsByName, wantsRetryTopics bool) (_ QueueConfig, missing []string) {
	if cfg.bare {
		return cfg, nil
	}
	has := func(key string) bool { return group[key].Name != "" }

	if cfg.DeleteFinished && !group.vivarium() {
		missing = append(missing, "finished jobs are not deleted, so the topic grows until you set its retention.ms")
	}

	if cfg.DeliveriesMax == 0 || has(share.KeyQueueDeliveries) {
		return cfg, missing
	}

	// The receiver applies DeliveriesMax. Kafka's count includes deliveries that did not happen, and must not decide.
	beyondKafka := cfg.DeliveriesMax < 0 || cfg.DeliveriesMax > kafkaDeliveriesMax
	if beyondKafka && !wantsRetryTopics { // those topics have a warning of their own
		missing = append(missing, "without retry topics a job gets at most 10 deliveries")
	}
	cfg.DeliveriesMax = 0
	if has(share.KeyDeliveriesMax) {
		cfg.DeliveriesMax = max(kafkaDeliveriesMax, group.deliveriesMax())
	}
	return cfg, missing
}

// writesAllLetters reports whether only the queue's receivers write its dead letters, as before Kafka 4.4.
func (cfg QueueConfig) writesAllLetters(group configsByName) bool {
	return !cfg.bare && !group.vivarium() && group[share.KeyLetterTopic].Name == ""
}

// A subscriber shortens no other reader's records (R38). It does not own its topic, and leaves retention.ms and
// share.KeyDeleteFinished alone. It sets share.KeyKeepUnfinished, with which the retention waits for it.

// EventQueue returns the configuration of one subscriber of a topic, with the retries and dead letters of a [JobQueue].
// Its fields may be changed before [Client.NewQueue].
//
// The name stores the subscriber's progress, and must not change: a new name starts at the oldest retained record.
// Give each subscription a name of its own, such as "billing.orders". One name on several topics is one queue.
//
// From the first Declare or Receive on, the topic keeps the records that the queue has not finished, even beyond its
// retention.ms. So delete a queue that you no longer use. Finished records stay for that retention, which on a disk is
// unlimited by default. They go sooner on a job queue's topic, and in memory without a retention, where a partition
// frees them at 2 MiB at most.
//
// On Apache Kafka unfinished events expire like any other record, and the queue logs that. A topic that the queue
// creates there keeps all events, unless the cluster's operator has set a retention.
func EventQueue(name, topic string) QueueConfig {
	cfg := JobQueue(name)
	cfg.Topic = topic
	cfg.DeadLetters = defaultLetterTopic(name, topic)
	cfg.DeleteFinished = false
	return cfg
}

// subscriptionCheckTimeout is how long a partition without a leader can delay a subscriber's first start.
const subscriptionCheckTimeout = time.Second

// warnOfNewSubscription logs if a subscriber that is new on its topic has missed records. group has the group's
// settings from before the first heartbeat, which adds the topic to them.
func (q *Queue) warnOfNewSubscription(ctx context.Context, group configsByName) {
	name := q.cfg.Name
	if !q.cfg.subscribes() || !group.vivarium() || share.HasSource(group[share.KeyTopics].Value, q.cfg.Topic) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, subscriptionCheckTimeout)
	defer cancel()
	for _, topic := range q.topics {
		starts, _ := q.c.ListOffsets(ctx, topic, OffsetEarliest) // a failure only costs the warning
		for partition, start := range starts {
			if start.Offset > 0 {
				consume.WarnOfDeletedStart(q.c.kafka, "queue "+name, kafka.TopicPartition(TopicPartition{topic, partition}), start.Offset)
				return
			}
		}
	}
}

// builtInWeek is the retention.ms of Apache Kafka where no operator has set one.
const builtInWeek = "604800000"

// createEventTopic creates a topic of events on Apache Kafka, whose retention waits for no subscriber. Only the brokers
// know which retention the topic inherits, so it is turned off afterwards.
func (c *Client) createEventTopic(ctx context.Context, spec TopicSpec) error {
	if err := c.createDurableTopic(ctx, spec); err != nil {
		return err
	}

	err := c.kafka.Retry(ctx, func() error {
		configs, err := c.topicConfigs(ctx, spec.Name, keyRetentionMillis)
		retention := configs[keyRetentionMillis]
		if err != nil || retention.Value != builtInWeek || !retention.Default || c.brokersSetRetention(ctx) {
			return err
		}
		return c.AlterTopicConfigs(ctx, spec.Name, ConfigChange{Name: keyRetentionMillis, Value: unlimitedRetention})
	})
	if isRefusal(err) {
		c.kafka.WarnOnce(kafka.Mistake("topic "+spec.Name), "may lose events: this client may not check or turn off its retention", "err", err)
		return nil
	}
	return err
}

// brokersSetRetention reports whether an operator is known to have set the brokers' retention. A topic's retention.ms
// may pass for a default if it was given in hours or minutes.
func (c *Client) brokersSetRetention(ctx context.Context) bool {
	for id := range c.cluster.View().Brokers {
		configs, err := c.configsAt(ctx, id, kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(id)), "log.retention.hours", "log.retention.minutes")
		if err != nil { // most clients may not read a broker's settings
			continue
		}
		return configs.ownValue("log.retention.hours") != "" || configs.ownValue("log.retention.minutes") != ""
	}
	return false
}
