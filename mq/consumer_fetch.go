package mq

import (
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A consumer fetches ahead of its loop, while seeks, rebalances and leader changes move its partitions. A response
// counts for a partition only if the partition's version, offset and source broker are still those of the request. Each
// broker's fetcher repeats these steps:
//
//  1. locate resolves symbolic offsets, and checks for truncation after a leader change.
//  2. plan selects the partitions that have buffer space and no backoff.
//  3. fetch sends the request, and queues each partition's whole batches as a chunk for Records.

const (
	// partitionChunksMax is how many chunks of a partition may wait: one being yielded, one behind it.
	partitionChunksMax = 2
	// bufferFullWait is the longest pause after a fetch that omitted partitions whose prefetch buffer is full. Such a
	// fetch does not long-poll, because idle partitions would then delay the omitted ones once those have space again.
	bufferFullWait = 20 * time.Millisecond
	// consumerErrorsMax bounds the errors that wait to be yielded; the oldest go first.
	consumerErrorsMax = 64
)

// consumerFetcher fetches from one broker, one request at a time, for all its partitions that have buffer space. Its
// run goroutine lives until the consumer is closed.
type consumerFetcher struct {
	c      *Consumer
	broker int32
	wake   chan struct{} // capacity 1: partitions may have become fetchable
	// fetching is set while a fetch is planned or in flight. Consumer.mu guards it.
	fetching bool

	// Requests share this context until refetchLocked cancels it.
	ctx    context.Context
	cancel context.CancelFunc
	// Memory that each fetch reuses.
	req    kmsg.FetchRequest
	items  []fetchItem
	poller transport.Poller
	conn   *transport.Conn // of the last request
}

// fetchItem is a partition in a fetch.
type fetchItem struct {
	pp      *consumerPartition
	version int
	offset  int64
}

// sortByPartition groups items by topic, in the order in which currentLocked searches them.
func sortByPartition(items []fetchItem) {
	slices.SortFunc(items, func(a, b fetchItem) int { return compareTopicPartitions(a.pp.tp, b.pp.tp) })
}

// wakeLocked tells the partition's fetcher that it has work.
func (c *Consumer) wakeLocked(pp *consumerPartition) {
	if f := c.mu.fetchers[pp.fetchBroker()]; f != nil {
		wake.Up(f.wake)
	}
}

// refetchLocked is wakeLocked that also cancels the fetch in flight, so that the partition need not wait for it.
func (c *Consumer) refetchLocked(pp *consumerPartition) {
	if f := c.mu.fetchers[pp.fetchBroker()]; f != nil {
		if f.fetching {
			f.cancel()
		}
		wake.Up(f.wake)
	}
}

// seekLocked makes the partition continue at offset, after a record of the given leader epoch.
func (c *Consumer) seekLocked(pp *consumerPartition, offset int64, epoch int32) {
	pp.version++
	pp.moved.Store(true)
	pp.fetchOffset = offset
	pp.nextEpoch = epoch
	pp.needsValidation = false
	pp.needsSeek = false
	pp.commitNextReset = false
	pp.position.Store(offset)
	pp.epoch.Store(epoch)
	if offset < pp.uncommittedReset.Offset {
		pp.uncommittedReset = CommittedOffset{Offset: offset, LeaderEpoch: epoch}
	}
	c.purgeLocked(pp)
	if offset < 0 { // only the leader finds offsets
		c.leaveFollowerLocked(pp, false)
	}
	c.refetchLocked(pp)
}

// purgeLocked drops the partition's waiting chunks.
func (c *Consumer) purgeLocked(pp *consumerPartition) {
	c.mu.chunks = slices.DeleteFunc(c.mu.chunks, func(chunk *consumerChunk) bool {
		if chunk.pp != pp {
			return false
		}
		c.mu.buffered -= chunk.size
		pp.chunks--
		return true
	})
}

// backOffLocked delays the partition's next fetch.
func (c *Consumer) backOffLocked(pp *consumerPartition) {
	pp.failures++
	pp.notBefore = time.Now().Add(c.c.backoff(pp.failures))
}

// retryLocked is backOffLocked after an error that the caller does not see. It logs the error if it persists.
func (c *Consumer) retryLocked(pp *consumerPartition, err error) {
	if pp.failures == 0 {
		pp.failureStreak = retry.Lasting{}
	}
	c.c.reportLasting(&pp.failureStreak, "mq consumer: a partition is held up", pp.tp.String(), err)
	c.backOffLocked(pp)
}

// report queues an error for Records to yield.
func (c *Consumer) report(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reportLocked(err)
}

func (c *Consumer) reportLocked(err error) {
	if len(c.mu.errs) >= consumerErrorsMax {
		c.mu.errs = slices.Delete(c.mu.errs, 0, 1)
	}
	c.mu.errs = append(c.mu.errs, err)
	wake.Up(c.more)
}

// metadataChanged gives each partition its leader's fetcher.
func (c *Consumer) metadataChanged() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return
	}
	v := c.c.cluster.View()
	c.noteTopicsLocked(v, false)
	c.reportHiddenLocked(v)
	for _, pp := range c.mu.partitions {
		if !c.updateLeaderLocked(v, pp) {
			c.c.cluster.RefreshSoon(pp.tp.Topic)
		}
	}
	wake.Up(c.topicsNew)
}

