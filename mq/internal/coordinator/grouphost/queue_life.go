package grouphost

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file has the coordinator's part in the creation and the deletion of a queue. In general a client takes a dozen
// requests for either. createQueue and deleteOrphan do the simplest cases in one, and refuse all others.

// createQueue serves queueadmin.Create.
func (g *Host) createQueue(ctx context.Context, q *queueadmin.Queue) *queueadmin.Error {
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	name := string(q.Name)
	lock := g.groupLocks[classicgroup.PartitionFor(name, int32(len(g.groupLocks)))]
	select {
	case lock <- struct{}{}:
		defer func() { <-lock }()
	case <-ctx.Done():
		return queueadmin.Refusal(kerr.CoordinatorNotAvailable, "the coordinator is busy")
	}

	img := g.cfg.Image()
	_, described := g.DescribeShare(name)
	switch {
	case described != kerr.GroupIDNotFound || img.GroupConfig(name) != nil:
		return queueadmin.Refusal(kerr.InvalidRequest, "the queue is not known to be new")
	case len(q.Topics) == 0 || slices.ContainsFunc(q.Topics, func(topic string) bool { return img.Topics.Get(topic) == nil }):
		return queueadmin.Refusal(kerr.UnknownTopicOrPartition, "the queue lacks a topic")
	case !img.LargeQueues():
		return queueadmin.Refusal(kerr.UnsupportedVersion, "some brokers are of an earlier release")
	case q.Limits.DeadLetters != "" || strings.TrimSpace(name) == "":
		return queueadmin.Refusal(kerr.InvalidRequest, "the queue has dead letters, or a blank name")
	}

	config := g.firstConfig(img, &share.ReceiverConfig{Topic: q.Topics[0], Limits: q.Limits})
	if err := cmp.Or(g.cfg.Broker.CheckGroup(config), g.cfg.Broker.AdmitGroup(img)); err != nil {
		return queueadmin.Refusal(kerr.InvalidConfig, "%v", err)
	}
	if code := g.VacantShare(ctx, name, true); code != kerr.None {
		return queueadmin.Refusal(code, "creating the group")
	}
	if err := g.cfg.Configs.CreateGroupConfig(ctx, name, config); err != nil {
		return queueadmin.Refusal(kerr.CoordinatorNotAvailable, "creating the group's configuration: %v", err)
	}
	return nil
}

// firstConfig returns the configuration that a new group has after a declaration without filter and guarantees.
func (g *Host) firstConfig(img *metadata.Image, own *share.ReceiverConfig) map[string]string {
	registry := &share.Registry{Cluster: img.ClusterID, ReceiverConfigs: []share.Listed{{ReceiverConfig: *own}}, Keys: new(share.ReceiverConfig).ID()}
	config := map[string]string{
		share.KeyIsolation: "read_committed", share.KeyReset: "earliest", share.KeyReceivers: share.JSON(registry), share.KeyTopics: own.Topic,
	}

	// A limit has Kafka's key, which other clients and tools know, unless it is beyond that key's bounds.
	setLimit := func(kafkaKey, wideKey string, limit int64) {
		switch value := strconv.FormatInt(limit, 10); {
		case limit == 0:
		case g.cfg.Broker.CheckGroup(map[string]string{kafkaKey: value}) == nil:
			config[kafkaKey] = value
		default:
			config[wideKey] = value
		}
	}
	deliveries := int64(own.DeliveriesMax)
	if deliveries < 0 {
		deliveries = share.Unlimited
	}
	setLimit(share.KeyDeliveriesMax, share.KeyQueueDeliveries, deliveries)
	setLimit(share.KeyLockDuration, share.KeyQueueLock, own.LockDuration)
	return config
}

// deleteOrphan serves queueadmin.DeleteOrphan.
func (g *Host) deleteOrphan(ctx context.Context, q *queueadmin.Queue) *queueadmin.Error {
	name := string(q.Name)
	img := g.cfg.Image()
	config := img.GroupConfig(name)
	if len(q.Topics) != 1 || config[share.KeyTopics] != q.Topics[0] {
		return queueadmin.Refusal(kerr.InvalidRequest, "the queue is not declared for just this topic")
	}

	levels, _ := levelsOf(img, q.Topics[0])
	hasTopics := levels > 0 || img.Topics.Get(q.Topics[0]+relay.RepliesSuffix) != nil
	mayHaveLetters := config[share.KeyDeadLetters]+config[share.KeyLetterTopic]+config[share.KeyLettersFrom] != ""
	mayHaveDelayed := img.Topics.Get(delay.Topic) != nil
	if hasTopics || mayHaveLetters || mayHaveDelayed {
		return queueadmin.Refusal(kerr.InvalidRequest, "more than its group may be left of the queue")
	}

	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	if code := g.VacantShare(ctx, name, true); code != kerr.None {
		return queueadmin.Refusal(code, "deleting the group")
	}
	// Deleting the configuration first saves a write. Without topics there is no message that it could still apply to.
	if refusal := g.deleteQueueConfig(ctx, name); refusal != nil {
		return refusal
	}
	return queueadmin.Refusal(g.deleteUndeclared(ctx, name), "deleting the group")
}

// deleteQueue deletes a share group with its progress and its configuration. It first creates a missing group, since a
// queue can have the rest without it. The configuration goes last, so a queue that survives a failure still has it.
func (g *Host) deleteQueue(ctx context.Context, name string) *queueadmin.Error {
	code := g.VacantShare(ctx, name, true)
	if code == kerr.None {
		code = g.deleteShare(ctx, name)
	}
	if code != kerr.None {
		return queueadmin.Refusal(code, "deleting the group")
	}
	return g.deleteQueueConfig(ctx, name)
}

func (g *Host) deleteQueueConfig(ctx context.Context, name string) *queueadmin.Error {
	out := g.cfg.Configs.AlterConfig(ctx, backend.Resource{Type: kmsg.ConfigResourceTypeGroupConfig, Name: name}, nil, true, false)
	if out.Code == kerr.NotController { // the broker has no session
		out.Code = kerr.CoordinatorNotAvailable
	}
	return queueadmin.Refusal(out.Code, "%s", strings.TrimSpace("deleting the group's configuration "+out.Text))
}
