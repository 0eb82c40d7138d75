package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// This file is the loop of Consumer.Records. Fetchers queue chunks of raw batches (consumer_fetch.go), and the loop
// decodes and yields them without holding the mutex. Each partition has three offsets:
//
//   - fetchOffset, where the next fetch begins;
//   - position, the next record to yield;
//   - consumedOffset, what a commit stores: the offset after the last record whose loop body has ended.
//
// Another goroutine may seek or revoke at any time. So the loop checks for that before each record, and advances
// position and consumedOffset only by compare-and-swap.

// recordSlab is how many records are allocated at a time.
const recordSlab = 64

// consumerPartition is an assigned partition. Its atomics are written by the iterating goroutine. Other goroutines
// write them to seek or to revoke. Consumer.mu guards the other fields.
type consumerPartition struct {
	tp             TopicPartition
	revoked        atomic.Bool  // no more of its records are yielded
	repositioned   atomic.Bool  // a seek or truncation happened: what is being yielded is out of date
	position       atomic.Int64 // of the next record to yield
	consumedOffset atomic.Int64 // what Commit commits; negative: nothing
	yieldedEpoch   atomic.Int32 // leader epoch of the last record that was yielded; -1: unknown, as after a seek

	txnRewindOffset      int64           // where an aborted transaction rewinds to; negative until fetchOffset is resolved
	committed            CommittedOffset // the last offset that this consumer has committed or fetched; negative: none
	commitDeleted        bool            // a renewal found that somebody has deleted the committed offset
	uncommittedReset     CommittedOffset // found by a reset, and to be committed automatically; negative: nothing
	txnOutcomeUnknown    bool            // a transaction with an unknown outcome may have committed beyond uncommittedReset
	commitNextReset      bool            // the offset that fetchOffset resolves to becomes uncommittedReset
	seekCount            int             // counts seeks; responses to earlier fetches are dropped
	fetchOffset          int64           // offset to fetch, or OffsetEarliest or OffsetLatest until resolved
	fetchedEpoch         int32           // leader epoch of the record before fetchOffset; -1: unknown
	topicID              [16]byte        // of the topic that the offsets belong to, if known
	assignedByID         bool            // the group has assigned the partition of just that topic
	leader               int32           // -1: none known
	leaderEpoch          int32
	follower             readReplica
	needsTruncationCheck bool // the leader changed: check for truncation (KIP-320)
	paused               bool // not to be fetched yet, as while OnAssigned runs
	failureStreak        retry.Lasting
	behindTransaction    retry.Lasting
	needsSeek            bool // it has no valid offset: not to be fetched before a Seek
	bufferedChunks       int  // fetched and not yet yielded
	failures             int
	backoffUntil         time.Time // the end of a backoff
	lastRewindOffset     int64     // the offset of the last Rewind
	rewinds              int       // consecutive calls of Rewind for that offset
}

// consumerChunk is one partition's batches from one fetch.
type consumerChunk struct {
	pp        *consumerPartition
	seekCount int
	bytes     []byte // whole batches
	size      int    // as counted in Consumer.mu.bufferedBytes
	aborted   []abortedTxn
}

// abortedTxn is a transaction whose records are skipped under ReadCommitted.
type abortedTxn struct{ producer, first int64 }

// Records yields records as they arrive, in offset order within each partition, until the loop is left, ctx ends or the
// consumer is closed. When ctx ends the loop just ends. When the consumer is closed, it yields ErrClosed and ends.
// Other errors come with a nil record and concern one partition or the group; the consumer keeps trying, so the loop
// may continue. Client.Shutdown says how it ends the loop.
//
// Records commits nothing by itself: use Handle, set ConsumerConfig.AutoCommitInterval, or call Commit.
//
// For Commit, a record counts as consumed once its loop body has ended. If the body was left by break or return it may
// have failed, so only an explicit Commit or the next call of Records covers that record, not auto commit or Close.
//
// A Consumer has one loop at a time; a second one gets an error.
func (c *Consumer) Records(ctx context.Context) iter.Seq2[*Record, error] {
	return func(yield func(*Record, error) bool) {
		intake := ctx
		if c.group != nil { // other consumers may serve handlers during Client.Shutdown
			if c.client.stopping() {
				yield(nil, cmp.Or(c.client.Err(), ErrClosed))
				return
			}
			running := c.client.loops.begin(ctx, "the loop of "+c.name())
			defer c.client.loops.end(running)
			intake = running.intakeCtx
		}
		c.records(intake, false, c.withHandleHook(ctx, yield))
	}
}

