package metadata

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A cluster is upgraded one broker at a time, so a new format or request may be used only once every live broker
// supports it. Each broker registers what it supports (zklayout.Features), and the methods here check one feature each.

// Reassignments reports whether every live broker, and so the controller, supports reassignments.
func (img *Image) Reassignments() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.Reassignments })
}

// Transactional reports whether every live broker supports transactions. An older one would expose uncommitted records.
func (img *Image) Transactional() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.Transactions })
}

// ConsumerGroups reports whether every live broker supports KIP-848 groups. An older coordinator skips their records.
func (img *Image) ConsumerGroups() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.ConsumerGroups })
}

// Queues reports whether every live broker supports share groups and delays. An older leader would not serve them.
func (img *Image) Queues() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.Queues })
}

// ReceiverConfigs reports whether every live broker can combine the settings that a queue's receivers ask for.
func (img *Image) ReceiverConfigs() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.ReceiverConfigs })
}

// Management reports whether every live broker can count, purge and delete queues.
func (img *Image) Management() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.Management })
}

// StagedDelays reports whether every live broker delivers the delayed messages that are sent in transactions.
func (img *Image) StagedDelays() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.StagedDelays })
}

// KeyBacklogs reports whether every live broker knows that a queue's state may leave out the records that wait behind
// another of the same key (share.Run.HasBacklog). An older leader would skip those records.
func (img *Image) KeyBacklogs() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.KeyBacklogs })
}

// LongJobs reports whether every live broker can read large queue states. The replicas of stateTopic, which stores the
// states, count even while they are down: a replica that came back without the feature could not load them.
func (img *Image) LongJobs(stateTopic string) bool {
	lacks := func(id int32) bool {
		features, known := img.Features[id]
		return known && !features.LongJobs
	}
	if t := img.Topics.Get(stateTopic); t != nil {
		for i := range t.Partitions {
			if slices.ContainsFunc(t.Partitions[i].Replicas, lacks) {
				return false
			}
		}
	}
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.LongJobs })
}

// LargeQueues reports whether every live broker supports 16 priorities, queue.locks.max and large delayed messages.
func (img *Image) LargeQueues() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.LargeQueues })
}

// Backups reports whether every live broker takes part in backups.
func (img *Image) Backups() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.Backups })
}

// OffsetTopicID returns the id to store with an offset that is committed for a topic. It is zero until every live
// broker reads such ids.
func (img *Image) OffsetTopicID(topic string) zklayout.ID {
	if !img.allBrokersHave(func(a zklayout.Features) bool { return a.OffsetTopicIDs }) {
		return zklayout.ID{}
	}
	id, _, _ := img.Topic(topic)
	return id
}

// Packs reports whether every live broker supports packed partitions, which share one journal file.
func (img *Image) Packs() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.Packs })
}

// Passes reports whether every live broker opens its connections to other brokers with a secret correlation id
// (Image.Pass), which admits it to the connection slots that clients do not get.
func (img *Image) Passes() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.Passes })
}

// ACLJournals reports whether every live broker reads the journals that hold the changes to long lists of ACLs.
func (img *Image) ACLJournals() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.ACLJournals })
}

// GatewayQueues reports whether every live broker knows acl.KeyQueue, the topic config that ties a topic to a queue of
// the gateways.
func (img *Image) GatewayQueues() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.GatewayQueues })
}

// PrivateTopics reports whether every live broker knows acl.KeyPrivate, the topic config that closes the gateways' own
// topics to wildcard and prefixed ACLs.
func (img *Image) PrivateTopics() bool {
	return img.allBrokersHave(func(a zklayout.Features) bool { return a.PrivateTopics })
}

// allBrokersHave reports whether every live broker has a feature.
func (img *Image) allBrokersHave(has func(a zklayout.Features) bool) bool {
	for id := range img.Brokers {
		if !has(img.Features[id]) {
			return false
		}
	}
	return true
}