// updateLeaderLocked points the partition to its leader. It returns false if there is none.
func (c *Consumer) updateLeaderLocked(v *transport.View, pp *consumerPartition) bool {
	id, epoch, ok := v.Leader(pp.tp.Topic, pp.tp.Partition)
	if !ok {
		pp.leader = -1
		return false
	}

	c.setTopicIDLocked(pp, v.Topics.Get(pp.tp.Topic).ID)
	if epoch != pp.leaderEpoch && pp.nextEpoch >= 0 && pp.fetchOffset >= 0 {
		pp.needsValidation = true
	}
	if pp.leader != id || pp.leaderEpoch != epoch {
		pp.failures = 0
		pp.notBefore = time.Time{}
	}

	moved := pp.leader != id
	newLeader := moved || pp.leaderEpoch != epoch
	if pp.replica.chosen && (newLeader || !slices.Contains(v.Topics.Get(pp.tp.Topic).Partitions[pp.tp.Partition].ISR, pp.replica.broker)) {
		pp.replica = readReplica{}
		moved = true
	}

	pp.leader, pp.leaderEpoch = id, epoch
	c.startFetcherLocked(id)
	if moved {
		c.refetchLocked(pp)
	} else {
		c.wakeLocked(pp)
	}
	return true
}

// startFetcherLocked gives a broker a fetcher, unless it has one.
func (c *Consumer) startFetcherLocked(id int32) {
	if c.mu.fetchers[id] == nil && !c.mu.closed {
		f := &consumerFetcher{c: c, broker: id, wake: make(chan struct{}, 1)}
		c.mu.fetchers[id] = f
		c.wg.Go(f.run)
	}
}

// setTopicIDLocked records the partition's topic id. If it changed, the topic was recreated and is read from its start.
func (c *Consumer) setTopicIDLocked(pp *consumerPartition, topic [16]byte) {
	was := pp.topic
	if topic == was || topic == [16]byte{} {
		return
	}
	pp.topic = topic
	if was != [16]byte{} {
		c.seekLocked(pp, OffsetEarliest, -1)
		c.setConsumedLocked(pp, -1)
		pp.committed = noOffset
		pp.commitNextReset = true
		pp.txnRewindOffset = -1
	}
}