// records implements Records, and Transaction.Records, which ends once it has yielded records and no more are buffered.
func (c *Consumer) records(ctx context.Context, transaction bool, yield func(*Record, error) bool) {
	if !c.iterating.CompareAndSwap(false, true) {
		yield(nil, errors.New("mq: Records is in use by another loop"))
		return
	}
	defer c.iterating.Store(false)

	c.mu.Lock()
	c.consumeLoopExitLocked()
	c.mu.Unlock()
	for {
		chunk, err := c.nextChunk(ctx, transaction)
		switch {
		case err != nil && errors.Is(err, ctx.Err()):
			return
		case err != nil:
			err = cmp.Or(c.client.Err(), err)
			if !yield(nil, err) || errors.Is(err, ErrClosed) {
				return
			}
			continue
		}
		if chunk == nil || !c.yieldChunk(ctx, chunk, yield) {
			return
		}
	}
}

// setConsumedLocked sets the offset that Commit commits, regardless of what was consumed. Negative means none.
func (c *Consumer) setConsumedLocked(pp *consumerPartition, offset int64) {
	pp.consumedOffset.Store(offset)
	if c.mu.loopExitPartition == pp {
		c.mu.loopExitPartition = nil
	}
}

// consumeLoopExitLocked counts a record as consumed whose loop body was left by break or return.
func (c *Consumer) consumeLoopExitLocked() {
	if pp := c.mu.loopExitPartition; pp != nil {
		pp.consumedOffset.Store(c.mu.loopExitOffset)
		c.mu.loopExitPartition = nil
	}
}

// nextChunk waits for the next chunk to yield. It returns nil if a transaction has had records and none are buffered.
func (c *Consumer) nextChunk(ctx context.Context, transaction bool) (*consumerChunk, error) {
	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		c.mu.Lock()
		if c.mu.closed {
			c.mu.Unlock()
			return nil, ErrClosed
		}

		if len(c.mu.errs) > 0 {
			err := c.mu.errs[0]
			c.mu.errs = c.mu.errs[1:]
			c.mu.Unlock()
			return nil, err
		}

		// During a revocation a transaction gets no more records, because the revocation waits for its end.
		for len(c.mu.chunks) > 0 && (!c.txn.enlisted || !c.mu.revoking) {
			chunk := c.mu.chunks[0]
			c.mu.chunks[0] = nil
			c.mu.chunks = c.mu.chunks[1:]
			if chunk.seekCount != chunk.pp.seekCount || chunk.pp.revoked.Load() {
				c.releaseLocked(chunk)
				continue
			}
			chunk.pp.repositioned.Store(false)
			c.yieldingPartition.Store(chunk.pp)
			c.watchBodyLocked()
			c.yieldingTopicID = chunk.pp.topicID
			c.txn.hasRecords = c.txn.enlisted
			c.mu.Unlock()
			return chunk, nil
		}

		txnHasRecords := c.txn.hasRecords
		c.mu.Unlock()
		if transaction && txnHasRecords {
			return nil, nil
		}

		select {
		case <-c.readyToYield:
		case <-ctx.Done():
		}
	}
}

// releaseLocked frees a chunk's buffer space, and lets its partition be fetched again.
func (c *Consumer) releaseLocked(chunk *consumerChunk) {
	c.mu.bufferedBytes -= chunk.size
	chunk.pp.bufferedChunks--
	if !chunk.pp.revoked.Load() {
		c.wakeFetcherLocked(chunk.pp)
	}
}

// yieldChunk yields the chunk's records. It returns false if the loop was left or ctx has ended.
func (c *Consumer) yieldChunk(ctx context.Context, chunk *consumerChunk, yield func(*Record, error) bool) (more bool) {
	y := chunkYielder{consumer: c, pp: chunk.pp, ctx: ctx, yield: yield}
	finished := false
	defer func() { // also when the body panics
		c.mu.Lock()
		c.yieldingPartition.Store(nil)
		if finished {
			chunk.pp.failures = 0 // only now, since a successful fetch may bring corrupt bytes again
		}
		if finished || chunk.seekCount != chunk.pp.seekCount || chunk.pp.revoked.Load() {
			c.releaseLocked(chunk)
		} else {
			c.mu.chunks = slices.Insert(c.mu.chunks, 0, chunk) // the rest of it is for the next loop
		}
		c.mu.Unlock()
		wake.Up(c.bodyEnded)
	}()

	rest := chunk.bytes
	filter := abortFilter{aborted: chunk.aborted}
	for len(rest) > 0 {
		h, b, after, err := batch.Cut(rest)
		rest = after
		if err == nil {
			err = y.yieldBatch(h, b, &filter)
		}
		switch {
		case err == errLoopLeft: //nolint:errorlint // y's own
			return false
		case err == errOutOfDate: //nolint:errorlint // y's own
			return ctx.Err() == nil
		case err != nil:
			return c.yieldCorrupt(chunk.pp, h.NextOffset(), err, yield)
		}
	}
	finished = true
	return true
}

