package mqtest

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
)

// MoveLeader makes a broker the leader of a partition, and waits until it is. A broker without a replica takes over
// that of the preferred leader. Clients learn of the move from the former leader's NOT_LEADER_OR_FOLLOWER.
func (c *Cluster) MoveLeader(topic string, partition, to int32) {
	c.t.Helper()
	c.mustKnow(to)
	tp := mq.TopicPartition{Topic: topic, Partition: partition}
	c.do("move the leader of "+tp.String(), func(ctx context.Context, client *mq.Client) error {
		info, err := client.DescribeTopic(ctx, topic)
		if err != nil {
			return err
		}
		if partition < 0 || int(partition) >= len(info.Partitions) {
			return fmt.Errorf("the topic has %d partitions", len(info.Partitions))
		}
		replicas := slices.Clone(info.Partitions[partition].Replicas)
		replicas[max(slices.Index(replicas, to), 0)] = replicas[0]
		replicas[0] = to
		return client.Reassign(ctx, map[mq.TopicPartition][]int32{tp: replicas})
	})
	c.await(fmt.Sprintf("broker %d to lead %v", to, tp), func(ctx context.Context, client *mq.Client) error {
		err := client.ElectLeaders(ctx, mq.ElectPreferred, tp)
		if leader := c.Leader(topic, partition); leader != to {
			return errors.Join(fmt.Errorf("the leader is %d, and %v are in sync", leader, c.InSync(topic, partition)), err)
		}
		return nil
	})
}

// Coordinator returns the broker that coordinates a group.
func (c *Cluster) Coordinator(name string) int32 {
	c.t.Helper()
	return c.WaitLeader(backend.OffsetsTopic, c.offsetsPartition(name))
}

// MoveCoordinator makes a broker the coordinator of a group, and of the groups that share its partition of
// __consumer_offsets.
func (c *Cluster) MoveCoordinator(name string, to int32) {
	c.t.Helper()
	c.MoveLeader(backend.OffsetsTopic, c.offsetsPartition(name), to)
}

// offsetsPartition returns a group's partition of __consumer_offsets.
func (c *Cluster) offsetsPartition(name string) (partition int32) {
	c.t.Helper()
	c.await("the coordinator of group "+name, func(ctx context.Context, client *mq.Client) error {
		if _, err := client.RoundTrip(ctx, c.Controller(), &kmsg.FindCoordinatorRequest{CoordinatorKey: name}); err != nil { // creates the topic
			return err
		}
		info, err := client.DescribeTopic(ctx, backend.OffsetsTopic)
		if err == nil {
			partition = classicgroup.PartitionFor(name, int32(len(info.Partitions)))
		}
		return err
	})
	return partition
}
