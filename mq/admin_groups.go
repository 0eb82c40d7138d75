package mq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// ListGroups lists the groups of all brokers, in order of their names.
func (c *Client) ListGroups(ctx context.Context) ([]GroupListing, error) {
	var all []GroupListing
	err := c.retry(ctx, func() error {
		all = nil
		if err := c.cluster.Refresh(ctx); err != nil {
			return err
		}
		for _, id := range slices.Sorted(maps.Keys(c.cluster.View().Brokers)) {
			resp, err := c.cluster.Request(ctx, id, transport.QuickClass, kmsg.NewPtrListGroupsRequest(), 0)
			if err != nil {
				return err
			}
			r := resp.(*kmsg.ListGroupsResponse)
			if err := codeError(r.ErrorCode); err != nil {
				return err
			}
			for _, g := range r.Groups {
				all = append(all, GroupListing{Group: g.Group, ProtocolType: g.ProtocolType, State: g.GroupState, Type: g.GroupType})
			}
		}
		return nil
	})
	if err != nil {
		return nil, &OpError{Op: "list groups", Err: err}
	}
	slices.SortFunc(all, func(a, b GroupListing) int {
		return compareTopicPartitions(TopicPartition{Topic: a.Group}, TopicPartition{Topic: b.Group})
	})
	return all, nil
}

// DescribeGroup describes a group. A group that does not exist has State "Dead" and no members, as with Kafka. Of a group whose Type is neither classic nor
// consumer it says no members.
func (c *Client) DescribeGroup(ctx context.Context, group string) (GroupInfo, error) {
	req := kmsg.NewPtrDescribeGroupsRequest()
	req.Groups = []string{group}
	k := &groupClient{c: c, group: group, class: transport.QuickClass}
	var info GroupInfo
	err := k.do(ctx, req, func(resp kmsg.Response) error {
		for _, g := range resp.(*kmsg.DescribeGroupsResponse).Groups {
			if Error(g.ErrorCode) == ErrGroupIDNotFound { // from version 6 on
				g.ErrorCode, g.State = 0, "Dead"
			}
			if err := codeError(g.ErrorCode); err != nil {
				return err
			}
			info = GroupInfo{Group: g.Group, State: g.State, ProtocolType: g.ProtocolType, Protocol: g.Protocol}
			for _, m := range g.Members {
				member := MemberInfo{ID: m.MemberID, InstanceID: deref(m.InstanceID), ClientID: m.ClientID, Host: m.ClientHost}
				if g.ProtocolType == "consumer" {
					var err error
					if member.Assigned, err = decodeAssignment(m.MemberAssignment); err != nil {
						return fmt.Errorf("%w: assignment of member %s: %w", ErrProtocol, m.MemberID, err)
					}
				}
				info.Members = append(info.Members, member)
			}
		}
		return nil
	})
	if err == nil && info.State == "Dead" {
		err = k.describeOther(ctx, &info)
	}
	if err != nil {
		return GroupInfo{}, &OpError{Op: "describe", Subject: "group " + group, Err: err}
	}
	return info, nil
}

// DescribeGroups describes several groups; see DescribeGroup.
func (c *Client) DescribeGroups(ctx context.Context, groups ...string) ([]GroupInfo, error) {
	infos := make([]GroupInfo, 0, len(groups))
	for _, g := range groups {
		info, err := c.DescribeGroup(ctx, g)
		if err != nil {
			return nil, err
		}
		infos = append(infos, info)
	}
	return infos, nil
}

// DeleteGroups deletes groups without members, with their committed offsets. Each succeeds or fails for itself; the errors are joined.
// Errors: ErrNonEmptyGroup, ErrGroupIDNotFound; ErrUnknownOutcome if the answer was lost and the group has offsets: they may have been committed
// since, so the request is not sent again.
func (c *Client) DeleteGroups(ctx context.Context, groups ...string) error {
	var errs []error
	for _, group := range groups {
		if err := (&groupClient{c: c, group: group, class: transport.QuickClass}).delete(ctx); err != nil {
			errs = append(errs, &OpError{Op: "delete", Subject: "group " + group, Err: err})
		}
	}
	return errors.Join(errs...)
}

// delete deletes the group. After a lost answer it sends the request again only if there is nothing that it could take.
func (k *groupClient) delete(ctx context.Context) error {
	req := kmsg.NewPtrDeleteGroupsRequest()
	req.Groups = []string{k.group}
	var lost error
	err := k.c.retry(ctx, func() error {
		if lost != nil {
			if offsets, err := k.fetchCommitted(ctx, nil); err != nil || len(offsets) > 0 {
				return final(errors.Join(lost, err))
			}
		}
		err := k.once(ctx, 0, req, func(resp kmsg.Response) error {
			for _, g := range resp.(*kmsg.DeleteGroupsResponse).Groups {
				if err := changeError(g.ErrorCode); err != nil {
					return err
				}
			}
			return nil
		})
		if lost != nil && errors.Is(err, ErrGroupIDNotFound) {
			return nil // deleted by the attempt whose answer was lost
		}
		if _, answered := errors.AsType[Error](err); err != nil && transport.WasSent(err) && (!answered || errors.Is(err, ErrUnknownOutcome)) {
			lost = err
		}
		return err
	})
	if lost != nil {
		err = unknownOutcome(err)
	}
	return err
}

// CommittedOffsets returns all offsets that a group has committed. A group that does not exist has none.
// Error: ErrUnstableOffsetCommit if a commit of the group, or a transaction with one, is not done within ClientConfig.RequestTimeout.
func (c *Client) CommittedOffsets(ctx context.Context, group string) (map[TopicPartition]CommittedOffset, error) {
	k := &groupClient{c: c, group: group, class: transport.QuickClass}
	offsets, err := k.fetchCommitted(ctx, nil)
	if err != nil {
		return nil, &OpError{Op: "fetch committed offsets of", Subject: "group " + group, Err: err}
	}
	return offsets, nil
}

// CommitOffsets sets committed offsets of a group that has no members, as a tool does. Errors: ErrUnknownMemberID if it has;
// ErrUnknownTopicOrPartition if one of the partitions is not there, which keeps no other from being committed.
func (c *Client) CommitOffsets(ctx context.Context, group string, offsets map[TopicPartition]CommittedOffset) error {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.Generation = group, -1
	for topic, numbers := range byTopic(slices.SortedFunc(maps.Keys(offsets), compareTopicPartitions)) {
		t := kmsg.NewOffsetCommitRequestTopic()
		t.Topic = topic
		for _, n := range numbers {
			o := offsets[TopicPartition{topic, n}]
			part := kmsg.NewOffsetCommitRequestTopicPartition()
			part.Partition, part.Offset, part.LeaderEpoch, part.Metadata = n, o.Offset, o.LeaderEpoch, new(o.Metadata)
			t.Partitions = append(t.Partitions, part)
		}
		req.Topics = append(req.Topics, t)
	}
	k := &groupClient{c: c, group: group, class: transport.QuickClass}
	err := k.do(ctx, req, func(resp kmsg.Response) error {
		return commitError(resp.(*kmsg.OffsetCommitResponse))
	})
	if err != nil {
		return &OpError{Op: "commit", Subject: "group " + group, Err: err}
	}
	return nil
}