// These errors tell yieldChunk why a batch has ended early. The caller's loop never sees them.
var (
	errLoopLeft  = errors.New("loop left")
	errOutOfDate = errors.New("chunk out of date")
)

// yieldCorrupt reports bytes that cannot be read, up to the offset next, and fetches them again after a while.
func (c *Consumer) yieldCorrupt(pp *consumerPartition, next int64, cause error, yield func(*Record, error) bool) bool {
	c.mu.Lock()
	position := pp.position.Load()
	c.seekLocked(pp, position, pp.fetchedEpoch)
	c.backOffLocked(pp)
	c.mu.Unlock()
	if errors.Is(cause, codec.ErrTooLarge) {
		cause = fmt.Errorf("%w: ConsumerConfig.BatchBytesMax is %d", cause, c.cfg.BatchBytesMax)
	}
	return yield(nil, unreadable(pp.tp, position, next, cause))
}

// unreadable returns the error for the records from offset on, up to next if that is known.
func unreadable(tp TopicPartition, offset, next int64, cause error) error {
	return &OpError{
		Op: "read", Subject: fmt.Sprintf("%s at offset %d", tp, offset),
		Err: &UnreadableError{TopicPartition: tp, Offset: offset, Next: max(next, offset+1), Err: cause},
	}
}

// chunkYielder yields the records of a chunk, a batch at a time.
type chunkYielder struct {
	consumer *Consumer
	pp       *consumerPartition
	ctx      context.Context
	yield    func(*Record, error) bool
}

// yieldBatch yields the records of one batch from the position on.
func (y *chunkYielder) yieldBatch(h batch.Header, b []byte, filter *abortFilter) error {
	if h.LastOffset() < y.pp.position.Load() { // already consumed, perhaps by an earlier loop
		_, err := filter.skips(&h, b)
		return err
	}
	if err := h.VerifyCRC(b); err != nil {
		return err
	}

	skip, err := filter.skips(&h, b)
	if err != nil {
		return err
	}
	if !skip {
		if h.IsTransactional() && y.consumer.cfg.Isolation != ReadCommitted {
			y.consumer.warnOfUncommitted(y.pp.tp.Topic)
		}
		section := batch.Section(b)
		if h.Codec() != batch.None {
			if section, err = codec.Decompress(nil, section, h.Codec(), y.consumer.cfg.BatchBytesMax); err != nil {
				return err
			}
		}
		y.pp.yieldedEpoch.Store(h.LeaderEpoch)
		if y.pp.repositioned.Load() {
			y.pp.yieldedEpoch.Store(-1) // another goroutine's Seek may have come between
			return errOutOfDate
		}
		y.consumer.commitReminder.noteRecords()
		if err := y.yieldRecords(h, section); err != nil {
			return err
		}
	}

	// Offsets after the batch's last visible record, of markers or compacted records, are consumed with the batch.
	position := y.pp.position.Load()
	consumed := y.pp.consumedOffset.Load()
	if y.pp.revoked.Load() || y.pp.repositioned.Load() || !y.pp.position.CompareAndSwap(position, h.NextOffset()) {
		return errOutOfDate
	}
	if consumed == position || consumed < 0 {
		y.pp.consumedOffset.CompareAndSwap(consumed, h.NextOffset())
	}
	return nil
}

// warnOfUncommitted is called for records whose transaction may be open or aborted. It warns once if they are the input
// of another transaction.
func (c *Consumer) warnOfUncommitted(topic string) {
	c.mu.Lock()
	input := c.txn.enlisted
	c.mu.Unlock()
	if input && !c.warnedOfUncommitted.Swap(true) {
		c.client.alerts.Warn("a transaction reads uncommitted records, and so also those of aborted transactions; set ConsumerConfig.Isolation to ReadCommitted",
			"group", c.cfg.Group, "topic", topic)
	}
}

