package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file has the calls that move many replicas when a cluster shrinks or grows, and wait until the moves are done.
//
// A node is a broker together with a ZooKeeper server. Its removal is requested by Kafka's RemoveRaftVoter, which
// returns ErrReassignmentInProgress until the removal is complete.

// reassignmentPollPeriod is how often those calls check their progress.
const reassignmentPollPeriod = 250 * time.Millisecond

// RemoveNode takes a node, alive or dead, out of a cluster of nodes, and returns when that is done: its partitions move
// to the other nodes, then it loses its vote, and the node stops with ErrNodeRemoved. A partition gets fewer replicas
// if too few nodes remain. It needs the Alter permission on the cluster.
//
// Once begun, a removal continues by itself, even after ctx has ended or any node was killed, and cannot be cancelled.
// Calling again waits for it. If ctx ends first, the error says what is left to do.
//
// Errors, after which nothing has changed: ErrPolicyViolation if the removal would lose the quorum or a partition's
// last copy, or needs a node that is down; ErrBrokerIDNotRegistered; ErrUnsupportedVersion while a node runs an earlier
// release; ErrInvalidRequest from a broker that is not part of a node.
func (c *Client) RemoveNode(ctx context.Context, id int32) error {
	failure := &OpError{Op: "remove", Subject: fmt.Sprint("node ", id)}
	var streak retry.Lasting
	for attempt := 0; ; attempt++ {
		resp, err := c.requestRemoval(ctx, id, attempt)
		if err != nil {
			c.cluster.RefreshSoon()
		} else {
			failure.Detail = deref(resp.ErrorMessage)
			err = changeError(resp.ErrorCode)
		}

		switch {
		case err == nil:
			_ = c.cluster.Refresh(ctx) // to forget the node now, if that works
			return nil
		case errors.Is(err, ErrReassignmentInProgress), transport.Temporary(err), ctx.Err() != nil:
			c.logIfPersistent(&streak, "RemoveNode waits", failure.Detail, err)
			failure.Err = c.sleep(ctx, reassignmentPollPeriod)
		case errors.Is(err, transport.ErrVersion):
			failure.Err = ErrUnsupportedVersion
			failure.Detail = "a broker runs an earlier release, or is not vivarium's"
		default:
			failure.Err = err
		}
		if failure.Err != nil {
			return failure
		}
	}
}

// requestRemoval begins a node's removal, or polls its progress. Successive attempts go to the other brokers in turn.
func (c *Client) requestRemoval(ctx context.Context, id int32, attempt int) (*kmsg.RemoveRaftVoterResponse, error) {
	view := c.cluster.View()
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(view.Brokers)), func(b int32) bool { return b == id })
	if len(others) == 0 {
		others = []int32{id}
	}

	req := &kmsg.RemoveRaftVoterRequest{VoterID: id}
	resp, err := c.cluster.Request(ctx, others[attempt%len(others)], transport.AdminClass, req, c.cfg.RequestTimeout)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.RemoveRaftVoterResponse), nil
}

// DrainBroker reassigns every replica of a broker, alive or not, to the other live brokers, and returns when it has
// none left. A replica goes to the rack with the fewest replicas of its partition, and there to the broker with the
// fewest replicas. It waits for partitions that are being reassigned, have no leader, or have a replica on another
// broker that is down. If ctx ends first, the reassignments continue. Until the broker is stopped it gets replicas of
// new topics, and of other topics that still lack replicas.
//
// Topics to which the brokers have added replicas (see StartBroker) differ in two ways: an added replica is dropped if
// no other broker can take it, and a running reassignment to the broker is changed instead of awaited.
//
// Errors: ErrInvalidReplicationFactor if the other brokers are too few for some partition; those of Reassign.
func (c *Client) DrainBroker(ctx context.Context, broker int32) error {
	targets := map[TopicPartition][]int32{}
	var streak retry.Lasting
	for round := 0; ; round++ {
		// The first round's metadata may lack a broker that has only just started, so that round drops no replica.
		brokersKnown := round > 0
		remaining, err := c.drainOnce(ctx, broker, targets, brokersKnown)
		if err == nil && len(remaining) == 0 {
			return nil
		}

		// After a deleted topic, a lost response or a concurrent reassignment, the next round sees what is left to do.
		keepWaiting := err == nil || errors.Is(err, ErrUnknownTopicOrPartition) || errors.Is(err, ErrUnknownOutcome) ||
			errors.Is(err, ErrReassignmentInProgress)
		mayLackBroker := !brokersKnown && errors.Is(err, ErrInvalidReplicationFactor)
		if !keepWaiting && !mayLackBroker {
			return drainError(broker, remaining, err)
		}
		c.logIfPersistent(&streak, "DrainBroker waits", fmt.Sprint(len(remaining), " partitions"), cmp.Or[error](err, ErrReassignmentInProgress))
		if err := c.sleep(ctx, reassignmentPollPeriod); err != nil {
			return drainError(broker, remaining, err)
		}
	}
}

func drainError(broker int32, remaining []TopicPartition, err error) error {
	failure := &OpError{Op: "drain", Subject: fmt.Sprint("broker ", broker), Err: err}
	if len(remaining) > 0 {
		failure.Detail = fmt.Sprintf("the broker still has a replica of %v, the first of %d", remaining[0], len(remaining))
	}
	return failure
}

