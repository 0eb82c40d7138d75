package mq

import (
	"context"
	"errors"
	"maps"
	"strconv"
)

// Apache Kafka's built-in default gives a topic one replica. Topics of jobs, events and dead letters get more.

const (
	keyMinInsync    = "min.insync.replicas"
	durableReplicas = 3
	durableInsync   = 2
)

// createDurableTopic creates a topic on Apache Kafka with up to three replicas, and at least those of spec. If the
// cluster refuses that, the topic gets spec as it is.
func (c *Client) createDurableTopic(ctx context.Context, spec TopicSpec) error {
	replicas := min(len(c.cluster.View().Brokers), durableReplicas)
	if replicas < 2 {
		return c.CreateTopic(ctx, spec)
	}
	preview, err := c.previewTopic(ctx, TopicSpec{Name: spec.Name})
	if errors.Is(err, ErrInvalidReplicationFactor) { // the default is above the number of brokers that run
		return c.CreateTopic(ctx, spec)
	}

	durable := spec
	durable.Replicas = max(replicas, spec.Replicas, int(preview.ReplicationFactor))
	insync, _ := strconv.Atoi(previewedConfig(preview, keyMinInsync))
	if durable.Replicas >= durableReplicas && insync < durableInsync {
		durable.Configs = map[string]string{keyMinInsync: strconv.Itoa(durableInsync)}
		maps.Copy(durable.Configs, spec.Configs)
	}

	err = c.CreateTopic(ctx, durable)
	if refusesConfigs(err) || errors.Is(err, ErrInvalidReplicationFactor) {
		return c.CreateTopic(ctx, spec)
	}
	return err
}