// yieldRecords yields the records of a batch's decompressed section.
func (y *chunkYielder) yieldRecords(h batch.Header, section []byte) error {
	r := batch.NewReader(h, section)
	from := y.pp.position.Load()
	remaining := int(h.Count)
	var slab []Record
	var stamp time.Time
	lastMillis := int64(batch.NoTimestamp)
	for r.Next() {
		in := r.Record()
		remaining--
		if in.Offset < from {
			continue
		}
		if len(slab) == 0 {
			slab = make([]Record, min(recordSlab, max(remaining+1, 1)))
		}

		rec := &slab[0]
		slab = slab[1:]
		rec.Topic = y.pp.tp.Topic
		rec.Partition = y.pp.tp.Partition
		rec.Offset = in.Offset
		rec.LeaderEpoch = h.LeaderEpoch
		rec.Key = in.Key
		rec.Value = in.Value
		ts := in.Timestamp
		if h.IsLogAppendTime() {
			ts = h.MaxTimestamp
			rec.LogAppendTime = true
		}

		if ts != lastMillis {
			stamp = time.UnixMilli(ts)
			lastMillis = ts
		}
		rec.Timestamp = stamp
		if n := in.Headers.Len(); n > 0 {
			rec.Headers = make([]Header, 0, n)
			for k, v, rest, ok := in.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
				rec.Headers = append(rec.Headers, Header{string(k), v})
			}
		}
		if err := y.yieldRecord(rec); err != nil {
			return err
		}
	}
	return r.Err()
}

// yieldRecord yields a record.
func (y *chunkYielder) yieldRecord(rec *Record) error {
	pp := y.pp
	position := pp.position.Load()
	consumed := pp.consumedOffset.Load()
	if pp.revoked.Load() || pp.repositioned.Load() || y.ctx.Err() != nil {
		return errOutOfDate
	}
	if !pp.position.CompareAndSwap(position, rec.Offset+1) { // another goroutine's Seek came between
		return errOutOfDate
	}

	if !y.yield(rec, nil) {
		y.consumer.mu.Lock()
		if !pp.repositioned.Load() {
			y.consumer.mu.loopExitPartition = pp
			y.consumer.mu.loopExitOffset = rec.Offset + 1
		}
		y.consumer.mu.Unlock()
		return errLoopLeft
	}

	if !pp.repositioned.Load() {
		pp.consumedOffset.CompareAndSwap(consumed, rec.Offset+1) // unless a Seek came between
	}
	return nil
}

func (c *Consumer) hasHook() bool { return c.client.cfg.OnHandle != nil && !c.cfg.DisableHooks }

// withinHandleHook calls fn with OnHandle around it, if the consumer has that hook.
func (c *Consumer) withinHandleHook(ctx context.Context, r *Record, deliveries int, fn func(context.Context) error) error {
	if !c.hasHook() {
		return fn(ctx)
	}
	op := r.operation()
	op.Group = c.cfg.Group
	op.Partition = r.Partition
	op.Offset = r.Offset
	op.Deliveries = deliveries
	h := c.client.beginHandle(ctx, op)
	r.hook = h
	r.Headers = h.op.Headers
	return h.around(func() error { return fn(h.ctx) })
}

// abortFilter knows which transactions of a chunk were aborted (KIP-98: the broker lists them with the fetch).
type abortFilter struct {
	aborted []abortedTxn
	open    map[int64]bool // producers in an aborted transaction at this point
}

// skips reports whether the batch holds no records for the consumer.
func (f *abortFilter) skips(h *batch.Header, b []byte) (bool, error) {
	for len(f.aborted) > 0 && f.aborted[0].first <= h.LastOffset() {
		if f.open == nil {
			f.open = make(map[int64]bool)
		}
		f.open[f.aborted[0].producer] = true
		f.aborted = f.aborted[1:]
	}
	if h.IsControl() {
		if m, err := batch.ParseMarker(*h, b); err == nil && m.Type == batch.Abort {
			delete(f.open, h.ProducerID)
		}
		return true, nil
	}
	return h.IsTransactional() && f.open[h.ProducerID], nil
}

// denialInterval is how often a consumer yields a lasting authorization error. It keeps trying, since ACLs may change.
const denialInterval = time.Second

// queueDenialLocked queues an authentication or authorization error, at most one per denialInterval.
func (c *Consumer) queueDenialLocked(err error) {
	if now := time.Now(); now.Sub(c.mu.deniedAt) >= denialInterval {
		c.mu.deniedAt = now
		c.queueErrorLocked(err)
	}
}

// reportDeniedTopicsLocked reports topics that the consumer may not describe, which would otherwise just seem empty.
func (c *Consumer) reportDeniedTopicsLocked(v *transport.View) {
	note := func(topic string) {
		if tv := v.Topics.Get(topic); tv != nil && Error(tv.ErrorCode) == ErrTopicAuthorizationFailed {
			c.queueDenialLocked(&OpError{Op: "consume", Subject: topic, Err: ErrTopicAuthorizationFailed})
		}
	}
	for _, topic := range c.cfg.Topics {
		note(topic)
	}
	for tp := range c.cfg.Partitions {
		note(tp.Topic)
	}
}
