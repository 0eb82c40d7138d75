package gateway

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// usualReplicas is what our brokers give a topic by default, if there are that many of them.
const usualReplicas = 3

// CreateTopic creates a topic unless it exists, and notes it for WidenTopics.
func (z *Znodes) CreateTopic(ctx context.Context, kafka *mq.Client, spec mq.TopicSpec) error {
	// Brokers may be missing at the moment of the creation, whatever the gateway has seen before: see WidenTopics.
	_, err := z.Client.Create(ctx, z.Path(narrowDir, spec.Name), nil, zk.Persistent, z.ACL()...)
	if err != nil && !errors.Is(err, zk.ErrNodeExists) {
		return err
	}
	if err := kafka.CreateTopic(ctx, spec); !errors.Is(err, mq.ErrTopicAlreadyExists) {
		return err
	}
	return nil
}

// DeleteTopic deletes a topic if it exists, and the note of CreateTopic.
func (z *Znodes) DeleteTopic(ctx context.Context, kafka *mq.Client, topic string) error {
	if err := Ignore(kafka.DeleteTopics(ctx, topic), mq.ErrUnknownTopicOrPartition); err != nil {
		return err
	}
	_, err := z.Do(ctx, zk.DeleteOp(z.Path(narrowDir, topic), zk.AnyVersion))
	return Ignore(err, zk.ErrNoNode)
}

// WidenTopics adds replicas to the topics that a gateway created while the cluster was short of brokers.
func (z *Znodes) WidenTopics(ctx context.Context, kafka *mq.Client) error {
	topics, err := z.Children(ctx, narrowDir)
	if err != nil || len(topics) == 0 {
		return err
	}

	cluster, err := kafka.Cluster(ctx)
	if err != nil || len(cluster.Brokers) < 2 {
		return err
	}

	configs, err := kafka.DescribeBrokerConfigs(ctx, cluster.Brokers[0].ID)
	if err != nil {
		return err
	}

	chosen := slices.ContainsFunc(configs, func(c mq.ConfigEntry) bool { return c.Name == "default.replication.factor" && !c.Default })
	if moving, err := kafka.Reassignments(ctx); err != nil || len(moving) > 0 {
		return err
	}

	for _, topic := range topics {
		info, err := kafka.DescribeTopic(ctx, topic)
		if errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			continue
		} else if err != nil {
			return err
		}
		if chosen || !slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool { return len(p.Replicas) < usualReplicas }) {
			err = Ignore(z.Client.Delete(ctx, z.Path(narrowDir, topic), zk.AnyVersion), zk.ErrNoNode)
		} else if moves := widened(info, cluster.Brokers); len(moves) > 0 {
			err = kafka.Reassign(ctx, moves)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// widened returns the new replicas of the partitions that can have more.
func widened(info mq.TopicInfo, brokers []mq.BrokerInfo) map[mq.TopicPartition][]int32 {
	moves := map[mq.TopicPartition][]int32{}
	for _, p := range info.Partitions {
		replicas := slices.Clone(p.Replicas)
		for i := range brokers {
			if id := brokers[(i+int(p.Partition))%len(brokers)].ID; len(replicas) < usualReplicas && !slices.Contains(replicas, id) {
				replicas = append(replicas, id)
				moves[mq.TopicPartition{Topic: info.Name, Partition: p.Partition}] = replicas
			}
		}
	}
	return moves
}
