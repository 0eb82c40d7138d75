//go:build integration

package model_test

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// look notes what can be seen of the topics and the queues. It is a step of its own and does not follow every step,
// because it wakes what is idle, which could hide a fault.
func (w *world) look() {
	ctx, end := context.WithTimeout(w.ctx, time.Minute)
	defer end()
	w.note(w.lookAtCluster(ctx))
	for _, t := range w.targets {
		w.note(w.lookAtQueue(ctx, t))
		if t.results {
			w.note(w.lookAtRecord(ctx, t, sharedIDs[0]))
			w.note(w.lookAtRecord(ctx, t, cmp.Or(w.lastOddID[t.topic], sharedIDs[1])))
		}
	}
	w.pass(time.Millisecond)
}

func (w *world) lookAtCluster(ctx context.Context) *clusterSeen {
	seen := &clusterSeen{records: map[string][]recordID{}}
	topics, err := w.first.client.Topics(ctx)
	w.must(err)
	for _, t := range topics {
		if !strings.HasPrefix(t.Name, "__") && !strings.HasPrefix(t.Name, "results.") {
			seen.records[t.Name] = w.readTopic(ctx, t.Name)
		}
	}

	groups, err := w.first.client.ListGroups(ctx)
	w.must(err)
	for _, g := range groups {
		seen.groups = append(seen.groups, g.Group)
	}
	return seen
}

func (w *world) readTopic(ctx context.Context, topic string) (records []recordID) {
	client := w.first.client
	starts, err := client.ListOffsets(ctx, topic, mq.OffsetEarliest)
	w.must(err)
	ends, err := client.ListOffsets(ctx, topic, mq.OffsetLatest)
	w.must(err)
	maps.DeleteFunc(ends, func(partition int32, end mq.ListedOffset) bool { return end.Offset == starts[partition].Offset })
	if len(ends) == 0 {
		return nil
	}

	partitions := map[mq.TopicPartition]int64{} // a consumer of Topics would skip redriven copies
	for partition := range ends {
		partitions[mq.TopicPartition{Topic: topic, Partition: partition}] = mq.OffsetEarliest
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Partitions: partitions, Isolation: mq.ReadCommitted})
	w.must(err)
	defer consumer.Close()
	ctx, end := context.WithTimeout(ctx, 300*time.Millisecond) // a transaction's marker or a deleted record may be the last
	defer end()
	for r, err := range consumer.Records(ctx) {
		if err != nil { // the model notices the records that are missing
			continue
		}
		records = append(records, w.identify(numberOfRecord(r), r.Timestamp))
		if r.Offset+1 >= ends[r.Partition].Offset {
			delete(ends, r.Partition)
		}
		if len(ends) == 0 {
			break
		}
	}
	return records
}

func (w *world) lookAtQueue(ctx context.Context, t target) *queueSeen {
	q := w.queue(w.first, t)
	info, infoErr := q.Info(ctx)
	letters, lettersErr := collect(q.DeadLetters(ctx))
	unfinished, listErr := collect(q.Waiting(ctx), q.Running(ctx), q.Retrying(ctx), q.Delayed(ctx))
	withKey, keyErr := collect(q.FindKey(ctx, string(key1)))

	seen := &queueSeen{queue: t, info: info, letters: numbersOf(letters), unfinished: numbersOf(unfinished), withKey: numbersOf(withKey)}
	if err := errors.Join(infoErr, lettersErr, listErr, keyErr); err != nil {
		seen.failure = err.Error()
	}
	return seen
}

func (w *world) lookAtRecord(ctx context.Context, t target, id string) *recordSeen {
	record, err := w.store(w.first, t).Get(ctx, id)
	seen := &recordSeen{queue: t, id: id, state: record.State, result: record.Result}
	if err != nil && !errors.Is(err, mq.ErrNoMessage) {
		seen.failure = err.Error()
	}
	return seen
}