// run fetches until the consumer is closed.
func (f *consumerFetcher) run() {
	c := f.c
	for c.ctx.Err() == nil {
		if f.ctx == nil || f.ctx.Err() != nil {
			f.ctx, f.cancel = context.WithCancel(c.ctx)
		}
		if f.locate() {
			continue
		}

		req, items, pause, bufferFull := f.plan()
		if len(items) == 0 {
			f.idle(pause)
			continue
		}

		err := f.fetch(req, items)
		if err == nil && bufferFull {
			f.idle(bufferFullWait)
		}
		if err == nil && !bufferFull && pause == 0 {
			f.awaitActivity(items)
		}
		if err == nil || f.ctx.Err() != nil {
			continue
		}

		c.mu.Lock()
		if transport.AuthenticationFailed(err) {
			c.reportDeniedLocked(err)
		}
		for _, it := range items {
			c.retryLocked(it.pp, err)
			if it.pp.fetchBroker() == f.broker {
				c.leaveFollowerLocked(it.pp, true)
			}
		}
		c.mu.Unlock()
		c.c.cfg.Logger.LogAttrs(c.ctx, slog.LevelDebug, "mq consumer: fetch failed", slog.Int("broker", int(f.broker)), slog.Any("err", err))
		c.c.cluster.RefreshSoon()
	}
}

// idle waits until the fetcher is woken, or for pause if that is positive.
func (f *consumerFetcher) idle(pause time.Duration) {
	var timer <-chan time.Time
	if pause > 0 {
		t := time.NewTimer(pause)
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-f.wake:
	case <-timer:
	case <-f.c.ctx.Done():
	}
}

// awaitActivity puts off the next fetch while a test's cluster is in idle mode, if the last one has brought nothing for
// its items. An append ends that mode, and so does a fault.
func (f *consumerFetcher) awaitActivity(items []fetchItem) {
	pace := f.c.c.pool.Pace()
	if !pace.Idle() {
		return
	}

	f.c.mu.Lock()
	hasWork := slices.ContainsFunc(items, func(it fetchItem) bool { return it.pp.fetchOffset != it.offset || it.pp.failures > 0 })
	f.c.mu.Unlock()
	if !hasWork {
		pace.WaitWhileIdleOr(f.c.ctx, f.wake)
	}
}

// plan builds the next fetch. pause is the time until the first backoff ends; bufferFull reports a partition with a
// full buffer.
func (f *consumerFetcher) plan() (req *kmsg.FetchRequest, items []fetchItem, pause time.Duration, bufferFull bool) {
	c := f.c
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	req, items = &f.req, f.items[:0]
	*req = kmsg.FetchRequest{Topics: req.Topics[:0]}
	req.Default()
	req.MaxWaitMillis = int32(c.cfg.FetchWaitMax / time.Millisecond)
	req.MinBytes, req.MaxBytes = int32(c.cfg.FetchBytesMin), int32(c.cfg.FetchBytesMax)
	req.IsolationLevel = int8(c.cfg.Isolation)
	req.SessionEpoch = -1 // no fetch session
	for _, pp := range c.mu.partitions {
		suspended := pp.paused || pp.needsSeek
		switch {
		case pp.fetchBroker() != f.broker || suspended || pp.revoked.Load():
			continue
		case now.Before(pp.notBefore):
			if d := pp.notBefore.Sub(now); pause == 0 || d < pause {
				pause = d
			}
			continue
		case pp.fetchOffset < 0 || pp.needsValidation: // locate comes first
			pause = time.Millisecond
			continue
		case pp.chunks >= partitionChunksMax || c.mu.buffered >= c.cfg.PrefetchBytesMax:
			req.MaxWaitMillis, bufferFull = 0, true
			continue
		}
		items = append(items, fetchItem{pp, pp.version, pp.fetchOffset})
	}

	if pause > 0 {
		req.MaxWaitMillis = min(req.MaxWaitMillis, int32(max(pause/time.Millisecond, 1)))
	}
	req.Rack = c.rackLocked(items, now)
	slices.SortFunc(items, func(a, b fetchItem) int { // those with less buffered first
		return cmp.Or(cmp.Compare(a.pp.chunks, b.pp.chunks), compareTopicPartitions(a.pp.tp, b.pp.tp))
	})

	topics := make(map[string]int) // the index in req.Topics
	for _, it := range items {
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.Partition, rp.FetchOffset = it.pp.tp.Partition, it.offset
		rp.CurrentLeaderEpoch = it.pp.leaderEpoch
		rp.PartitionMaxBytes = int32(c.cfg.PartitionBytesMax)
		i, ok := topics[it.pp.tp.Topic]
		if !ok {
			t := wire.Extend(&req.Topics)
			t.Topic, t.Partitions = it.pp.tp.Topic, t.Partitions[:0]
			i = len(req.Topics) - 1
			topics[t.Topic] = i
		}
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, rp)
	}
	sortByPartition(items)
	f.items, f.fetching = items, len(items) > 0
	return req, items, pause, bufferFull
}

