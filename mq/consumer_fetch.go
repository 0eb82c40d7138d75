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
// counts for a partition only if the partition's seek count, offset and broker are still those of the request. Each
// broker's fetcher repeats these steps:
//
//  1. resolveOffsets looks up OffsetEarliest and OffsetLatest, and checks for truncation after a leader change.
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
	consumer *Consumer
	broker   int32
	wake     chan struct{} // capacity 1: partitions may have become fetchable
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
	pp        *consumerPartition
	seekCount int
	offset    int64
}

// sortByPartition groups items by topic, in the order in which unchangedPartitionLocked searches them.
func sortByPartition(items []fetchItem) {
	slices.SortFunc(items, func(a, b fetchItem) int { return compareTopicPartitions(a.pp.tp, b.pp.tp) })
}

// wakeFetcherLocked tells the partition's fetcher that it has work.
func (c *Consumer) wakeFetcherLocked(pp *consumerPartition) {
	if f := c.mu.fetchers[pp.fetchBroker()]; f != nil {
		wake.Up(f.wake)
	}
}

// refetchLocked wakes the partition's fetcher and cancels its fetch in flight, so that the partition need not wait for
// a long poll.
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
	pp.seekCount++
	pp.repositioned.Store(true)
	pp.fetchOffset = offset
	pp.fetchedEpoch = epoch
	pp.needsTruncationCheck = false
	pp.needsSeek = false
	pp.commitNextReset = false
	pp.position.Store(offset)
	pp.yieldedEpoch.Store(epoch)
	if offset < pp.uncommittedReset.Offset { // the automatic commit must not skip records that are still to come
		pp.uncommittedReset = CommittedOffset{Offset: offset, LeaderEpoch: epoch}
	}
	c.dropChunksLocked(pp)
	if offset < 0 { // only the leader finds offsets
		c.leaveFollowerLocked(pp, false)
	}
	c.refetchLocked(pp)
}

// dropChunksLocked drops the partition's waiting chunks.
func (c *Consumer) dropChunksLocked(pp *consumerPartition) {
	c.mu.chunks = slices.DeleteFunc(c.mu.chunks, func(chunk *consumerChunk) bool {
		if chunk.pp != pp {
			return false
		}
		c.mu.bufferedBytes -= chunk.size
		pp.bufferedChunks--
		return true
	})
}

// backOffLocked delays the partition's next fetch.
func (c *Consumer) backOffLocked(pp *consumerPartition) {
	pp.failures++
	pp.backoffUntil = time.Now().Add(c.client.backoff(pp.failures))
}

// backOffAndLogLocked delays the partition's next fetch after an error that the caller does not see. It logs the error
// if the error persists.
func (c *Consumer) backOffAndLogLocked(pp *consumerPartition, err error) {
	if pp.failures == 0 {
		pp.failureStreak = retry.Lasting{}
	}
	c.client.logIfPersistent(&pp.failureStreak, "mq consumer: a partition is held up", pp.tp.String(), err)
	c.backOffLocked(pp)
}

// queueError queues an error for Records to yield.
func (c *Consumer) queueError(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queueErrorLocked(err)
}

func (c *Consumer) queueErrorLocked(err error) {
	if len(c.mu.errs) >= consumerErrorsMax {
		c.mu.errs = slices.Delete(c.mu.errs, 0, 1)
	}
	c.mu.errs = append(c.mu.errs, err)
	wake.Up(c.readyToYield)
}

// metadataChanged gives each partition its leader's fetcher.
func (c *Consumer) metadataChanged() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return
	}
	v := c.client.cluster.View()
	c.noteTopicsLocked(v, false)
	c.reportDeniedTopicsLocked(v)

	var leaderless *consumerPartition
	for _, pp := range c.mu.partitions {
		if !c.updateLeaderLocked(v, pp) {
			leaderless = pp
			c.client.cluster.RefreshSoon(pp.tp.Topic)
		}
	}
	c.noteLeaderlessLocked(v, leaderless)
	wake.Up(c.metadataUpdated)
}

