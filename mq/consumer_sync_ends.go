package mq

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

// This file finds the offsets up to which Consumer.Sync waits. They belong to a topic's id, so they are listed again
// if the topic is deleted or replaced during the wait.

// topicsListedAtOnce bounds the concurrent requests of one Sync.
const topicsListedAtOnce = 16

// topicEnds has the high watermarks of a topic at one time.
type topicEnds struct {
	name       string
	id         [16]byte
	count      int     // of the topic's partitions; 0 if it is missing
	partitions []int32 // those that the consumer may get; configured ones need not exist
	ends       map[int32]ListedOffset
	err        error // why ends lacks a partition, which matters only if the consumer gets that partition
}

func (c *Consumer) listAllEnds(ctx context.Context) ([]topicEnds, error) {
	names := slices.Compact(slices.Sorted(slices.Values(c.cfg.allTopics())))
	topics := make([]topicEnds, len(names))
	listing, ctx := errgroup.WithContext(ctx)
	listing.SetLimit(topicsListedAtOnce)
	for i, name := range names {
		listing.Go(func() (err error) {
			topics[i], err = c.listEnds(ctx, name)
			return err
		})
	}
	return topics, listing.Wait()
}

func (c *Consumer) listEnds(ctx context.Context, topic string) (topicEnds, error) {
	client := c.client
	info, err := client.describeIfExists(ctx, topic)
	if err != nil {
		return topicEnds{}, err
	}
	t := topicEnds{name: topic, id: info.ID, count: len(info.Partitions), ends: map[int32]ListedOffset{}}
	for tp := range c.cfg.Partitions {
		if tp.Topic == topic {
			t.partitions = append(t.partitions, tp.Partition)
		}
	}
	if len(c.cfg.Topics) > 0 {
		c.notePartitionCount(topic, t.count)
		for _, p := range info.Partitions {
			t.partitions = append(t.partitions, p.Partition)
		}
	}

	existing := slices.DeleteFunc(slices.Clone(t.partitions), func(index int32) bool { return int(index) >= t.count })
	if len(existing) == 0 {
		return t, nil
	}
	if len(existing) == t.count {
		t.ends, err = client.ListOffsets(ctx, topic, OffsetLatest) // asks the leaders concurrently
	} else {
		err = client.eachLeader(ctx, topic, existing, func(leader int32, led []int32) error {
			return client.listOffsets(ctx, leader, topic, led, OffsetLatest, ReadUncommitted, t.ends)
		})
	}
	if ctx.Err() != nil {
		return t, cmp.Or(err, ctx.Err())
	}
	t.err = cmp.Or(err, error(ErrUnknownTopicOrPartition)) // without an error, the topic was replaced by a smaller one
	return t, nil
}

// describeIfExists describes a topic, and returns no partitions for a missing one. One broker's word is not enough for
// that: it may not have heard yet of a topic whose leaders already accept records.
func (c *Client) describeIfExists(ctx context.Context, topic string) (info TopicInfo, err error) {
	err = c.retry(ctx, func() error {
		info, err = c.DescribeTopic(ctx, topic)
		if !errors.Is(err, ErrUnknownTopicOrPartition) {
			return final(err)
		}
		if c.anyBrokerShows(ctx, topic) {
			return ErrLeaderNotAvailable // temporary, so retry asks again
		}
		return final(ctx.Err())
	})
	return info, err
}

// anyBrokerShows reports whether a broker that responds in time has the topic in its metadata.
func (c *Client) anyBrokerShows(ctx context.Context, topic string) bool {
	ctx, cancel := c.running().WithTimeout(ctx, newTopicWaitMax)
	defer cancel()
	var shown atomic.Bool
	var asking sync.WaitGroup
	for broker := range c.cluster.View().Brokers {
		asking.Go(func() {
			req := kmsg.NewPtrMetadataRequest()
			req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
			resp, err := c.cluster.Request(ctx, broker, transport.QuickClass, req, 0)
			hasPartitions := func(t kmsg.MetadataResponseTopic) bool { return len(t.Partitions) > 0 }
			if err == nil && slices.ContainsFunc(resp.(*kmsg.MetadataResponse).Topics, hasPartitions) {
				shown.Store(true)
			}
		})
	}
	asking.Wait()
	return shown.Load()
}

// followTopicChanges makes the listed topics agree with the client's metadata, by which the consumer reads. Either may
// be the older one.
func (c *Consumer) followTopicChanges(ctx context.Context, topics []topicEnds) (err error) {
	cluster := c.client.cluster
	for i := range topics {
		t := &topics[i]
		if t.matches(cluster.View()) {
			continue
		}
		if err := cluster.Refresh(ctx, t.name); err != nil {
			return err
		}
		if t.matches(cluster.View()) {
			continue
		}
		if *t, err = c.listEnds(ctx, t.name); err != nil {
			return err
		}
	}
	return nil
}

func (t *topicEnds) matches(v *transport.View) bool {
	tv := v.Topics.Get(t.name)
	return tv != nil && len(tv.Partitions) == t.count && !differentTopics(tv.ID, t.id)
}
