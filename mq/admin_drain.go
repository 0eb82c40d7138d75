package mq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/placement"
)

// drainPeriod is how often DrainBroker looks how far it is.
const drainPeriod = 250 * time.Millisecond

// DrainBroker reassigns every replica of a broker, alive or not, to the other live brokers, and returns when it has none left. A replica goes to the rack
// that has least of its partition, and there to the broker with the fewest replicas. A partition that is being reassigned, or has no leader, is waited for.
// If ctx ends first the reassignments go on. Until the broker is stopped it gets replicas of new topics.
//
// Errors: ErrInvalidReplicationFactor if the other brokers are too few for some partition; those of Reassign.
func (c *Client) DrainBroker(ctx context.Context, broker int32) error {
	asked := map[TopicPartition][]int32{}
	for {
		left, err := c.drainOnce(ctx, broker, asked)
		if err == nil && len(left) == 0 {
			return nil
		}
		failure := &OpError{Op: "drain", Subject: fmt.Sprint("broker ", broker), Err: err}
		if err == nil || errors.Is(err, ErrUnknownTopicOrPartition) || errors.Is(err, ErrUnknownOutcome) { // the next look tells
			failure.Err = c.sleep(ctx, drainPeriod)
		}
		if failure.Err == nil {
			continue
		}
		if len(left) > 0 {
			failure.Detail = fmt.Sprintf("it still has %v, the first of %d", left[0], len(left))
		}
		return failure
	}
}

// drainOnce begins the reassignments that can be begun, and returns what the broker still has. Metadata may be late, and show both the old and the
// new replicas of one that has ended: so asked remembers the targets.
func (c *Client) drainOnce(ctx context.Context, broker int32, asked map[TopicPartition][]int32) (left []TopicPartition, err error) {
	moving, err := c.Reassignments(ctx)
	if err != nil {
		return nil, err
	}
	topics, err := c.Topics(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	racks := map[int32]string{}
	for _, b := range cluster.Brokers {
		racks[b.ID] = b.Rack
	}
	delete(racks, broker)
	others := slices.Sorted(maps.Keys(racks))
	held, plan := map[int32]int{}, map[TopicPartition][]int32{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			for _, id := range p.Replicas {
				held[id]++
			}
		}
	}
	for _, t := range topics {
		for _, p := range t.Partitions {
			tp := TopicPartition{t.Name, p.Partition}
			if !slices.Contains(p.Replicas, broker) {
				continue
			}
			left = append(left, tp)
			if r, ok := moving[tp]; ok {
				asked[tp] = slices.DeleteFunc(r.Replicas, func(id int32) bool { return slices.Contains(r.Removing, id) })
				continue
			}
			if asked[tp] == nil {
				asked[tp] = slices.Clone(p.Replicas)
			}
			plan[tp] = asked[tp]
			at := slices.Index(plan[tp], broker)
			if at < 0 {
				continue
			}
			id, ok := placement.LeastLoaded(others, plan[tp], racks, held)
			if !ok {
				return nil, fmt.Errorf("%w: %v has %d replicas, and no other live broker is without one", ErrInvalidReplicationFactor, tp, len(plan[tp]))
			}
			plan[tp][at] = id
			held[id]++
		}
	}
	if len(plan) == 0 {
		return left, nil
	}
	return left, c.Reassign(ctx, plan)
}
