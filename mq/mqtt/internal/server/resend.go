package server

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A resumed session must get its unacknowledged messages again, but it stores only their positions. After an outage
// thousands of sessions need such messages at once.
//
// Invariant: the gateway runs at most one read of unacknowledged messages in each partition.
//  1. findSent takes the messages that are in the index, the gateway's cache for stored sessions (from_index.go).
//  2. readSent groups the other positions by partition, and adds them to that partition's next batch.
//  3. readResends reads one batch after another, and wakes the sessions that wait for each.
//
// A position names a "log": a Kafka topic together with its id, to tell it from a deleted topic of the same name.
// b.feed reads the logs of publications, and b.retained the log of retained messages.

// resendSkipMax is the distance between two wanted records from which the consumer seeks, instead of reading on.
const resendSkipMax = 100

// findSent returns the messages whose PUBLISH must be repeated, from the index or else from the logs. It reads only
// when there is memory to spare for output to clients.
func (c *conn) findSent(ctx context.Context, sent []session.Sent) (map[session.Position]*session.Message, error) {
	if len(sent) == 0 {
		return nil, nil
	}
	found := map[session.Position]*session.Message{}
	missing := c.b.feed.findIndexed(sent, found)

	// Wait while the output that is queued for clients is short of memory. If ctx ends first, report that limit.
	for attempts := 1; len(missing) > 0 && c.b.queues.pressure() != pressureNone; attempts++ {
		if retry.Sleep(ctx, gateway.Backoff.Delay(attempts)) != nil {
			return nil, c.b.g.reachedMemory(c.info.User, queuesPart)
		}
	}
	read, err := c.b.readSent(ctx, missing)
	if err != nil {
		return nil, err
	}

	maps.Copy(found, read)
	c.checkResendable(missing, found) // warns if a needed message is gone
	return found, nil
}

// readSent returns the messages whose PUBLISH must be repeated, as far as their logs still have them.
func (b *backend) readSent(ctx context.Context, sent []session.Sent) (map[session.Position]*session.Message, error) {
	wanted, err := b.offsetsToResend(ctx, sent)
	if err != nil {
		return nil, err
	}
	if len(wanted) == 0 {
		return nil, nil
	}

	feedEnds := b.feed.ends.find() // asks the brokers for the logs' end offsets
	found := map[session.Position]*session.Message{}
	for partition, offsets := range wanted {
		ends := feedEnds
		if partition.Log == b.retained.log {
			ends = b.retained.ends.find()
		}
		// After an unclean election the log may end before these offsets, and a read would wait for them in vain. But a
		// low end may also come from a deposed leader, so hasLost asks the in-sync replicas first.
		last := session.Position{Log: partition.Log, Partition: partition.Number, Offset: slices.Max(offsets)}
		if end := endIn(ends, partition.Log, partition.Number); end <= last.Offset && b.hasLost(ctx, last) {
			offsets = slices.DeleteFunc(offsets, func(offset int64) bool { return offset >= end })
		}

		batch := b.joinResend(partition, offsets)
		select {
		case <-batch.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if batch.err != nil {
			return nil, batch.err
		}
		for _, offset := range offsets {
			if m := batch.found[offset]; m != nil {
				found[m.Position] = m
			}
		}
	}
	return found, nil
}

// offsetsToResend groups the messages whose PUBLISH must be repeated by partition. It leaves out the logs that the
// gateway can no longer read.
func (b *backend) offsetsToResend(ctx context.Context, sent []session.Sent) (map[backlog.Partition][]int64, error) {
	readable := map[string]bool{b.retained.log: true}
	for _, log := range b.feed.logs {
		readable[log] = true
	}

	wanted := map[backlog.Partition][]int64{}
	for _, s := range sent {
		if _, known := readable[s.Log]; !known { // only other gateways have a route to the topic, or it has gone
			info, err := b.kafka.DescribeTopic(ctx, topicOf(s.Log))
			if gateway.Ignore(err, mq.ErrUnknownTopicOrPartition, mq.ErrTopicAuthorizationFailed) != nil {
				return nil, err
			}
			readable[s.Log] = err == nil && logName(info) == s.Log
		}
		if readable[s.Log] && !s.Released { // after PUBREC, only PUBREL is repeated
			partition := backlog.Partition{Log: s.Log, Number: s.Partition}
			wanted[partition] = append(wanted[partition], s.Offset)
		}
	}
	return wanted, nil
}

// resends holds the reads of unacknowledged messages that wait for their turn. Each partition has its own turns, so one
// without a leader holds up no other.
type resends struct {
	mu      sync.Mutex
	waiting map[backlog.Partition][]*resendBatch // the first batch is being read
}

// resendBatch is one read for several sessions, whose messages are often neighbours after an outage.
type resendBatch struct {
	offsets  []int64
	sessions int // at most workers, the gateway's bound on sessions that are handled at a time

	done  chan struct{} // closed when the other results are set
	found map[int64]*session.Message
	err   error
}

// joinResend returns the batch that will read some offsets of a partition.
func (b *backend) joinResend(partition backlog.Partition, offsets []int64) *resendBatch {
	b.resends.mu.Lock()
	defer b.resends.mu.Unlock()
	batches := b.resends.waiting[partition]
	canJoinLast := len(batches) > 1 && batches[len(batches)-1].sessions < workers // the first is already being read
	if !canJoinLast {
		batches = append(batches, &resendBatch{done: make(chan struct{}), found: map[int64]*session.Message{}})
		b.resends.waiting[partition] = batches
	}

	batch := batches[len(batches)-1]
	batch.offsets = append(batch.offsets, offsets...)
	batch.sessions++
	if len(batches) == 1 { // no goroutine reads this partition yet
		b.wg.Go(func() { b.readResends(partition, batch) })
	}
	return batch
}

// readResends reads the batches of a partition until none is left. After a failure all waiting batches fail too.
// Otherwise the batches of clients that have given up would pile up.
func (b *backend) readResends(partition backlog.Partition, batch *resendBatch) {
	var err error
	for batch != nil && err == nil {
		err = b.readBatch(partition, batch)
		batch = b.resends.finishFirst(partition, err)
	}
	for batch != nil {
		batch = b.resends.finishFirst(partition, err)
	}
}

// finishFirst wakes the sessions that wait for a partition's first batch, and returns the next batch, or nil.
func (r *resends) finishFirst(partition backlog.Partition, err error) *resendBatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	batches := r.waiting[partition]
	batches[0].err = err
	close(batches[0].done)

	batches = slices.Delete(batches, 0, 1)
	r.waiting[partition] = batches
	if len(batches) == 0 {
		return nil
	}
	return batches[0]
}

