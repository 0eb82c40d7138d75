package gateway

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// A topic that is created while brokers are missing gets fewer replicas than usual: it is "narrow". So a gateway writes
// a note, a znode in narrowDir, before it creates any topic. WidenTopics later adds the missing replicas to the noted
// topics, and deletes the notes of topics that have enough.

// usualReplicas is what our brokers give a topic by default, if there are that many of them.
const usualReplicas = 3

// CreateTopic creates a topic unless it exists, and notes it for WidenTopics.
func (z *Znodes) CreateTopic(ctx context.Context, kafka *mq.Client, spec mq.TopicSpec) error {
	return Ignore(z.CreateNewTopic(ctx, kafka, spec), mq.ErrTopicAlreadyExists)
}

// CreateNewTopic is like CreateTopic, but returns mq.ErrTopicAlreadyExists if the topic exists.
func (z *Znodes) CreateNewTopic(ctx context.Context, kafka *mq.Client, spec mq.TopicSpec) error {
	// Every topic gets a note, since a broker may fail just before the creation.
	_, err := z.Client.Do(ctx, z.NoteOp(spec.Name))
	if err != nil && !errors.Is(err, zk.ErrNodeExists) {
		return err
	}
	return kafka.CreateTopic(ctx, spec)
}

// NoteOp returns the write with which CreateTopic begins, for a caller that combines it with other writes.
func (z *Znodes) NoteOp(topic string) zk.Op {
	return zk.CreateOp(z.Path(narrowDir, topic), nil, zk.Persistent, z.ACL()...)
}

// RemoveNoteOps returns the writes that remove the notes of deleted topics.
func (z *Znodes) RemoveNoteOps(ctx context.Context, topics []string) (ops []zk.Op, _ error) {
	for _, topic := range topics {
		switch _, err := z.Do(ctx, zk.GetOp(z.Path(narrowDir, topic))); {
		case err == nil:
			ops = append(ops, zk.DeleteOp(z.Path(narrowDir, topic), zk.AnyVersion))
		case !errors.Is(err, zk.ErrNoNode):
			return nil, err
		}
	}
	return ops, nil
}

// WidenTopics adds replicas to the topics that a gateway created while the cluster was short of brokers.
func (z *Znodes) WidenTopics(ctx context.Context, kafka *mq.Client) error {
	if n, err := z.Count(ctx, narrowDir); n == 0 {
		return err
	}

	cluster, err := kafka.Cluster(ctx)
	if err != nil || len(cluster.Brokers) < 2 { // a single broker cannot take a second replica
		return err
	}

	configs, err := kafka.DescribeBrokerConfigs(ctx, cluster.Brokers[0].ID)
	if err != nil {
		return err
	}

	explicitFactor := slices.ContainsFunc(configs, func(c mq.ConfigEntry) bool {
		return c.Name == "default.replication.factor" && !c.Default
	})
	// During a reassignment the lists of replicas are not final, so a later call does the work.
	if moving, err := kafka.Reassignments(ctx); err != nil || len(moving) > 0 {
		return err
	}

	topics, err := z.Children(ctx, narrowDir)
	if err != nil {
		return err
	}
	for chunk := range slices.Chunk(topics, widenedAtOnce) {
		infos, err := describeExisting(ctx, kafka, chunk)
		if err != nil {
			return err
		}

		var finished []string
		for _, info := range infos {
			if explicitFactor || !isNarrow(info) { // an operator's own replication factor stands
				finished = append(finished, info.Name)
				continue
			}
			if moves := widened(info, cluster.Brokers); len(moves) > 0 {
				if err := kafka.Reassign(ctx, moves); err != nil {
					return err
				}
			}
		}
		if err := z.removeNotes(ctx, finished); err != nil {
			return err
		}
	}
	return nil
}

func isNarrow(info mq.TopicInfo) bool {
	return slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool { return len(p.Replicas) < usualReplicas })
}

// removeNotes deletes the notes of topics in one transaction. If another gateway has deleted one of the notes, the rest
// stay until the next WidenTopics.
func (z *Znodes) removeNotes(ctx context.Context, topics []string) error {
	if len(topics) == 0 {
		return nil
	}
	var ops []zk.Op
	for _, topic := range topics {
		ops = append(ops, zk.DeleteOp(z.Path(narrowDir, topic), zk.AnyVersion))
	}
	_, err := z.Client.Multi(ctx, ops...)
	return Ignore(err, zk.ErrNoNode)
}

// widenedAtOnce bounds the topics in one request of WidenTopics.
const widenedAtOnce = 128

// describeExisting describes the topics that exist, and skips the others. One missing topic fails a whole request, so
// it then asks for each half separately.
func describeExisting(ctx context.Context, kafka *mq.Client, topics []string) ([]mq.TopicInfo, error) {
	infos, err := kafka.Topics(ctx, topics...)
	if len(topics) == 1 || !errors.Is(err, mq.ErrUnknownTopicOrPartition) {
		return infos, Ignore(err, mq.ErrUnknownTopicOrPartition)
	}

	first, err := describeExisting(ctx, kafka, topics[:len(topics)/2])
	if err != nil {
		return nil, err
	}
	second, err := describeExisting(ctx, kafka, topics[len(topics)/2:])
	return append(first, second...), err
}

// widened returns the new replicas of the partitions that can have more.
func widened(info mq.TopicInfo, brokers []mq.BrokerInfo) map[mq.TopicPartition][]int32 {
	moves := map[mq.TopicPartition][]int32{}
	for _, p := range info.Partitions {
		replicas := slices.Clone(p.Replicas)
		for i := range brokers {
			id := brokers[(i+int(p.Partition))%len(brokers)].ID // each partition starts at another broker
			if len(replicas) < usualReplicas && !slices.Contains(replicas, id) {
				replicas = append(replicas, id)
				moves[mq.TopicPartition{Topic: info.Name, Partition: p.Partition}] = replicas
			}
		}
	}
	return moves
}
