package transfer

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/storage/redriven"
	"github.com/vivarium-go/vivarium/mq"
)

// This file finds the source's groups. A broker lists only the groups in those partitions of offsetsTopic that it
// leads, and only those that the client may describe. So a listing can be incomplete without an error.

const offsetsTopic = "__consumer_offsets"

// choosesGroup reports whether a group is to be copied. The redrive marks of a chosen queue go with that queue.
func (c *copier) choosesGroup(name string) bool {
	return c.Groups != nil && (c.Groups(name) || c.Groups(strings.TrimSuffix(name, redriven.GroupSuffix)))
}

// chosenGroups lists the groups that are to be copied. It repeats the listing until the coordinators have stayed the
// same throughout.
func (c *copier) chosenGroups(ctx context.Context) ([]mq.GroupListing, error) {
	if c.Groups == nil {
		return nil, nil
	}

	c.beginStep("listing the source's groups, for which each partition of %s needs a leader", offsetsTopic)
	for {
		before, err := c.awaitCoordinators(ctx)
		if err != nil {
			return nil, err
		}
		listed, err := c.Source.ListGroups(ctx)
		if err != nil {
			return nil, err
		}
		after, err := c.awaitCoordinators(ctx)
		if err != nil {
			return nil, err
		}
		if slices.EqualFunc(before, after, sameLeader) {
			return slices.DeleteFunc(listed, func(g mq.GroupListing) bool { return !c.choosesGroup(g.Group) }), nil
		}
	}
}

func sameLeader(a, b mq.PartitionInfo) bool {
	return a.Leader >= 0 && a.Leader == b.Leader && a.LeaderEpoch == b.LeaderEpoch
}

// awaitCoordinators describes the partitions of offsetsTopic, and then waits until each has a leader that responds.
// There are none if the source has never had a group, or hides the topic, which countHiddenGroups reports.
func (c *copier) awaitCoordinators(ctx context.Context) ([]mq.PartitionInfo, error) {
	info, err := c.Source.DescribeTopic(ctx, offsetsTopic)
	if errors.Is(err, mq.ErrUnknownTopicOrPartition) || errors.Is(err, mq.ErrTopicAuthorizationFailed) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	_, err = offsetRanges(ctx, c.Source, info)
	return info.Partitions, err
}

// countHiddenGroups reports groups as left behind if the client lacks a right that a complete listing needs.
func (c *copier) countHiddenGroups(ctx context.Context) error {
	if c.Groups == nil {
		return nil
	}

	c.beginStep("checking the rights to list the source's groups")
	const what = "groups and queues that the source may not have listed"
	_, err := c.Source.DescribeTopic(ctx, offsetsTopic)
	if errors.Is(err, mq.ErrTopicAuthorizationFailed) {
		c.leftBehind.add(Groups, unknownCount, what, "the client lacks Describe on the topic "+offsetsTopic)
	} else if err != nil && !errors.Is(err, mq.ErrUnknownTopicOrPartition) {
		return inSource(err)
	}

	_, err = c.Source.DescribeACLs(ctx, mq.ACLFilter{}) // needs the same right as a list of all groups
	if errors.Is(err, mq.ErrClusterAuthorizationFailed) {
		c.leftBehind.add(Groups, unknownCount, what, "the client lacks Describe on the cluster")
	} else if err != nil && !isHidden(err) {
		return inSource(err)
	}
	return nil
}
