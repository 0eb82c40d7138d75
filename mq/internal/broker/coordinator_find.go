package broker

import (
	"context"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// coordinatorWait is how long a client that looks for its coordinator is kept waiting for one to be elected.
const coordinatorWait = 3 * time.Second

// statePartition is the partition of an internal topic that holds the state of a group or of a transactional id; false: there is no topic yet.
func statePartition(img *meta.Image, topic, name string) (int32, bool) {
	t := img.Topics[topic]
	if t == nil || len(t.Partitions) == 0 {
		return 0, false
	}
	return group.PartitionFor(name, int32(len(t.Partitions))), true
}

// coordinatorOf returns the leader of that partition. The first question creates the topic.
func (b *Broker) coordinatorOf(ctx context.Context, name, topic string, partitions int32, replicas int16) (int32, kerr.Code) {
	ctx, cancel := context.WithTimeout(ctx, coordinatorWait)
	defer cancel()
	config := map[string]string{"cleanup.policy": "compact", "segment.bytes": strconv.Itoa(brokercfg.StateSegmentBytes)}
	if least, given := b.cfg.TxnTopicMinISR(); given && topic == backend.TxnTopic {
		config["min.insync.replicas"] = least
	}
	code := b.admin.ensureTopic(ctx, topic, partitions, max(replicas, 0), config)
	if code == kerr.InvalidReplicationFactor {
		b.admin.reportTooFewBrokers(topic, b.admin.replicationFactor(replicas))
	}
	if code != kerr.None {
		return -1, kerr.CoordinatorNotAvailable
	}
	b.awaitFailover(false)
	leader := int32(-1)
	err := b.image.await(ctx, func(img *meta.Image) bool {
		index, ok := statePartition(img, topic, name)
		if ok {
			leader = img.Leader(&img.Topics[topic].Partitions[index])
		}
		return leader >= 0
	})
	if err != nil {
		return -1, kerr.CoordinatorNotAvailable
	}
	return leader, kerr.None
}

// reportTooFewBrokers logs, once a minute, why an internal topic is not created. Clients hear only that no coordinator is available, as from
// Kafka, and keep asking: a Java consumer does so for 30 s even while it closes.
func (a *brokerAdmin) reportTooFewBrokers(topic string, replicas int16) {
	a.mu.Lock()
	due := time.Since(a.missed[topic]) >= time.Minute
	if due {
		if a.missed == nil {
			a.missed = map[string]time.Time{}
		}
		a.missed[topic] = time.Now()
	}
	a.mu.Unlock()
	if !due {
		return
	}
	key := "offsets.topic.replication.factor"
	if topic == backend.TxnTopic {
		key = "transaction.state.log.replication.factor"
	}
	a.b.cfg.Logger.Warn("clients find no coordinator: start more brokers, or lower the replication factor",
		"topic", topic, key, replicas, "brokers", len(a.Image().Brokers))
}