// request sends req over the consumer's own connection. The response is valid until the next request.
func (f *consumerFetcher) request(req kmsg.Request, wait time.Duration) (kmsg.Response, error) {
	c := f.c
	addr, ok := c.c.cluster.View().Brokers[f.broker]
	if !ok {
		return nil, ErrBrokerNotAvailable
	}
	conn, err := c.c.pool.Get(f.ctx, addr, c.class)
	if err != nil {
		return nil, err
	}
	f.conn = conn
	return f.poller.RoundTrip(f.ctx, conn, req, wait)
}

// fetch sends the request and stores the response.
func (f *consumerFetcher) fetch(req *kmsg.FetchRequest, items []fetchItem) error {
	c := f.c
	resp, err := f.request(req, c.cfg.FetchWaitMax)
	c.mu.Lock()
	defer c.mu.Unlock()
	f.fetching = false
	if err != nil {
		return err
	}

	r := resp.(*kmsg.FetchResponse)
	if err := codeError(r.ErrorCode); err != nil {
		return err
	}
	var stale []string
	for ti := range r.Topics {
		t := &r.Topics[ti]
		for pi := range t.Partitions {
			part := &t.Partitions[pi]
			if pp := f.currentLocked(items, t.Topic, part.Partition); pp != nil && f.storeLocked(pp, part) {
				stale = append(stale, pp.tp.Topic)
			}
		}
	}

	if len(stale) > 0 {
		c.c.cluster.RefreshSoon(stale...)
	}
	return nil
}

// currentLocked returns the partition of items that a response names, or nil if the response is stale for it: meanwhile
// it may have been sought, revoked, or fetched further from another leader. items are sorted by partition.
func (f *consumerFetcher) currentLocked(items []fetchItem, topic string, partition int32) *consumerPartition {
	i, found := slices.BinarySearchFunc(items, TopicPartition{topic, partition}, func(it fetchItem, tp TopicPartition) int {
		return compareTopicPartitions(it.pp.tp, tp)
	})
	if !found {
		return nil
	}
	it := items[i]
	pp := it.pp
	samePosition := pp.version == it.version && pp.fetchOffset == it.offset
	if samePosition && pp.fetchBroker() == f.broker && !pp.revoked.Load() {
		return pp
	}
	return nil
}

