package mq

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file reads a group's committed offsets: by topic id where the coordinator takes ids, and otherwise by name.

// fetchCommitted returns the group's offsets of some partitions, and the ids of the topics that they belong to.
func (c *Consumer) fetchCommitted(ctx context.Context, partitions []TopicPartition) (found map[TopicPartition]CommittedOffset, ids topicIDs, err error) {
	cluster := c.client.cluster
	topics := topicsOf(partitions)
	if slices.ContainsFunc(topics, func(topic string) bool { return !hasPartitions(cluster.View(), topic) }) {
		if err := cluster.Refresh(ctx, topics...); err != nil {
			return nil, nil, err
		}
	}

	k := &c.group.coordinator
	err = k.retry(ctx, func() (err error) {
		ids = topicIDsIn(cluster.View(), topics)
		if len(ids) == len(topics) {
			found, err = k.fetchByID(ctx, partitions, ids)
			if !errors.Is(err, ErrVersion) {
				return err
			}
		}
		found, err = k.fetchByName(ctx, partitions)
		return err
	})
	return found, ids, err
}

// fetchCommitted asks for the group's offsets of the given partitions, or of all for nil.
func (k *groupClient) fetchCommitted(ctx context.Context, partitions []TopicPartition) (found map[TopicPartition]CommittedOffset, err error) {
	err = k.retry(ctx, func() (err error) {
		found, err = k.fetchByName(ctx, partitions)
		return err
	})
	return found, err
}

// fetchByName makes one attempt to fetch the offsets of the given partitions, or of all for nil.
func (k *groupClient) fetchByName(ctx context.Context, partitions []TopicPartition) (fetchedOffsets, error) {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = k.group
	if partitions != nil {
		req.Topics = []kmsg.OffsetFetchRequestTopic{}
		for topic, numbers := range byTopic(partitions) {
			req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: topic, Partitions: numbers})
		}
	}

	found := fetchedOffsets{}
	return found, k.fetchOnce(ctx, req, func(r *kmsg.OffsetFetchResponse) error {
		if err := codeError(r.ErrorCode); err != nil {
			return err
		}
		for _, t := range r.Topics {
			for _, part := range t.Partitions {
				if err := found.add(t.Topic, part); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// fetchByID makes one attempt to fetch the offsets of partitions whose topics are all in ids.
func (k *groupClient) fetchByID(ctx context.Context, partitions []TopicPartition, ids topicIDs) (fetchedOffsets, error) {
	group := kmsg.NewOffsetFetchRequestGroup()
	group.Group = k.group
	names := map[[16]byte]string{}
	for topic, numbers := range byTopic(partitions) {
		names[ids[topic]] = topic
		group.Topics = append(group.Topics, kmsg.OffsetFetchRequestGroupTopic{TopicID: ids[topic], Partitions: numbers})
	}
	req := kmsg.NewPtrOffsetFetchRequest()
	req.SetVersion(offsetFetchVersionByID)
	req.Groups = append(req.Groups, group)

	found := fetchedOffsets{}
	err := k.fetchOnce(ctx, req, func(r *kmsg.OffsetFetchResponse) error {
		if len(r.Groups) != 1 {
			return fmt.Errorf("%w: an OffsetFetch response has %d groups instead of one", ErrProtocol, len(r.Groups))
		}
		if err := codeError(r.Groups[0].ErrorCode); err != nil {
			return err
		}
		for _, t := range r.Groups[0].Topics {
			for _, part := range t.Partitions {
				if err := found.add(names[t.TopicID], kmsg.OffsetFetchResponseTopicPartition(part)); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if errors.Is(err, ErrUnknownTopicID) {
		k.c.cluster.RefreshSoon(topicsOf(partitions)...)
	}
	return found, err
}

// fetchOnce asks for stable offsets, and learns from the response when they expire.
func (k *groupClient) fetchOnce(ctx context.Context, req *kmsg.OffsetFetchRequest, read func(*kmsg.OffsetFetchResponse) error) error {
	req.RequireStable = true
	req.UnknownTags.Set(wire.RetentionTag, []byte{1})
	return k.once(ctx, 0, req, func(resp kmsg.Response) error {
		r := resp.(*kmsg.OffsetFetchResponse)
		if err := read(r); err != nil {
			return err
		}
		k.noteRetention(&r.UnknownTags, wire.RetentionTag)
		k.expiresOffsets.Store(r.Version < offsetFetchVersionKIP211)
		return nil
	})
}

// fetchedOffsets has the partitions of a response for which the group has an offset.
type fetchedOffsets map[TopicPartition]CommittedOffset

// add adds a partition's offset if it has one, or returns its error.
func (f fetchedOffsets) add(topic string, part kmsg.OffsetFetchResponseTopicPartition) error {
	tp := TopicPartition{topic, part.Partition}
	if err := codeError(part.ErrorCode); err != nil {
		return fmt.Errorf("%s: %w", tp, err)
	}
	if part.Offset >= 0 {
		f[tp] = CommittedOffset{Offset: part.Offset, LeaderEpoch: part.LeaderEpoch, Metadata: deref(part.Metadata)}
	}
	return nil
}
