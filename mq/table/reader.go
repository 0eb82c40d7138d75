package table

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
)

// A reader consumes a table's topic and applies each record to the rows in memory. It stops with errOutdated when no
// later record can repair the rows, and the store then replaces it with a new reader. That happens when:
//
//   - the topic was truncated, was created again, or has gained partitions;
//   - the reader skipped offsets while it was behind for longer than delete.retention.ms, so compaction may have
//     removed a tombstone that it never saw.
//
// The store is the state of the table. A new reader first loads the topic, and is then "published" as store.mu.reader,
// which serves the table's reads. A row is a key with one version for each partition that the key was written to.

const (
	// pollPeriod is the longest time between two looks at the consumer's positions by a caller that waits.
	pollPeriod = 10 * time.Millisecond
	// markerWait is the first such time of a caller that may be waiting for transaction markers. They arrive with the
	// last record, and the consumer passes them microseconds later.
	markerWait = 20 * time.Microsecond
	// errorGrace is how long a waiting caller ignores the consumer's errors, which may concern other partitions.
	errorGrace = time.Second
	// retentionMin keeps a topic with transactions and a tiny delete.retention.ms from being read anew in every Sync.
	retentionMin = time.Second
)

// errOutdated stops a reader whose rows may differ from the topic in a way that no later record mends.
var errOutdated = errors.New("the table is reading its topic again")

// reader reads the topic from its start into rows, with a fixed number of partitions.
type reader struct {
	store    *store
	consumer *mq.Consumer
	topicID  [16]byte
	ctx      context.Context
	stop     context.CancelCauseFunc // the rows do not change afterwards

	// The store's mutex guards the rest.
	rows           *rows
	nextOffsets    []int64            // by partition: rows has the records below this offset
	changed        chan struct{}      // closed when nextOffsets changes; nil unless a caller waits
	interrupt      context.CancelFunc // ends the loop over the consumer's records
	completeAt     time.Time          // rows has every record that was stable at this time
	skippedOffsets bool               // an offset without a record was passed since completeAt
	retention      time.Duration      // the topic's delete.retention.ms, when it was last described
	// misplacedTombstoneAt is the timestamp of the latest tombstone that was read outside its key's partition. New
	// writes must be newer than that, even after rows has dropped the tombstone.
	misplacedTombstoneAt time.Time
	wasProcessed         bool  // a record of Process was read
	err                  error // the consumer's last error
	errTime              time.Time
}

func (s *store) startReader(ctx context.Context) (*reader, error) {
	info, retention, err := s.describe(ctx)
	if err != nil {
		return nil, err
	}
	starts := map[mq.TopicPartition]int64{}
	for p := range info.Partitions {
		starts[mq.TopicPartition{Topic: s.topic, Partition: int32(p)}] = mq.OffsetEarliest
	}

	consumer, err := s.client.NewConsumer(mq.ConsumerConfig{Partitions: starts, Isolation: mq.ReadCommitted, DisableHooks: true})
	if err != nil {
		return nil, err
	}
	r := &reader{
		store: s, consumer: consumer, topicID: info.ID,
		rows: newRows(), nextOffsets: make([]int64, len(starts)), interrupt: func() {}, retention: retention,
	}

	r.ctx, r.stop = context.WithCancelCause(s.ctx)
	s.mu.Lock()
	closed := s.ctx.Err() != nil
	if !closed {
		s.wg.Go(r.run)
	}
	s.mu.Unlock()
	if closed {
		return nil, errors.Join(mq.ErrClosed, consumer.Close())
	}
	return r, nil
}

// run applies records until the reader stops.
//
// The consumer passes markers, aborted transactions and compacted records without yielding anything. Its position
// reflects them, but also counts a record that is about to be applied. So run adopts the positions only while it
// applies no records, and a caller that waits for such an offset calls interrupt.
func (r *reader) run() {
	defer r.consumer.Close()
	for r.ctx.Err() == nil {
		r.applyUntilInterrupted()
		for p := range int32(len(r.nextOffsets)) {
			at := r.position(p)
			r.store.mu.Lock()
			r.skipToLocked(p, at)
			r.store.mu.Unlock()
		}
	}
}

func (r *reader) applyUntilInterrupted() {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	r.store.mu.Lock()
	r.interrupt = cancel
	r.store.mu.Unlock()

	for record, err := range r.consumer.Records(ctx) {
		if err != nil {
			r.noteError(err)
			continue
		}
		r.apply(record)
		r.warnOfMisplacedKey(record)
	}
}

