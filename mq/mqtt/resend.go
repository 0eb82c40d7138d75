package mqtt

import (
	"context"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// resendFetchBytes bounds a fetch for unacknowledged messages, which are few and far between.
const resendFetchBytes = 16 << 10

// resendSkipMax is how many records between two such messages are read, to save a seek.
const resendSkipMax = 100

// findSent returns the messages whose PUBLISH must be repeated, from the index or else from the logs.
func (c *conn) findSent(ctx context.Context, sent []session.Sent) (map[session.Position]*session.Message, error) {
	if len(sent) == 0 {
		return nil, nil
	}
	found := map[session.Position]*session.Message{}
	read, err := c.b.readSent(ctx, c.b.feed.recallSent(sent, found))

	bytes := 0
	for at, m := range read {
		found[at] = m
		bytes += m.Size
	}
	if bytes > 2*queueBytesMin && c.b.queues.full() {
		return nil, c.b.g.reachedMemory(c.info.User, queuesPart)
	}
	return found, err
}

// readSent returns the messages whose PUBLISH must be repeated, as far as their logs still have them.
func (b *backend) readSent(ctx context.Context, sent []session.Sent) (map[session.Position]*session.Message, error) {
	topics := map[string]string{b.retained.log: b.cfg.retainedTopic()}
	for topic, log := range b.feed.logs {
		topics[log] = topic
	}
	wanted := map[session.Position][]int64{} // by the position of offset 0
	for _, s := range sent {
		if _, known := topics[s.Log]; !known { // only other gateways have a route to the topic, or it has gone
			topic := topicOf(s.Log)
			info, err := b.kafka.DescribeTopic(ctx, topic)
			if gateway.Ignore(err, mq.ErrUnknownTopicOrPartition, mq.ErrTopicAuthorizationFailed) != nil {
				return nil, err
			}
			topics[s.Log] = ""
			if err == nil && logName(info) == s.Log {
				topics[s.Log] = topic
			}
		}
		if !s.Released && topics[s.Log] != "" {
			partition := session.Position{Log: s.Log, Partition: s.Partition}
			wanted[partition] = append(wanted[partition], s.Offset)
		}
	}
	if len(wanted) == 0 {
		return nil, nil
	}
	feedEnds := b.feed.ends.find()
	for at := range wanted { // before the turn, which other sessions need
		if endIn(feedEnds, at.Log, at.Partition) == math.MaxInt64 {
			b.awaitLeader(ctx, topics[at.Log], at.Partition)
		}
	}
	select {
	case b.resuming <- struct{}{}:
		defer func() { <-b.resuming }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	found := map[session.Position]*session.Message{}
	for at, offsets := range wanted {
		ends := feedEnds
		if at.Log == b.retained.log {
			ends = b.retained.ends.find()
		}
		last := session.Position{Log: at.Log, Partition: at.Partition, Offset: slices.Max(offsets)}
		if end := endIn(ends, at.Log, at.Partition); end <= last.Offset && b.hasLost(ctx, last) {
			offsets = slices.DeleteFunc(offsets, func(offset int64) bool { return offset >= end })
		}
		slices.Sort(offsets)
		err := b.readAt(ctx, mq.TopicPartition{Topic: topics[at.Log], Partition: at.Partition}, slices.Compact(offsets), func(r *mq.Record) {
			name := nameOf(r)
			if at.Log == b.retained.log {
				name = retainedName(string(r.Key))
			}
			m := messageOf(at.Log, name, r, &b.dates)
			found[m.Position] = m
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// awaitLeader waits while a partition is known to have no leader, or until ctx ends.
func (b *backend) awaitLeader(ctx context.Context, topic string, partition int32) {
	for attempts := 1; ; attempts++ {
		info, _ := b.kafka.DescribeTopic(ctx, topic) // after an error it has no partitions
		leaderless := slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool { return p.Partition == partition && p.Leader < 0 })
		if !leaderless || retry.Sleep(ctx, gateway.Backoff.Delay(attempts)) != nil {
			return
		}
	}
}

// readAt passes the records at the sorted offsets to take, except those that the partition no longer has.
func (b *backend) readAt(ctx context.Context, tp mq.TopicPartition, offsets []int64, take func(*mq.Record)) error {
	if len(offsets) == 0 {
		return nil
	}
	consumer, err := b.kafka.NewConsumer(mq.ConsumerConfig{
		Partitions: map[mq.TopicPartition]int64{tp: offsets[0]}, Isolation: mq.ReadCommitted,
		PartitionBytesMax: resendFetchBytes, PrefetchBytesMax: 1, DisableHooks: true,
	})
	if err != nil {
		return err
	}
	defer consumer.Close()
	pass := func(next int64) {
		i, _ := slices.BinarySearch(offsets, next)
		offsets = offsets[i:]
	}
	for len(offsets) > 0 && ctx.Err() == nil {
		b.readFor(ctx, positionPoll, consumer, func(r *mq.Record) bool {
			if _, wanted := slices.BinarySearch(offsets, r.Offset); wanted {
				take(r)
			}
			pass(r.Offset + 1)
			return len(offsets) > 0 && offsets[0]-r.Offset < resendSkipMax
		})
		at, _ := consumer.Position(tp) // negative with an error
		pass(at)
		if len(offsets) > 0 && at >= 0 && offsets[0]-at >= resendSkipMax-1 {
			_ = consumer.Seek(tp, offsets[0]) // it has the partition
		}
	}
	return ctx.Err()
}
