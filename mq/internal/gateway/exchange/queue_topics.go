package exchange

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file creates the topics and the share group of a shared queue, and repairs them if somebody has deleted them.

// markBrokenLocked marks a shared queue as broken, so that the sweeper provisions it again.
func (q *queue) markBrokenLocked() {
	q.broken = true
	q.b.mu.watched[q.znode()] = struct{}{}
	q.b.sweepSoon()
}

// deleteFinished is the setting with which a topic keeps exactly the messages that are not acknowledged.
const deleteFinished = "queue.delete.finished"

// topicCheckDelay is how long topics gather for one request of checkTopics.
const topicCheckDelay = 200 * time.Millisecond

// checkTopicLocked has a topic's settings checked, after a record was written at offset 0. If the topic was deleted, a
// receiver may have created it again with the brokers' default retention.
func (q *queue) checkTopicLocked(topic string) {
	b := q.b
	if b.mu.uncheckedTopics == nil {
		b.mu.uncheckedTopics = map[string]*queue{}
		b.goLocked(b.checkTopics)
	}
	b.mu.uncheckedTopics[topic] = q
}

func (b *backend) checkTopics() {
	_ = retry.Sleep(b.ctx, topicCheckDelay) // if the backend has ended, the request fails
	b.mu.Lock()
	unchecked := b.mu.uncheckedTopics
	b.mu.uncheckedTopics = nil
	b.mu.Unlock()

	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	for _, topic := range b.intactTopics(ctx, slices.Collect(maps.Keys(unchecked))) {
		delete(unchecked, topic)
	}
	for topic, q := range unchecked {
		if b.queue(q.def.VirtualHost, q.def.Name) != q {
			continue
		}
		if on, err := b.settingIsOn(ctx, topic, deleteFinished); !on && err == nil {
			b.mu.Lock()
			q.markBrokenLocked()
			b.mu.Unlock()
		}
	}
}

// intactTopics asks one broker which of some topics have the setting deleteFinished. After a failure it returns none.
func (b *backend) intactTopics(ctx context.Context, topics []string) (intact []string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	cluster, err := b.own.kafka.Cluster(ctx)
	if err != nil {
		return nil
	}

	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: []string{deleteFinished},
		})
	}
	resp, err := b.own.kafka.RoundTrip(ctx, cluster.Controller, req)
	if err != nil {
		return nil
	}

	for _, topic := range resp.(*kmsg.DescribeConfigsResponse).Resources {
		if len(topic.Configs) == 1 && topic.Configs[0].Value != nil && *topic.Configs[0].Value == "true" {
			intact = append(intact, topic.ResourceName)
		}
	}
	return intact
}

// settingIsOn reports whether a topic exists, and has a setting with the value true.
func (b *backend) settingIsOn(ctx context.Context, topic, name string) (bool, error) {
	entries, err := b.own.kafka.DescribeTopicConfigs(ctx, topic)
	on := slices.ContainsFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == name && e.Value == "true" })
	return on, gateway.Ignore(err, mq.ErrUnknownTopicOrPartition)
}

// topicSettings returns the settings that every topic of the gateways needs, after some further ones.
func topicSettings(further []mq.ConfigChange) []mq.ConfigChange {
	return append(slices.Clip(further),
		mq.ConfigChange{Name: "max.message.bytes", Value: strconv.Itoa(recordBytesMax + 4*textBytesMax)},
		mq.ConfigChange{Name: deleteFinished, Value: "true"})
}

// newTopic describes a topic with one partition and the topicSettings.
func newTopic(name string, further []mq.ConfigChange) mq.TopicSpec {
	configs := map[string]string{"retention.bytes": "-1", "cleanup.policy": "delete"} // whatever the brokers' defaults are
	for _, setting := range topicSettings(further) {
		configs[setting.Name] = setting.Value
	}
	return mq.TopicSpec{Name: name, Partitions: 1, Configs: configs}
}

// ensureTopic creates a topic as u, or gives the topicSettings to a topic that exists.
func (b *backend) ensureTopic(ctx context.Context, u *user, topic string, further ...mq.ConfigChange) error {
	exists, err := b.topicExists(ctx, topic)
	if err != nil {
		return err
	}
	if exists {
		// A broker may still describe a topic that has just been deleted.
		if err := b.own.kafka.AlterTopicConfigs(ctx, topic, topicSettings(further)...); !errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			return err
		}
	}
	return b.znodes.CreateTopic(ctx, u.kafka, newTopic(topic, further))
}

func (b *backend) topicExists(ctx context.Context, topic string) (bool, error) {
	_, err := b.own.kafka.DescribeTopic(ctx, topic)
	return err == nil, gateway.Ignore(err, mq.ErrUnknownTopicOrPartition)
}

// provision creates what the brokers lack of a shared queue. The caller holds the lock of its znode.
func (q *queue) provision(ctx context.Context) error {
	for _, topic := range q.topics() {
		if err := q.provisionTopic(ctx, topic); err != nil {
			return err
		}
	}
	return q.declareGroup(ctx)
}

// furtherSettings returns what the queue's topics need besides the topicSettings.
func (q *queue) furtherSettings() []mq.ConfigChange {
	if q.options().TTLMillis == topology.None {
		return nil
	}
	// A sender's clock must not decide when its records expire.
	return []mq.ConfigChange{{Name: "message.timestamp.type", Value: "LogAppendTime"}}
}

func (q *queue) declareGroup(ctx context.Context) error {
	b, cfg := q.b, q.config()
	if q.options().DeadLetterExchange != nil {
		cfg.DeadLetters = b.lettersTopic()
		if err := b.ensureLetters(ctx); err != nil {
			return err
		}
	}
	return withQueue(b.own, cfg, func(stored *mq.Queue) error { return stored.Declare(ctx) })
}