// position returns the consumer's position, or a negative number while it has none.
func (r *reader) position(p int32) int64 {
	at, _ := r.consumer.Position(mq.TopicPartition{Topic: r.store.topic, Partition: p})
	return at
}

// noteError keeps an error of the consumer for the callers that wait. If the client is closed, it ends the table.
func (r *reader) noteError(err error) {
	r.store.mu.Lock()
	defer r.store.mu.Unlock()
	if r.ctx.Err() != nil {
		return
	}
	if errors.Is(err, mq.ErrClosed) {
		r.store.cancel(mq.ErrClosed)
		return
	}
	r.err = err
	r.errTime = time.Now()
}

// apply applies a record to the rows, unless the reader has stopped.
func (r *reader) apply(record *mq.Record) {
	r.store.mu.Lock()
	defer r.store.mu.Unlock()
	if r.ctx.Err() != nil {
		return
	}
	if record.Offset < r.nextOffsets[record.Partition] { // the log was truncated, or the topic created again
		r.stop(errOutdated)
		return
	}

	if record.Key != nil { // a record without a key may be from before the topic was compacted
		r.storeLocked(record)
		if _, ok := record.Header(headerProcessed); ok {
			r.wasProcessed = true
		}
		isNewerTombstone := record.Value == nil && record.Timestamp.After(r.misplacedTombstoneAt)
		if isNewerTombstone && record.Partition != partitionOf(string(record.Key), len(r.nextOffsets)) {
			r.misplacedTombstoneAt = record.Timestamp
		}
	}
	r.skipToLocked(record.Partition, record.Offset)
	r.advanceLocked(record.Partition, record.Offset+1)
}

// warnOfMisplacedKey logs the table's first record that is in another partition than the table would write its key to.
func (r *reader) warnOfMisplacedKey(record *mq.Record) {
	if record.Key == nil || r.store.warnedOfMisplacedKey.Load() {
		return
	}
	want := mq.DefaultPartitioner(record, int32(len(r.nextOffsets)), 0)
	if record.Partition != want && !r.store.warnedOfMisplacedKey.Swap(true) {
		r.store.client.Logger().Warn("a table has read a key in a partition where it would not write it, so a key that another producer "+
			"deletes may come back; all producers of the topic must partition by murmur2, as mq.DefaultPartitioner does, "+
			"and the topic must not gain partitions",
			"topic", record.Topic, "partition", record.Partition, "offset", record.Offset, "expected", want)
	}
}

// storeLocked applies a record to its row. If this reader serves the table's reads, it also notifies the watchers.
func (r *reader) storeLocked(record *mq.Record) {
	key := string(record.Key)
	published := r.store.mu.reader == r
	old := r.rows.get(key)
	written := version{partition: record.Partition, offset: record.Offset, millis: record.Timestamp.UnixMilli(), value: bytes.Clone(record.Value)}
	mayKeepOld := r.store.arbiter != nil && old.value() != nil && record.Value != nil
	if mayKeepOld && r.store.arbiter.KeepsOld(queueseam.Overwrite{Key: key, Old: old.value(), New: record.Value}) {
		written.value = old.value()
	}

	updated := old.withVersion(written, len(r.nextOffsets))
	if published && !updated.sameWrite(old) {
		r.store.mu.watchers.notifyLocked(r.rows, updated)
	}
	if published && updated.onlyTombstones() { // while loading, a tombstone must hide older values in unread partitions
		r.rows.delete(key)
	} else {
		r.rows.put(updated)
	}
}

// skipToLocked passes over the unread offsets below next, which have no record.
func (r *reader) skipToLocked(p int32, next int64) {
	if next > r.nextOffsets[p] {
		r.skippedOffsets = true
		r.advanceLocked(p, next)
	}
}

