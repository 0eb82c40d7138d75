package mqtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// MoveLeader makes a broker the leader of a partition, and waits until it is. A broker without a replica replaces the
// preferred leader in the assignment. Clients learn of the move from the former leader's NOT_LEADER_OR_FOLLOWER.
func (c *Cluster) MoveLeader(topic string, partition, to int32) {
	c.t.Helper()
	c.mustHaveBroker(to)
	tp := mq.TopicPartition{Topic: topic, Partition: partition}
	c.mustDo("move the leader of "+tp.String(), func(ctx context.Context, client *mq.Client) error {
		info, err := client.DescribeTopic(ctx, topic)
		if err != nil {
			return err
		}
		if partition < 0 || int(partition) >= len(info.Partitions) {
			return fmt.Errorf("the topic has %d partitions", len(info.Partitions))
		}
		return reassign(ctx, client, map[mq.TopicPartition][]int32{tp: ledBy(to, info.Partitions[partition].Replicas)})
	})
	c.elect(fmt.Sprintf("broker %d to lead %v", to, tp), map[mq.TopicPartition]int32{tp: to})
}

// MoveAllLeaders is MoveLeader for all partitions at once, and so moves all coordinators too. Each goes to another
// running broker, to one with a replica if there is any. A partition without a leader stays as it is.
func (c *Cluster) MoveAllLeaders() {
	c.t.Helper()
	running := slices.DeleteFunc(slices.Clone(c.IDs()), func(id int32) bool { return c.Broker(id) == nil })
	if len(running) < 2 {
		c.t.Fatalf("mqtest: MoveAllLeaders needs two running brokers, and has %v", running)
	}

	leaders := map[mq.TopicPartition]int32{}
	c.mustDo("move all leaders", func(ctx context.Context, client *mq.Client) error {
		topics, err := client.Topics(ctx)
		if err != nil {
			return err
		}
		assignments := map[mq.TopicPartition][]int32{}
		for _, topic := range topics {
			for _, p := range topic.Partitions {
				if leader := c.Leader(topic.Name, p.Partition); leader >= 0 {
					tp := mq.TopicPartition{Topic: topic.Name, Partition: p.Partition}
					leaders[tp] = successor(leader, p.Replicas, running)
					assignments[tp] = ledBy(leaders[tp], p.Replicas)
				}
			}
		}
		if len(assignments) == 0 {
			return nil
		}
		return reassign(ctx, client, assignments)
	})
	c.elect("all leaders to move", leaders)
}

// reassign sets the replicas of partitions. It retries while the outcome is unknown, as after a timeout on a busy
// machine, or while a reassignment is in progress. Setting the same replicas twice is harmless.
func reassign(ctx context.Context, client *mq.Client, assignments map[mq.TopicPartition][]int32) error {
	for {
		err := client.Reassign(ctx, assignments)
		pending := errors.Is(err, mq.ErrUnknownOutcome) || errors.Is(err, mq.ErrReassignmentInProgress)
		if !pending || retry.Sleep(ctx, inject.RequestPeriod) != nil {
			return err
		}
	}
}

// successor picks the next running broker after a leader, in the circle of ids, so that the load stays as even as it
// is. It prefers one of the replicas.
func successor(leader int32, replicas, running []int32) int32 {
	at := slices.Index(running, leader) // -1 if the leader is down; others is then all of running
	others := slices.Concat(running[at+1:], running[:max(at, 0)])
	for _, id := range others {
		if slices.Contains(replicas, id) {
			return id
		}
	}
	return others[0]
}

// ledBy returns an assignment whose first replica, the preferred leader, is leader. If that broker is a replica
// already, it swaps places with the first. Otherwise it replaces the first.
func ledBy(leader int32, replicas []int32) []int32 {
	replicas = slices.Clone(replicas)
	if i := slices.Index(replicas, leader); i >= 0 {
		replicas[i] = replicas[0]
	}
	replicas[0] = leader
	return replicas
}

// elect holds elections until the preferred leaders of some partitions lead them.
func (c *Cluster) elect(what string, preferred map[mq.TopicPartition]int32) {
	c.t.Helper()
	c.await(what, func(ctx context.Context, client *mq.Client) error {
		err := client.ElectLeaders(ctx, mq.ElectPreferred, slices.Collect(maps.Keys(preferred))...)
		for tp, wanted := range preferred {
			if leader := c.Leader(tp.Topic, tp.Partition); leader != wanted {
				return errors.Join(fmt.Errorf("the leader is %d, and %v are in sync in %v", leader, c.InSync(tp.Topic, tp.Partition), tp), err)
			}
			if deniesLeading(ctx, client, wanted, tp) {
				return fmt.Errorf("broker %d is elected, but does not lead %v yet", wanted, tp)
			}
		}
		return nil
	})

	topics := map[string]bool{}
	for tp := range preferred {
		topics[tp.Topic] = true
	}
	c.awaitTopicsEverywhere(slices.Collect(maps.Keys(topics))...)
}

// deniesLeading reports whether a broker responds that it does not lead a partition. Until an elected broker knows of
// its election it keeps following, so the former leader may still acknowledge records.
func deniesLeading(ctx context.Context, client *mq.Client, broker int32, tp mq.TopicPartition) bool {
	partition := kmsg.NewListOffsetsRequestTopicPartition()
	partition.Partition = tp.Partition
	partition.Timestamp = mq.OffsetEarliest
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: tp.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{partition}}}
	resp, err := client.RoundTrip(ctx, broker, req)
	if err != nil { // the test may have cut the broker off
		return false
	}
	code := resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].ErrorCode
	return mq.Error(code) == mq.ErrNotLeaderOrFollower
}

// Coordinator returns the broker that coordinates a group.
func (c *Cluster) Coordinator(name string) int32 {
	c.t.Helper()
	return c.WaitLeader(topicname.Offsets, c.offsetsPartition(name))
}

// MoveCoordinator makes a broker the coordinator of a group, and of the groups that share its partition of
// __consumer_offsets.
func (c *Cluster) MoveCoordinator(name string, to int32) {
	c.t.Helper()
	c.MoveLeader(topicname.Offsets, c.offsetsPartition(name), to)
}

// offsetsPartition returns a group's partition of __consumer_offsets.
func (c *Cluster) offsetsPartition(name string) (partition int32) {
	c.t.Helper()
	c.await("the coordinator of group "+name, func(ctx context.Context, client *mq.Client) error {
		if _, err := client.RoundTrip(ctx, c.Controller(), &kmsg.FindCoordinatorRequest{CoordinatorKey: name}); err != nil { // creates the topic
			return err
		}
		info, err := client.DescribeTopic(ctx, topicname.Offsets)
		if err != nil {
			return err
		}
		partition = classicgroup.PartitionFor(name, int32(len(info.Partitions)))
		return nil
	})
	return partition
}