// drainOnce starts the reassignments that it can, and returns the broker's remaining partitions. Stale metadata may
// show both the old and the new replicas of a finished reassignment, so targets remembers the replicas that each
// partition is to get. mayDrop allows it to drop replicas that the brokers have added.
func (c *Client) drainOnce(ctx context.Context, broker int32, targets map[TopicPartition][]int32, mayDrop bool) (remaining []TopicPartition, err error) {
	moving, err := c.Reassignments(ctx)
	if err != nil {
		return nil, err
	}
	topics, racks, err := c.topicsAndRacks(ctx)
	if err != nil {
		return nil, err
	}
	var grownFrom map[string]int
	if mayDrop {
		grownFrom, err = c.grownTopics(ctx)
		if err != nil {
			return nil, err
		}
	}

	delete(racks, broker)
	others := slices.Sorted(maps.Keys(racks))
	replicaCounts := countReplicas(topics)
	plan := map[TopicPartition][]int32{}
	for _, t := range topics {
		formerFactor, grown := grownFrom[t.Name]
		for _, p := range t.Partitions {
			tp := TopicPartition{t.Name, p.Partition}
			if !slices.Contains(p.Replicas, broker) {
				continue
			}
			remaining = append(remaining, tp)
			if r, ok := moving[tp]; ok {
				targets[tp] = slices.DeleteFunc(r.Replicas, func(id int32) bool { return slices.Contains(r.Removing, id) })
				// The move of a grown topic may be one that adds replicas, which never ends if the broker is dead.
				if !grown || !slices.Contains(targets[tp], broker) {
					continue
				}
			}

			if targets[tp] == nil {
				targets[tp] = slices.Clone(p.Replicas)
			}
			plan[tp] = targets[tp] // the same slice, so targets remembers the replacement chosen below
			at := slices.Index(plan[tp], broker)
			if at < 0 { // an earlier round has chosen the replacement
				continue
			}

			if id, ok := placement.LeastLoaded(others, plan[tp], racks, replicaCounts); ok {
				plan[tp][at] = id
				replicaCounts[id]++
				continue
			}

			if !grown || formerFactor > len(others) {
				return nil, fmt.Errorf("%w: %v has %d replicas, and every other live broker already holds one; "+
					"start another broker, or give the partition fewer replicas with Client.Reassign", ErrInvalidReplicationFactor, tp, len(plan[tp]))
			}
			targets[tp] = slices.Delete(targets[tp], at, at+1)
			plan[tp] = targets[tp]
		}
	}

	if len(plan) == 0 {
		return remaining, nil
	}
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.UnknownTags.Set(wire.DrainTag, []byte{1})
	return remaining, c.reassign(ctx, req, plan)
}

// countReplicas returns how many replicas each broker has.
func countReplicas(topics []TopicInfo) map[int32]int {
	replicaCounts := map[int32]int{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			for _, id := range p.Replicas {
				replicaCounts[id]++
			}
		}
	}
	return replicaCounts
}

// topicsAndRacks returns what a plan of reassignments starts from: all topics, and the rack of each live broker.
func (c *Client) topicsAndRacks(ctx context.Context) ([]TopicInfo, map[int32]string, error) {
	topics, err := c.Topics(ctx)
	if err != nil {
		return nil, nil, err
	}
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return nil, nil, err
	}
	racks := map[int32]string{}
	for _, b := range cluster.Brokers {
		racks[b.ID] = b.Rack
	}
	return topics, racks, nil
}

// spreadBatch is how many partitions SpreadPartitions moves at a time.
const spreadBatch = 128

// SpreadPartitions evens out the replicas and leaders of all topics over the live brokers, for example after a cluster
// has grown, and returns how many partitions it has reassigned. It counts replicas, not bytes, keeps them in different
// racks, and skips partitions that have a replica on a broker that is down.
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
		if err := c.startSpreadMoves(ctx, moves); err != nil {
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

// startSpreadMoves calls Reassign, which is idempotent, again after a lost response or a change of controller.
func (c *Client) startSpreadMoves(ctx context.Context, moves map[TopicPartition][]int32) error {
	for {
		err := c.Reassign(ctx, moves)
		if !errors.Is(err, ErrUnknownOutcome) && !errors.Is(err, ErrNotController) {
			return err
		}
		if err := c.sleep(ctx, reassignmentPollPeriod); err != nil {
			return &OpError{Op: "spread partitions", Err: err}
		}
	}
}

// planSpread returns the new replicas of the partitions that are to move.
func (c *Client) planSpread(ctx context.Context) (map[TopicPartition][]int32, error) {
	topics, racks, err := c.topicsAndRacks(ctx)
	if err != nil {
		return nil, err
	}
	next := make([][][]int32, len(topics)) // the replicas by topic and partition; Spread changes them in place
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
		if err := c.sleep(ctx, reassignmentPollPeriod); err != nil {
			return &OpError{Op: "spread partitions", Detail: fmt.Sprintf("%d partitions are still moving", len(moving)), Err: err}
		}
	}
}