// updateLeaderLocked points the partition to its leader. It returns false if there is none.
func (c *Consumer) updateLeaderLocked(v *transport.View, pp *consumerPartition) bool {
	if tv := v.Topics.Get(pp.tp.Topic); tv != nil && !c.followTopicIDLocked(pp, tv.ID) {
		pp.leader = -1
		pp.follower = readReplica{}
		return false
	}
	id, epoch, ok := v.Leader(pp.tp.Topic, pp.tp.Partition)
	if !ok {
		pp.leader = -1
		return false
	}

	if epoch != pp.leaderEpoch && pp.fetchedEpoch >= 0 && pp.fetchOffset >= 0 {
		pp.needsTruncationCheck = true
	}
	if pp.leader != id || pp.leaderEpoch != epoch {
		pp.failures = 0
		pp.backoffUntil = time.Time{}
	}

	brokerChanged := pp.leader != id
	newLeader := brokerChanged || pp.leaderEpoch != epoch
	if pp.follower.chosen && (newLeader || !slices.Contains(v.Topics.Get(pp.tp.Topic).Partitions[pp.tp.Partition].ISR, pp.follower.broker)) {
		pp.follower = readReplica{}
		brokerChanged = true
	}

	pp.leader = id
	pp.leaderEpoch = epoch
	c.startFetcherLocked(id)
	if brokerChanged {
		c.refetchLocked(pp)
	} else {
		c.wakeFetcherLocked(pp)
	}
	return true
}

// startFetcherLocked gives a broker a fetcher, unless it has one.
func (c *Consumer) startFetcherLocked(id int32) {
	if c.mu.fetchers[id] == nil && !c.mu.closed {
		f := &consumerFetcher{consumer: c, broker: id, wake: make(chan struct{}, 1)}
		c.mu.fetchers[id] = f
		c.wg.Go(f.run)
	}
}

// run fetches until the consumer is closed.
func (f *consumerFetcher) run() {
	c := f.consumer
	for c.ctx.Err() == nil {
		if f.ctx == nil || f.ctx.Err() != nil {
			f.ctx, f.cancel = context.WithCancel(c.ctx)
		}
		if f.resolveOffsets() {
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
			c.queueDenialLocked(err)
		}
		for _, it := range items {
			c.backOffAndLogLocked(it.pp, err)
			if it.pp.fetchBroker() == f.broker {
				c.leaveFollowerLocked(it.pp, true)
			}
		}
		c.mu.Unlock()
		c.client.cfg.Logger.LogAttrs(c.ctx, slog.LevelDebug, "mq consumer: fetch failed", slog.Int("broker", int(f.broker)), slog.Any("err", err))
		c.client.cluster.RefreshSoon()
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
	case <-f.consumer.ctx.Done():
	}
}

// awaitActivity matters only in tests, where a cluster without traffic enters an idle mode to save processor time. If
// the last fetch has brought nothing, awaitActivity waits until an append or a fault ends that mode.
func (f *consumerFetcher) awaitActivity(items []fetchItem) {
	pace := f.consumer.client.pool.Pace()
	if !pace.Idle() {
		return
	}

	f.consumer.mu.Lock()
	hasWork := slices.ContainsFunc(items, func(it fetchItem) bool { return it.pp.fetchOffset != it.offset || it.pp.failures > 0 })
	f.consumer.mu.Unlock()
	if !hasWork {
		pace.WaitWhileIdleOr(f.consumer.ctx, f.wake)
	}
}

