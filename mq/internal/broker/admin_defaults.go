package broker

import (
	"cmp"
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// createsByItself says whether a topic is created because a client asks about it.
func (a *brokerAdmin) createsByItself(topic string) bool {
	if topic == delay.Topic {
		return a.Image().Queues()
	}
	return a.b.cfg.AutoCreateTopicsEnable && !backend.InternalTopic(topic)
}

// ensureDefaultTopic creates a topic of which only the name is given. The two internal topics of queues are laid out as __consumer_offsets is, unless
// the broker's properties say otherwise.
func (a *brokerAdmin) ensureDefaultTopic(ctx context.Context, topic string) kerr.Code {
	if !backend.InternalTopic(topic) {
		return a.ensureTopic(ctx, topic, -1, -1, nil)
	}
	if !a.Image().Queues() {
		return kerr.UnsupportedVersion
	}
	c := &a.b.cfg
	partitions := cmp.Or(c.ShareTopicNumPartitions, c.OffsetsTopicNumPartitions)
	replicas := cmp.Or(c.ShareTopicReplicationFactor, c.OffsetsTopicReplicationFactor)
	config := map[string]string{}
	backend.GuardConfig(topic, config)
	return a.ensureTopic(ctx, topic, partitions, max(replicas, 0), config)
}