func (b *backend) readBatch(partition backlog.Partition, batch *resendBatch) error {
	ctx, cancel := context.WithTimeout(b.ctx, outageMax)
	defer cancel()
	slices.Sort(batch.offsets)

	tp := mq.TopicPartition{Topic: topicOf(partition.Log), Partition: partition.Number}
	return b.readAt(ctx, tp, slices.Compact(batch.offsets), func(r *mq.Record) {
		name := nameOf(r)
		if partition.Log == b.retained.log {
			name = retainedName(string(r.Key))
		}
		batch.found[r.Offset] = messageOf(partition.Log, name, r, &b.dates)
	})
}

// readAt passes the records at the sorted offsets to take, except those that the partition no longer has.
func (b *backend) readAt(ctx context.Context, tp mq.TopicPartition, offsets []int64, take func(*mq.Record)) error {
	if len(offsets) == 0 {
		return nil
	}
	consumer, err := b.smallConsumer(map[mq.TopicPartition]int64{tp: offsets[0]}) // the offsets are scattered over the log
	if err != nil {
		return err
	}
	defer consumer.Close()
	dropBelow := func(next int64) {
		i, _ := slices.BinarySearch(offsets, next)
		offsets = offsets[i:]
	}
	nextIsNear := func(lastRead int64) bool { return offsets[0]-lastRead < resendSkipMax }

	for len(offsets) > 0 && ctx.Err() == nil {
		// Read on while the next wanted offset is near. The read also ends after the time positionPoll: a removed
		// record never arrives, and only the position shows that the consumer has passed it.
		b.readFor(ctx, positionPoll, consumer, func(r *mq.Record) bool {
			if _, wanted := slices.BinarySearch(offsets, r.Offset); wanted {
				take(r)
			}
			dropBelow(r.Offset + 1)
			return len(offsets) > 0 && nextIsNear(r.Offset)
		})
		at, _ := consumer.Position(tp) // negative with an error
		dropBelow(at)
		if len(offsets) > 0 && at >= 0 && !nextIsNear(at-1) {
			_ = consumer.Seek(tp, offsets[0]) // fails only for a partition that is not assigned
		}
	}
	return ctx.Err()
}