// advanceLocked sets a partition's next offset, and wakes the callers that wait.
func (r *reader) advanceLocked(p int32, next int64) {
	r.nextOffsets[p] = next
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// catchUp waits until the rows have reached the end offsets that list returns. If the rows are outdated, it stops the
// reader and returns errOutdated.
func (r *reader) catchUp(ctx context.Context, list listEnds) error {
	began := time.Now()
	ends, err := r.compareWithTopic(ctx, list)
	if r.ctx.Err() != nil {
		return context.Cause(r.ctx)
	}
	if err != nil {
		return err
	}
	if err := r.await(ctx, ends, markerWait); err != nil {
		return err
	}
	if r.mayDeferTombstoneCheck() {
		return nil
	}
	if err := r.stopIfTombstoneMissed(ctx); err != nil {
		return err
	}
	r.markComplete(began)
	return nil
}

// compareWithTopic returns each partition's end offset. It stops the reader if the topic has gained a partition, was
// truncated, or was created again.
func (r *reader) compareWithTopic(ctx context.Context, list listEnds) (map[int32]int64, error) {
	s := r.store
	s.mu.Lock()
	before := slices.Clone(r.nextOffsets)
	s.mu.Unlock()
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.ctx, cancel)()

	var info mq.TopicInfo
	var describeErr error
	var describing sync.WaitGroup
	describing.Go(func() { info, describeErr = s.client.DescribeTopic(asking, s.topic) })
	listed, err := list(asking, s.topic, mq.OffsetLatest) // a partial result is checked too
	if err != nil {
		cancel()
	}
	describing.Wait()

	ends := map[int32]int64{}
	for p, end := range listed {
		ends[p] = end.Offset
		if int(p) >= len(before) || end.Offset < before[p] { // the partition is new, or was truncated
			r.stop(errOutdated)
		}
	}
	if err := cmp.Or(err, describeErr); err != nil {
		return nil, err
	}
	if info.ID != r.topicID {
		r.stop(errOutdated)
	}
	return ends, nil
}

// mayDeferTombstoneCheck reports whether stopIfTombstoneMissed can be left to the next periodic check. Each transaction
// marker is a skipped offset, so otherwise Sync would keep asking for the topic's configuration.
func (r *reader) mayDeferTombstoneCheck() bool {
	r.store.mu.Lock()
	defer r.store.mu.Unlock()
	return r.skippedOffsets && time.Since(r.completeAt) < min(checkPeriod, r.retention/10)
}

// stopIfTombstoneMissed stops a published reader that has skipped offsets, and was behind for so long that compaction
// may have removed a tombstone from one of them.
func (r *reader) stopIfTombstoneMissed(ctx context.Context) error {
	s := r.store
	s.mu.Lock()
	published := s.mu.reader == r
	skipped := r.skippedOffsets
	behind := time.Since(r.completeAt)
	s.mu.Unlock()
	if !published || !skipped || behind <= retentionMin {
		return nil
	}

	_, retention, err := s.describe(ctx)
	if err != nil {
		return err
	}
	s.mu.Lock()
	r.retention = retention
	s.mu.Unlock()
	if behind > retention {
		r.stop(errOutdated)
		return errOutdated
	}
	return nil
}

func (r *reader) markComplete(at time.Time) {
	r.store.mu.Lock()
	defer r.store.mu.Unlock()
	r.skippedOffsets = false
	if at.After(r.completeAt) {
		r.completeAt = at
	}
}

// await waits until the rows have the records below the ends, and removes from ends the partitions that have caught up.
//
// The last offsets may hold no record, and the consumer does not signal when it passes those (see run). So await looks
// at its positions at once, after each change of the rows, and then after pauses that double from firstPause.
func (r *reader) await(ctx context.Context, ends map[int32]int64, firstPause time.Duration) error {
	began := time.Now()
	pause := firstPause
	for {
		r.store.mu.Lock()
		if r.ctx.Err() != nil {
			r.store.mu.Unlock()
			return context.Cause(r.ctx)
		}

		maps.DeleteFunc(ends, func(p int32, end int64) bool { return r.nextOffsets[p] >= end })
		if r.changed == nil {
			r.changed = make(chan struct{})
		}
		changed := r.changed
		interrupt := r.interrupt
		err := r.err
		failedAfterGrace := r.errTime.Sub(began) > errorGrace
		r.store.mu.Unlock()
		switch {
		case len(ends) == 0:
			return nil
		case failedAfterGrace:
			return err
		}

		for p, end := range ends {
			if r.position(p) >= end {
				interrupt()
			}
		}
		select {
		case <-changed:
			pause = firstPause
		case <-r.ctx.Done():
		case <-ctx.Done():
			return fmt.Errorf("%w; partitions %v are behind", ctx.Err(), slices.Sorted(maps.Keys(ends)))
		case <-time.After(pause):
			pause = min(2*pause, pollPeriod)
		}
	}
}