// storeLocked processes one partition of a fetch response. It returns true if the metadata seems stale.
func (f *consumerFetcher) storeLocked(pp *consumerPartition, part *kmsg.FetchResponseTopicPartition) (stale bool) {
	c := f.c
	code := Error(part.ErrorCode)
	redirected := c.cfg.Rack != "" && part.PreferredReadReplica >= 0 && part.PreferredReadReplica != f.broker
	switch {
	case code == 0 && redirected && !pp.replica.chosen:
		return !c.useFollowerLocked(pp, part.PreferredReadReplica)
	case code == 0:
		c.renewFollowerLeaseLocked(pp, len(part.RecordBatches) > 0)
	case pp.replica.chosen: // also an offset out of range: the leader decides
		c.leaveFollowerLocked(pp, true)
		return true
	case code == ErrOffsetOutOfRange && pp.chunks > 0 && pp.position.Load() < pp.fetchOffset: // yield the buffered ones first
		c.backOffLocked(pp)
		return false
	case code == ErrOffsetOutOfRange:
		c.resetLocked(pp)
		return false
	case code.Retriable():
		c.retryLocked(pp, code)
		return true
	default:
		c.backOffLocked(pp)
		c.reportLocked(&OpError{Op: "fetch", Subject: pp.tp.String(), Err: code})
		return true
	}

	if part.DivergingEpoch.EndOffset >= 0 {
		c.truncatedLocked(pp, part.DivergingEpoch.EndOffset)
		return false
	}
	chunk := &consumerChunk{pp: pp, version: pp.version, bytes: part.RecordBatches}
	next, rest := pp.fetchOffset, part.RecordBatches
	for {
		h, _, after, err := batch.Cut(rest)
		if err != nil { // a batch that was cut off, or bytes that yieldChunk will report
			if len(rest) == len(part.RecordBatches) && len(rest) > 0 {
				c.backOffLocked(pp)
				c.reportLocked(unreadable(pp.tp, pp.fetchOffset, min(offsetIn(rest)+1, part.HighWatermark), err))
			}
			break
		}
		next = max(next, h.NextOffset())
		pp.nextEpoch = h.LeaderEpoch
		rest = after
	}

	chunk.bytes = chunk.bytes[:len(chunk.bytes)-len(rest)]
	if len(chunk.bytes) == 0 {
		if len(rest) == 0 {
			pp.failures = 0
		}
		return false
	}

	for _, a := range part.AbortedTransactions {
		chunk.aborted = append(chunk.aborted, abortedTxn{a.ProducerID, a.FirstOffset})
	}
	slices.SortFunc(chunk.aborted, func(a, b abortedTxn) int { return cmp.Compare(a.first, b.first) })
	f.conn.NoteRecordsFetched()
	pp.fetchOffset = next
	pp.chunks++
	chunk.size = len(chunk.bytes)
	c.mu.buffered += chunk.size
	c.mu.chunks = append(c.mu.chunks, chunk)
	wake.Up(f.wake) // there may be more
	wake.Up(c.more)
	return false
}

// offsetIn returns the offset that every message format begins with. In formats 0 and 1 it is a wrapper's last offset.
func offsetIn(b []byte) int64 {
	if len(b) < 8 {
		return -1
	}
	return int64(binary.BigEndian.Uint64(b))
}

// resetLocked handles an offset that is out of range.
func (c *Consumer) resetLocked(pp *consumerPartition) {
	c.c.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, "mq consumer: offset out of range",
		slog.String("partition", pp.tp.String()), slog.Int64("offset", pp.fetchOffset))
	known := pp.committed.Offset
	if pp.uncommittedReset.Offset >= 0 {
		known = pp.uncommittedReset.Offset
	}

	untouched := pp.position.Load() == known // else the caller may hold records that it has yet to commit
	if pp.position.Load() <= pp.txnRewindOffset {
		pp.txnRewindOffset = -1
	}
	switch c.cfg.AutoOffsetReset {
	case ResetEarliest:
		c.seekLocked(pp, OffsetEarliest, -1)
		c.setConsumedLocked(pp, -1)
		pp.commitNextReset = untouched
	case ResetLatest:
		c.seekLocked(pp, OffsetLatest, -1)
		c.setConsumedLocked(pp, -1)
		pp.commitNextReset = untouched
	default:
		c.reportLocked(&OpError{Op: "fetch", Subject: pp.tp.String(), Err: ErrNoOffset})
		c.seekLocked(pp, pp.fetchOffset, -1)
		pp.needsSeek = true
	}
}

// truncatedLocked handles a leader whose log ends or diverges below the fetch offset: an unclean election lost records.
func (c *Consumer) truncatedLocked(pp *consumerPartition, end int64) {
	pp.needsValidation = false
	if end >= pp.fetchOffset {
		return
	}
	c.c.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, "mq consumer: the log was truncated below what was fetched",
		slog.String("partition", pp.tp.String()), slog.Int64("offset", pp.fetchOffset), slog.Int64("end", end))
	if position := pp.position.Load(); position >= 0 && position < end {
		end = position
	}
	pp.txnRewindOffset = min(pp.txnRewindOffset, end)
	c.seekLocked(pp, end, -1)
	if pp.consumedOffset.Load() > end || (c.mu.loopExitPartition == pp && c.mu.loopExitOffset > end) {
		c.setConsumedLocked(pp, end) // the new records at these offsets have not been consumed
	}
}
