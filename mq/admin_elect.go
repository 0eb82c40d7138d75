package mq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Election says who is to lead a partition after Client.ElectLeaders.
type Election int8

const (
	// ElectPreferred elects the first replica of the assignment, if it is alive and in sync. Nothing is lost.
	ElectPreferred Election = 0
	// ElectUnclean elects a live replica where there is no leader: on our brokers, the one with the best log. It accepts
	// that what this replica does not have is lost, also if it was acknowledged.
	ElectUnclean Election = 1
)

// noLeader says why the partition has no leader; empty if it has one.
func (p PartitionInfo) noLeader() string {
	if p.Leader >= 0 {
		return ""
	}
	alive := slices.DeleteFunc(slices.Clone(p.ISR), func(b int32) bool { return slices.Contains(p.Offline, b) })
	if len(alive) == 0 {
		return fmt.Sprintf("partition %d has no leader: none of its in-sync replicas %v is alive", p.Partition, p.ISR)
	}
	return fmt.Sprintf("partition %d has no leader: in-sync replicas %v are alive, but may have lost records; what their brokers log says more, ElectLeaders accepts it", p.Partition, alive)
}

// ElectLeaders has the leaders of partitions elected. Each election succeeds or fails for itself; the errors are joined, each an *OpError
// that names its partition. One that is not needed is no error. Without partitions it does nothing.
// Errors: ErrUnknownTopicOrPartition; ErrPreferredLeaderNotAvailable; ErrEligibleLeadersNotAvailable if no replica is alive.
func (c *Client) ElectLeaders(ctx context.Context, how Election, partitions ...TopicPartition) error {
	if len(partitions) == 0 {
		return nil // to the protocol no list is every partition there is
	}
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.TimeoutMillis = int8(how), c.adminTimeoutMillis()
	for topic, numbers := range byTopic(slices.SortedFunc(slices.Values(partitions), compareTopicPartitions)) {
		t := kmsg.NewElectLeadersRequestTopic()
		t.Topic, t.Partitions = topic, numbers
		req.Topics = append(req.Topics, t)
	}
	var elected []TopicPartition
	err := c.controllerChange(ctx, "elect leaders", req, func(resp kmsg.Response) (errs []error) {
		elected = nil
		r := resp.(*kmsg.ElectLeadersResponse)
		if err := changeError(r.ErrorCode); err != nil {
			return []error{&OpError{Op: "elect leaders", Err: err}}
		}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				if err := changeError(p.ErrorCode); err != nil && !errors.Is(err, ErrElectionNotNeeded) {
					errs = append(errs, &OpError{Op: "elect the leader of", Subject: TopicPartition{t.Topic, p.Partition}.String(), Detail: deref(p.ErrorMessage), Err: err})
				} else {
					elected = append(elected, TopicPartition{t.Topic, p.Partition})
				}
			}
		}
		return errs
	})
	names := slices.Sorted(maps.Keys(byTopic(elected)))
	return errors.Join(err, c.awaitLeaders(ctx, names, func(tp TopicPartition) bool { return slices.Contains(elected, tp) }))
}
