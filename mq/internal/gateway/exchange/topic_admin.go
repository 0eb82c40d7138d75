package exchange

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// topicAdmin describes, creates and configures the gateways' topics.
type topicAdmin struct {
	kafka  *mq.Client      // has the gateway's own login
	znodes *gateway.Znodes // keeps a note of each new topic, which gets more replicas when the cluster grows
}

// deleteFinished is the setting with which a topic keeps exactly the messages that are not acknowledged.
const deleteFinished = "queue.delete.finished"

// topicSettings appends the settings that every topic of the gateways needs to a copy of extra.
func topicSettings(extra []mq.ConfigChange) []mq.ConfigChange {
	return append(slices.Clip(extra),
		mq.ConfigChange{Name: "max.message.bytes", Value: strconv.Itoa(recordBytesMax + 4*textBytesMax)},
		mq.ConfigChange{Name: deleteFinished, Value: "true"})
}

// newTopic describes a topic with one partition and the topicSettings.
func newTopic(name string, extra []mq.ConfigChange) mq.TopicSpec {
	configs := map[string]string{"retention.bytes": "-1", "cleanup.policy": "delete"} // whatever the brokers' defaults are
	for _, setting := range topicSettings(extra) {
		configs[setting.Name] = setting.Value
	}
	return mq.TopicSpec{Name: name, Partitions: 1, Configs: configs}
}

// ensure creates a topic as u, or gives the topicSettings to a topic that exists.
func (t *topicAdmin) ensure(ctx context.Context, u *user, topic string, extra ...mq.ConfigChange) error {
	exists, err := t.exists(ctx, topic)
	if err != nil {
		return err
	}
	if exists {
		// A broker may still describe a topic that has just been deleted.
		if err := t.kafka.AlterTopicConfigs(ctx, topic, topicSettings(extra)...); !errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			return err
		}
	}
	return t.znodes.CreateTopic(ctx, u.kafka, newTopic(topic, extra))
}

func (t *topicAdmin) exists(ctx context.Context, topic string) (bool, error) {
	_, err := t.kafka.DescribeTopic(ctx, topic)
	return err == nil, gateway.Ignore(err, mq.ErrUnknownTopicOrPartition)
}

// settings returns a topic's settings by name.
func (t *topicAdmin) settings(ctx context.Context, topic string) (map[string]string, error) {
	entries, err := t.kafka.DescribeTopicConfigs(ctx, topic)
	settings := map[string]string{}
	for _, e := range entries {
		settings[e.Name] = e.Value
	}
	return settings, err
}

// isLeftOver reports whether a topic has no records, and a queue has created it. A receiver does so again if it
// outlives its queue. Apache Kafka does not store who has created a topic, so there any empty topic counts.
func (t *topicAdmin) isLeftOver(ctx context.Context, topic string) (bool, error) {
	settings, err := t.settings(ctx, topic)
	if err != nil {
		return false, err
	}
	_, onVivarium := settings[deleteFinished]
	if onVivarium && settings[ownedKey] != "true" && settings[markKey] == "" {
		return false, nil
	}

	starts, err := t.kafka.ListOffsets(ctx, topic, mq.OffsetEarliest)
	if err != nil {
		return false, err
	}
	ends, err := t.kafka.ListOffsets(ctx, topic, mq.OffsetLatest)
	sameOffset := func(a, b mq.ListedOffset) bool { return a.Offset == b.Offset }
	return err == nil && maps.EqualFunc(starts, ends, sameOffset), err
}

// settingIsOn reports whether a topic exists, and has a setting with the value true.
func (t *topicAdmin) settingIsOn(ctx context.Context, topic, name string) (bool, error) {
	settings, err := t.settings(ctx, topic)
	return settings[name] == "true", gateway.Ignore(err, mq.ErrUnknownTopicOrPartition)
}

// intact returns those of the topics that still exist with deleteFinished on, so that the caller need not check them
// one by one. It sends a single request, and after a failure it returns none.
func (t *topicAdmin) intact(ctx context.Context, topics []string) (intact []string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	cluster, err := t.kafka.Cluster(ctx)
	if err != nil {
		return nil
	}

	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: []string{deleteFinished},
		})
	}
	resp, err := t.kafka.RoundTrip(ctx, cluster.Controller, req)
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
