package mq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

// RemoveNode takes a node, alive or dead, out of a cluster of nodes, and returns when that is done: its partitions move
// to the others, then it loses its vote, and the node stops with ErrNodeRemoved. A partition gets fewer replicas if too
// few nodes remain. It needs the right to alter the cluster.
//
// Once begun, a removal goes on by itself, also after ctx has ended or any node was killed, and cannot be cancelled.
// Calling again waits for it. If ctx ends first, the error says what is left to do.
//
// Errors, after which nothing has changed: ErrPolicyViolation if the removal would lose the quorum or a partition's
// last copy, or needs a node that is down; ErrBrokerIDNotRegistered; ErrUnsupportedVersion while a node runs an earlier
// release; ErrInvalidRequest from a broker that is not part of a node.
func (c *Client) RemoveNode(ctx context.Context, id int32) error {
	failure := &OpError{Op: "remove", Subject: fmt.Sprint("node ", id)}
	var streak retry.Lasting
	for turn := 0; failure.Err == nil; {
		view := c.cluster.View()
		others := slices.DeleteFunc(slices.Sorted(maps.Keys(view.Brokers)), func(b int32) bool { return b == id })
		if len(others) == 0 {
			others = []int32{id}
		}

		req := &kmsg.RemoveRaftVoterRequest{VoterID: id}
		resp, err := c.cluster.Request(ctx, others[turn%len(others)], transport.ProduceClass, req, c.cfg.RequestTimeout)
		r, _ := resp.(*kmsg.RemoveRaftVoterResponse)
		if err == nil {
			failure.Detail, err = deref(r.ErrorMessage), changeError(r.ErrorCode)
		} else {
			c.cluster.RefreshSoon()
		}

		turn++
		switch {
		case err == nil:
			_ = c.cluster.Refresh(ctx) // to forget the node now, if that works
			return nil
		case errors.Is(err, ErrReassignmentInProgress), transport.Temporary(err), ctx.Err() != nil:
			c.logIfPersistent(&streak, "RemoveNode waits", failure.Detail, err)
			failure.Err = c.sleep(ctx, drainPeriod)
		case errors.Is(err, transport.ErrVersion):
			failure.Err = ErrUnsupportedVersion
			failure.Detail = "a broker runs an earlier release, or is not vivarium's"
		default:
			failure.Err = err
		}
	}
	return failure
}

// spreadBatch is how many partitions SpreadPartitions moves at a time.
const spreadBatch = 128

// SpreadPartitions evens out the replicas and leaders of all topics over the live brokers, for example after a cluster
// has grown, and returns how many partitions it has reassigned. It counts replicas, not bytes, keeps them in different
// racks, and leaves partitions alone that have a replica on a broker that is down.
//
// It waits for other reassignments, moves 128 partitions at a time, and then elects their preferred leaders. If ctx
// ends first, the moves that have begun continue, and another call does the rest. The errors are those of Reassign.
func (c *Client) SpreadPartitions(ctx context.Context) (moved int, err error) {
	if err := c.awaitReassignments(ctx); err != nil {
		return 0, err
	}
	plan, err := c.planSpread(ctx)
	if err != nil {
		return 0, err
	}

	for batch := range slices.Chunk(slices.SortedFunc(maps.Keys(plan), compareTopicPartitions), spreadBatch) {
		moves := map[TopicPartition][]int32{}
		for _, tp := range batch {
			moves[tp] = plan[tp]
		}
		err := c.Reassign(ctx, moves)
		for ; errors.Is(err, ErrUnknownOutcome) || errors.Is(err, ErrNotController); err = c.Reassign(ctx, moves) { // Reassign is safe to repeat
			if err := c.sleep(ctx, drainPeriod); err != nil {
				return moved, &OpError{Op: "spread partitions", Err: err}
			}
		}
		if err != nil {
			return moved, err
		}

		if err := c.awaitReassignments(ctx); err != nil {
			return moved, err
		}
		moved += len(batch)
		if err := c.ElectLeaders(ctx, ElectPreferred, batch...); err != nil {
			c.cfg.Logger.Info("some leaders move at the next check for imbalance", "err", err)
		}
	}
	return moved, nil
}

// planSpread returns the new replicas of the partitions that are to move.
func (c *Client) planSpread(ctx context.Context) (map[TopicPartition][]int32, error) {
	topics, racks, err := c.topicsAndRacks(ctx)
	if err != nil {
		return nil, err
	}
	next := make([][][]int32, len(topics))
	for i, t := range topics {
		for _, p := range t.Partitions {
			next[i] = append(next[i], slices.Clone(p.Replicas))
		}
	}

	placement.Spread(next, slices.Sorted(maps.Keys(racks)), racks)
	plan := map[TopicPartition][]int32{}
	for i, t := range topics {
		for j, p := range t.Partitions {
			if !slices.Equal(p.Replicas, next[i][j]) {
				plan[TopicPartition{t.Name, p.Partition}] = next[i][j]
			}
		}
	}
	return plan, nil
}

// awaitReassignments returns when no reassignment is in progress.
func (c *Client) awaitReassignments(ctx context.Context) error {
	var streak retry.Lasting
	for {
		moving, err := c.Reassignments(ctx)
		if err != nil || len(moving) == 0 {
			return err
		}
		c.logIfPersistent(&streak, "SpreadPartitions waits", fmt.Sprint(len(moving), " partitions"), ErrReassignmentInProgress)
		if err := c.sleep(ctx, drainPeriod); err != nil {
			return &OpError{Op: "spread partitions", Detail: fmt.Sprintf("%d partitions are still moving", len(moving)), Err: err}
		}
	}
}