// plan builds the next fetch. pause is the time until the first backoff ends; bufferFull reports a partition with a
// full buffer.
func (f *consumerFetcher) plan() (req *kmsg.FetchRequest, items []fetchItem, pause time.Duration, bufferFull bool) {
	c := f.consumer
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	req, items = &f.req, f.items[:0]
	*req = kmsg.FetchRequest{Topics: req.Topics[:0]}
	req.Default()
	req.MaxWaitMillis = int32(c.cfg.FetchWaitMax / time.Millisecond)
	req.MinBytes = int32(c.cfg.FetchBytesMin)
	req.MaxBytes = int32(c.cfg.FetchBytesMax)
	req.IsolationLevel = int8(c.cfg.Isolation)
	req.SessionEpoch = -1 // no fetch session
	for _, pp := range c.mu.partitions {
		suspended := pp.paused || pp.needsSeek
		switch {
		case pp.fetchBroker() != f.broker || suspended || pp.revoked.Load():
			continue
		case now.Before(pp.backoffUntil):
			if d := pp.backoffUntil.Sub(now); pause == 0 || d < pause {
				pause = d
			}
			continue
		case pp.fetchOffset < 0 || pp.needsTruncationCheck: // resolveOffsets comes first
			pause = time.Millisecond
			continue
		case pp.bufferedChunks >= partitionChunksMax || c.mu.bufferedBytes >= c.cfg.PrefetchBytesMax:
			req.MaxWaitMillis = 0
			bufferFull = true
			continue
		}
		items = append(items, fetchItem{pp, pp.seekCount, pp.fetchOffset})
	}

	if pause > 0 {
		req.MaxWaitMillis = min(req.MaxWaitMillis, int32(max(pause/time.Millisecond, 1)))
	}
	req.Rack = c.rackLocked(items, now)
	slices.SortFunc(items, func(a, b fetchItem) int { // those with less buffered first
		return cmp.Or(cmp.Compare(a.pp.bufferedChunks, b.pp.bufferedChunks), compareTopicPartitions(a.pp.tp, b.pp.tp))
	})

	topics := make(map[topicRef]int) // the index in req.Topics
	for _, it := range items {
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.Partition = it.pp.tp.Partition
		rp.FetchOffset = it.offset
		rp.CurrentLeaderEpoch = it.pp.leaderEpoch
		rp.PartitionMaxBytes = int32(c.cfg.PartitionBytesMax)
		topic := topicRef{it.pp.tp.Topic, it.pp.topicID}
		i, ok := topics[topic]
		if !ok {
			t := wire.Extend(&req.Topics)
			t.Topic = it.pp.tp.Topic
			t.Partitions = t.Partitions[:0]
			t.TopicID = it.pp.topicID
			i = len(req.Topics) - 1
			topics[topic] = i
		}
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, rp)
	}
	sortByPartition(items)
	f.items, f.fetching = items, len(items) > 0
	return req, items, pause, bufferFull
}

// request sends req over the consumer's own connection. The response is valid until the next request.
func (f *consumerFetcher) request(req kmsg.Request, wait time.Duration) (kmsg.Response, error) {
	c := f.consumer
	addr, ok := c.client.cluster.View().Brokers[f.broker]
	if !ok {
		return nil, ErrBrokerNotAvailable
	}
	conn, err := c.client.pool.Get(f.ctx, addr, c.fetchClass)
	if err != nil {
		return nil, err
	}
	f.conn = conn
	if fetch, ok := req.(*kmsg.FetchRequest); ok && canFetchByID(conn, fetch) {
		fetch.SetVersion(fetchVersionByID)
	}
	return f.poller.RoundTrip(f.ctx, conn, req, wait)
}

// canFetchByID reports whether the broker takes topic ids, and the request has one for each topic.
func canFetchByID(conn *transport.Conn, req *kmsg.FetchRequest) bool {
	versions, _ := conn.Versions(req.Key())
	lacksID := func(t kmsg.FetchRequestTopic) bool { return t.TopicID == noTopicID }
	return versions.Max >= fetchVersionByID && !slices.ContainsFunc(req.Topics, lacksID)
}

// fetchedTopicName returns the name that a request has for a topic id, or "". Brokers keep the request's order, so the
// search begins at the topic's index in the response.
func fetchedTopicName(req *kmsg.FetchRequest, id [16]byte, index int) string {
	for i := range req.Topics {
		if t := &req.Topics[(index+i)%len(req.Topics)]; t.TopicID == id {
			return t.Topic
		}
	}
	return ""
}

// fetch sends the request and stores the response.
func (f *consumerFetcher) fetch(req *kmsg.FetchRequest, items []fetchItem) error {
	c := f.consumer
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
		topic := t.Topic
		if req.Version >= fetchVersionByID {
			topic = fetchedTopicName(req, t.TopicID, ti)
		}
		for pi := range t.Partitions {
			part := &t.Partitions[pi]
			if pp := f.unchangedPartitionLocked(items, topic, part.Partition); pp != nil && f.storeLocked(pp, part) {
				stale = append(stale, pp.tp.Topic)
			}
		}
	}

	if len(stale) > 0 {
		c.client.cluster.RefreshSoon(stale...)
	}
	return nil
}

// unchangedPartitionLocked returns the partition of items that a response names, or nil if the response is stale for
// it: meanwhile it may have been sought, revoked, or fetched further from another leader. items are sorted by
// partition.
func (f *consumerFetcher) unchangedPartitionLocked(items []fetchItem, topic string, partition int32) *consumerPartition {
	i, found := slices.BinarySearchFunc(items, TopicPartition{topic, partition}, func(it fetchItem, tp TopicPartition) int {
		return compareTopicPartitions(it.pp.tp, tp)
	})
	if !found {
		return nil
	}
	it := items[i]
	pp := it.pp
	samePosition := pp.seekCount == it.seekCount && pp.fetchOffset == it.offset
	if samePosition && pp.fetchBroker() == f.broker && !pp.revoked.Load() {
		return pp
	}
	return nil
}

