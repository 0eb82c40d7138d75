package mq

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// Reassignment is a partition on its way to other brokers.
type Reassignment struct {
	// Replicas are all brokers that have the partition meanwhile. Adding are those of them that are new, Removing those that will give it up.
	Replicas, Adding, Removing []int32
}

// Reassign moves partitions to other brokers, the first of which is the preferred leader; nil cancels a partition's reassignment. It returns when the
// copying has begun. Clients go on writing and reading, and the old replicas are deleted once all new ones are in sync. Each partition succeeds or fails
// for itself; the errors are joined. Errors: ErrUnknownTopicOrPartition, ErrInvalidReplicaAssignment, ErrNoReassignmentInProgress.
func (c *Client) Reassign(ctx context.Context, replicas map[TopicPartition][]int32) error {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.TimeoutMillis = c.adminTimeoutMillis()
	for topic, numbers := range byTopic(slices.SortedFunc(maps.Keys(replicas), compareTopicPartitions)) {
		t := kmsg.AlterPartitionAssignmentsRequestTopic{Topic: topic}
		for _, n := range numbers {
			t.Partitions = append(t.Partitions, kmsg.AlterPartitionAssignmentsRequestTopicPartition{Partition: n, Replicas: replicas[TopicPartition{topic, n}]})
		}
		req.Topics = append(req.Topics, t)
	}
	return c.controllerChange(ctx, "reassign", req, func(resp kmsg.Response) (errs []error) {
		r := resp.(*kmsg.AlterPartitionAssignmentsResponse)
		if err := changeError(r.ErrorCode); err != nil {
			return []error{&OpError{Op: "reassign", Detail: deref(r.ErrorMessage), Err: err}}
		}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				if err := changeError(p.ErrorCode); err != nil {
					errs = append(errs, &OpError{Op: "reassign", Subject: TopicPartition{t.Topic, p.Partition}.String(), Detail: deref(p.ErrorMessage), Err: err})
				}
			}
		}
		return errs
	})
}

// Reassignments returns those that are under way.
func (c *Client) Reassignments(ctx context.Context) (map[TopicPartition]Reassignment, error) {
	all := map[TopicPartition]Reassignment{}
	err := c.retry(ctx, func() error {
		if err := c.cluster.Refresh(ctx); err != nil {
			return err
		}
		req := kmsg.NewPtrListPartitionReassignmentsRequest()
		req.TimeoutMillis = c.adminTimeoutMillis()
		resp, err := c.cluster.Request(ctx, c.cluster.View().Controller, transport.ProduceClass, req, c.cfg.RequestTimeout)
		if err != nil {
			return err
		}
		r := resp.(*kmsg.ListPartitionReassignmentsResponse)
		if r.ErrorCode != 0 {
			return Error(r.ErrorCode)
		}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				all[TopicPartition{t.Topic, p.Partition}] = Reassignment{p.Replicas, p.AddingReplicas, p.RemovingReplicas}
			}
		}
		return nil
	})
	if err != nil {
		return nil, &OpError{Op: "list reassignments", Err: err}
	}
	return all, nil
}
