package server

import (
	"context"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// The tail is the gateway's one consumer of new publications. It offers each record to the connected clients that keep
// up, and to the index that caches messages for absent clients. feed.go describes how the parts work together.
//
// A log is a topic's name with a part of its id, which tells it from a deleted topic of that name. feed.logs maps
// topics to logs, and tail.next[log][partition] is the next offset to read.

// follow runs the tail. It closes its consumer while nobody subscribes, and replaces it when partitions are added.
func (f *feed) follow() {
	for ctx := f.b.ctx; ctx.Err() == nil; {
		f.mu.Lock()
		starts := f.startsOf(f.mu.tail.next)
		needed := f.neededLocked()
		f.mu.grown = false
		f.mu.Unlock()
		if !needed {
			f.skipWhileUnneeded()
			continue
		}
		consumer, err := f.b.consumer(starts)
		if err != nil {
			f.b.cancel(err)
			return
		}
		for keepConsumer := true; keepConsumer && ctx.Err() == nil; {
			f.b.readFor(ctx, time.Second, consumer, f.takeTail)
			f.mu.Lock()
			keepConsumer = f.neededLocked() && !f.mu.grown
			f.mu.Unlock()
		}
		_ = consumer.Close() // it has nothing to commit
	}
}

// neededLocked reports whether a record could match a connected client or a stored session.
func (f *feed) neededLocked() bool { return f.mu.subs > 0 || !f.mu.index.Empty() }

// skipWhileUnneeded waits a second for a subscription. If none comes, it moves the tail to the ends of the logs without
// reading, since no record would match. A gateway whose clients only publish thus fetches nothing.
func (f *feed) skipWhileUnneeded() {
	select {
	case <-f.subscribed:
		return
	case <-f.b.ctx.Done():
	case <-time.After(time.Second):
	}
	ctx, cancel := context.WithTimeout(f.b.ctx, time.Second)
	defer cancel()
	for topic, log := range f.logs {
		listed, _ := f.b.kafka.ListStableOffsets(ctx, topic, mq.OffsetLatest) // a partition that fails keeps its offset
		f.mu.Lock()
		for p, next := range f.mu.tail.next[log] {
			if !f.neededLocked() { // a client may have subscribed during the request
				f.mu.tail.next[log][p] = max(next, listed[int32(p)].Offset)
			}
		}
		f.mu.Unlock()
	}
}

// startsOf converts offsets to the form that a consumer takes.
func (f *feed) startsOf(offsets session.Offsets) map[mq.TopicPartition]int64 {
	starts := map[mq.TopicPartition]int64{}
	for topic, log := range f.logs {
		for p, offset := range offsets[log] {
			starts[mq.TopicPartition{Topic: topic, Partition: int32(p)}] = offset
		}
	}
	return starts
}

// grow makes the tail read a log's new partitions from their start.
func (f *feed) grow(log string, partitions int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if next, known := f.mu.tail.next[log]; known && partitions > len(next) {
		f.mu.tail.next[log] = append(next, make([]int64, partitions-len(next))...)
		f.mu.grown = true // makes follow replace its consumer
	}
}

func (f *feed) partitions(topic string) int32 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return int32(len(f.mu.tail.next[f.logs[topic]]))
}

// takeTail handles the tail's next record, and reports whether the tail should keep reading.
func (f *feed) takeTail(r *mq.Record) bool {
	log := f.logs[r.Topic]
	f.mu.Lock()
	defer f.mu.Unlock()
	next := &f.mu.tail.next[log][r.Partition]
	if r.Offset < *next {
		f.b.cancel(fmt.Errorf("partition %d of topic %s has lost records, or was recreated", r.Partition, r.Topic))
		return false
	}
	f.offerLocked(&f.mu.tail, log, r)
	f.mu.index.Scanned(backlog.Partition{Log: log, Number: r.Partition}, *next, r.Offset+1)
	*next = r.Offset + 1
	f.tailRecords.Add(1)
	return f.neededLocked()
}