// storeLocked processes one partition of a fetch response. It returns true if the metadata seems stale.
func (f *consumerFetcher) storeLocked(pp *consumerPartition, part *kmsg.FetchResponseTopicPartition) (stale bool) {
	c := f.consumer
	code := Error(part.ErrorCode)
	redirected := c.cfg.Rack != "" && part.PreferredReadReplica >= 0 && part.PreferredReadReplica != f.broker
	switch {
	case code == 0 && redirected && !pp.follower.chosen:
		return !c.useFollowerLocked(pp, part.PreferredReadReplica)
	case code == 0:
		c.renewFollowerLeaseLocked(pp, len(part.RecordBatches) > 0)
	case pp.follower.chosen: // also an offset out of range: the leader decides
		c.leaveFollowerLocked(pp, true)
		return true
	case code == ErrOffsetOutOfRange && pp.bufferedChunks > 0 && pp.position.Load() < pp.fetchOffset: // yield the buffered ones first
		c.backOffLocked(pp)
		return false
	case code == ErrOffsetOutOfRange:
		c.resetLocked(pp)
		return false
	case code.Retriable():
		c.backOffAndLogLocked(pp, code)
		return true
	default:
		c.backOffLocked(pp)
		c.queueErrorLocked(&OpError{Op: "fetch", Subject: pp.tp.String(), Err: code})
		return true
	}

	if part.DivergingEpoch.EndOffset >= 0 {
		c.handleTruncationLocked(pp, part.DivergingEpoch.EndOffset)
		return false
	}
	c.noteOpenTransactionLocked(pp, part)
	chunk := &consumerChunk{pp: pp, seekCount: pp.seekCount, bytes: part.RecordBatches}
	next, rest := pp.fetchOffset, part.RecordBatches
	for {
		h, _, after, err := batch.Cut(rest)
		if err != nil { // a batch that was cut off, or bytes that yieldChunk will report
			if len(rest) == len(part.RecordBatches) && len(rest) > 0 {
				c.backOffLocked(pp)
				c.queueErrorLocked(unreadable(pp.tp, pp.fetchOffset, min(offsetIn(rest)+1, part.HighWatermark), err))
			}
			break
		}
		next = max(next, h.NextOffset())
		pp.fetchedEpoch = h.LeaderEpoch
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
	pp.bufferedChunks++
	chunk.size = len(chunk.bytes)
	c.mu.bufferedBytes += chunk.size
	c.mu.chunks = append(c.mu.chunks, chunk)
	wake.Up(f.wake) // there may be more
	wake.Up(c.readyToYield)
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
	c.client.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, "mq consumer: offset out of range",
		slog.String("partition", pp.tp.String()), slog.Int64("offset", pp.fetchOffset),
		slog.String("cure", "if retention has removed unread records, raise the topic's retention.ms or retention.bytes"))
	startOffset := pp.committed.Offset
	if pp.uncommittedReset.Offset >= 0 {
		startOffset = pp.uncommittedReset.Offset
	}

	nothingUncommitted := pp.position.Load() == startOffset // only then may the new position be committed automatically
	if pp.position.Load() <= pp.txnRewindOffset {
		pp.txnRewindOffset = -1
	}
	switch c.cfg.AutoOffsetReset {
	case ResetEarliest:
		c.seekLocked(pp, OffsetEarliest, -1)
		c.setConsumedLocked(pp, -1)
		pp.commitNextReset = nothingUncommitted
	case ResetLatest:
		c.seekLocked(pp, OffsetLatest, -1)
		c.setConsumedLocked(pp, -1)
		pp.commitNextReset = nothingUncommitted
	default:
		c.queueErrorLocked(&OpError{Op: "fetch", Subject: pp.tp.String(), Err: ErrNoOffset})
		c.seekLocked(pp, pp.fetchOffset, -1)
		pp.needsSeek = true
	}
}

// handleTruncationLocked handles a leader whose log ends or diverges below the fetch offset: an unclean election lost
// records.
func (c *Consumer) handleTruncationLocked(pp *consumerPartition, end int64) {
	pp.needsTruncationCheck = false
	if end >= pp.fetchOffset {
		return
	}
	c.client.cfg.Logger.LogAttrs(c.ctx, slog.LevelWarn, "mq consumer: the log was truncated below what was fetched",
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
