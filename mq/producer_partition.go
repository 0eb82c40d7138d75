package mq

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/queue/delay"
)

// Several batches of a partition may be in flight, and any of them may fail. An idempotent producer must still write
// each batch at most once, and in order. The comment on producerPartition has the invariants.
//
//  1. add appends a record to the last queued batch.
//  2. take gives the first batch its sequence number, and moves it from queue to sent.
//  3. handleResult finishes the batch, or starts a recovery.
//  4. Once nothing is in flight, settleLocked returns the failed batches to the front of the queue. If the sequence has
//     a gap, it starts a new epoch.

// producerPartition is a producer's queue for one partition.
//
// Invariants: sent and queue together hold the unfinished batches in the order of Send; sequenced batches come before
// all others; sent holds at most inFlightMaxLocked batches; nothing is sent while recovering. A resent batch keeps its
// sequence number, so that the broker can deduplicate it. The epoch is bumped, and the batch renumbered, only if the
// batch is certainly not in the log.
type producerPartition struct {
	p      *Producer
	topic  *producerTopic
	number int32

	mu          sync.Mutex
	closed      error         // why it accepts no more records
	bytesMax    int           // of a batch; lowered when the broker rejects one as too large
	sink        *producerSink // of the leader; nil: none is known
	leaderEpoch int32
	queue       []*producerBatch // to be sent, in order; only the last one may be unsealed
	sent        []*producerBatch // sent, in order; batchInFlight or batchFailed
	inFlight    int              // how many of sent are batchInFlight
	scheduled   bool             // in sink's ready list
	recovering  bool             // something failed: nothing is sent until nothing is in flight
	bump        bool             // bump the epoch after the recovery, once no queued batch can be in the log
	split       bool             // the recovery is only for a split batch: no backoff
	held        bool             // a backoff is running
	hold        *time.Timer      // ends the backoff, or the linger of the first batch
	failures    int              // in a row
	lastCode    Error            // of the leader's last response
	unknown     time.Time        // since when the leader reports the partition as unknown
	attempts    int
	request     int64                // number of the last request with a batch of this partition
	headers     []batch.RecordHeader // scratch

	pid   int64 // -1: none yet
	epoch int16
	next  int32 // the next sequence number
	known bool  // a batch of this pid and epoch was acknowledged
	// retired makes the next bump take a new producer id.
	retired bool
}

func (pp *producerPartition) name() string {
	return TopicPartition{pp.topic.name, pp.number}.String()
}

// inFlightMaxLocked returns how many batches may be in flight. That is one until the broker has acknowledged the first
// of a sequence, since a broker accepts any sequence number from an unknown producer: if it rejected the first batch,
// say because it was not yet the leader, and accepted the second, their order would be lost.
func (pp *producerPartition) inFlightMaxLocked() int {
	switch {
	case pp.p.cfg.Acks == AcksNone:
		return pp.p.cfg.InFlightMax
	case pp.p.cfg.DisableIdempotence, !pp.known, pp.bump:
		return 1
	}
	return pp.p.cfg.InFlightMax
}

// add appends a record to the open batch, or to a new one.
func (pp *producerPartition) add(r *Record, headers []Header, entry producerEntry, size int) error {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.closed != nil {
		return pp.closed
	}
	r.Partition, r.Offset, r.LeaderEpoch = pp.number, -1, -1
	var b *producerBatch
	if n := len(pp.queue); n > 0 && !pp.queue[n-1].sealed {
		b = pp.queue[n-1]
		if b.builder.Size()+size-batch.HeaderLen > pp.bytesMax {
			b.sealed = true
			b = nil
		}
	}
	fresh := b == nil
	if fresh {
		b = newProducerBatch(pp)
	}
	if r.Timestamp.IsZero() {
		r.Timestamp = b.now()
	}
	if err := b.append(r, entry, size, pp.headersOf(headers)); err != nil {
		return err
	}
	if fresh {
		pp.queue = append(pp.queue, b)
		pp.p.expireLater()
		if pp.sink == nil {
			pp.p.c.cluster.RefreshSoon(pp.topic.name)
		}
		if pp.p.txns != nil {
			pp.p.txns.touch(pp)
		}
	}
	if !pp.scheduled {
		pp.scheduleLocked()
	}
	return nil
}

// scheduleLocked puts the partition on its sink's list if there is something to send now.
func (pp *producerPartition) scheduleLocked() {
	if pp.scheduled || pp.sink == nil || !pp.sendableLocked() {
		return
	}
	if wait := pp.lingerLocked(); wait > 0 {
		if pp.hold == nil {
			pp.hold = time.AfterFunc(wait, pp.resume)
		}
		return
	}
	pp.scheduled = true
	pp.sink.push(pp)
}

// sendableLocked reports whether the first batch may be sent, its linger aside.
func (pp *producerPartition) sendableLocked() bool {
	running := pp.closed == nil && !pp.recovering && !pp.held
	return running && len(pp.queue) > 0 && len(pp.sent) < pp.inFlightMaxLocked()
}

// lingerLocked returns how much longer the first batch waits for more records.
func (pp *producerPartition) lingerLocked() time.Duration {
	first := pp.queue[0]
	complete := first.sealed || len(pp.queue) > 1
	if pp.p.cfg.Linger == 0 || complete || pp.p.flushing.Load() > 0 {
		return 0
	}
	return time.Until(first.created.Add(pp.p.cfg.Linger))
}

// holdLocked starts a backoff.
func (pp *producerPartition) holdLocked(d time.Duration) {
	if pp.hold != nil {
		pp.hold.Stop()
	}
	pp.held = true
	pp.hold = time.AfterFunc(d, pp.resume)
}

// resume ends a backoff or a linger.
func (pp *producerPartition) resume() {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.resumeLocked()
}

func (pp *producerPartition) resumeLocked() {
	if pp.hold != nil {
		pp.hold.Stop()
		pp.hold = nil
	}
	pp.held = false
	pp.scheduleLocked()
}

// take passes the first batch to the sink, sequenced and busy, or returns nil if there is nothing to send to it now.
// request numbers the request, which may hold only one batch per partition: of two, Apache Kafka sees only the last.
func (pp *producerPartition) take(s *producerSink, request, pid int64, epoch int16) *producerBatch {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.sink != s || pp.request == request {
		return nil // the leader changed meanwhile; metadataChanged cleared scheduled
	}
	pp.scheduled = false
	if !pp.sendableLocked() {
		return nil
	}
	adoptsID := pp.pid < 0 && pid >= 0 && pp.p.txns == nil
	if adoptsID && !pp.p.identity.is(pid) { // the id was given up since the sink obtained it
		pp.scheduleLocked()
		return nil
	}
	pp.request = request
	b := pp.queue[0]
	pp.queue[0] = nil
	pp.queue = pp.queue[1:]
	b.sealed, b.busy = true, true
	b.pid = -1
	if !pp.p.cfg.DisableIdempotence {
		pp.sequenceLocked(b, pid, epoch)
	}
	pp.attempts++
	b.attempt, b.state, b.leaderEpoch = pp.attempts, batchInFlight, pp.leaderEpoch
	pp.sent = append(pp.sent, b)
	pp.inFlight++
	pp.topic.moveSticky(pp.number)
	if len(pp.queue) > 0 {
		pp.scheduleLocked()
	}
	return b
}

// sequenceLocked assigns the batch's sequence number, unless it has one.
func (pp *producerPartition) sequenceLocked(b *producerBatch, pid int64, epoch int16) {
	if pp.p.txns != nil && (pp.pid != pid || pp.epoch != epoch) {
		pp.known = pp.known && pp.pid == pid
		pp.pid = -1
	}
	if pp.pid < 0 {
		pp.pid, pp.epoch, pp.next = pid, epoch, 0
	}
	if !b.sequenced {
		b.sequenced = true
		b.seq = pp.next
		pp.next = batch.AddSequence(pp.next, int32(len(b.entries)))
		b.epoch = pp.epoch
	}
	b.pid = pp.pid
}

// findLocked returns the index in sent of the given attempt, or -1 if its response no longer matters. The caller must
// not touch b before that, since b may have been recycled.
func (pp *producerPartition) findLocked(b *producerBatch, attempt int) int {
	for i, s := range pp.sent {
		if s == b && s.attempt == attempt && s.state == batchInFlight {
			return i
		}
	}
	return -1
}

// encoded records that the sink no longer reads the batch.
func (pp *producerPartition) encoded(b *producerBatch, attempt int) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	for _, s := range pp.sent {
		if s == b && s.attempt == attempt {
			s.busy = false
			pp.settleLocked()
			pp.scheduleLocked()
			return
		}
	}
}

// producerResult is a broker's response for one batch.
type producerResult struct {
	code       Error
	message    string
	bad        map[int]string // the broker's message for each invalid record, by index in the batch
	base       int64
	appendTime int64
	lost       error // there was no response, and the fields above are unset
	sent       bool  // the request may have reached the broker
}

// handleResult processes the outcome of one attempt to send a batch.
func (pp *producerPartition) handleResult(b *producerBatch, attempt int, r producerResult) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	i := pp.findLocked(b, attempt)
	if i < 0 {
		return
	}
	pp.inFlight--
	b.state = batchFailed // until found otherwise
	if r.lost != nil {
		b.maybeWritten = b.maybeWritten || r.sent
		if r.sent && pp.p.cfg.Acks == AcksNone { // no response will ever tell
			pp.finishLocked(i, -1, -1, unknownOutcome(r.lost))
		}
		pp.recovering = true
		pp.suspectLeaderLocked()
		pp.settleLocked()
		pp.scheduleLocked()
		return
	}
	pp.lastCode = r.code
	if r.code != ErrUnknownTopicOrPartition {
		pp.unknown = time.Time{}
	} else if pp.topic.name == delay.Topic { // the missing topic may be a delayed message's destination
		pp.p.c.cluster.RefreshSoon()
	}
	tooLarge := r.code == ErrMessageTooLarge || r.code == ErrRecordListTooLarge
	switch {
	case r.code == 0, r.code == ErrDuplicateSequenceNumber:
		pp.failures = 0
		pp.known = pp.known || (pp.sent[i].epoch == pp.epoch && pp.sent[i].pid == pp.pid)
		pp.finishLocked(i, r.base, r.appendTime, nil)
	case sequenceError(r.code) && !pp.p.cfg.DisableIdempotence:
		pp.outOfSequenceLocked(i, r)
	case r.code.Retriable() && !pp.unknownForLongLocked(r):
		b.maybeWritten = b.maybeWritten || !notWritten(r.code)
		pp.recovering = true
		if r.code != ErrNotEnoughReplicas && r.code != ErrNotEnoughReplicasAfterAppend && r.code != ErrConcurrentTransactions {
			pp.suspectLeaderLocked()
		}
	case tooLarge && len(b.entries) > 1 && !b.maybeWritten:
		limit := b.builder.Size() / 2
		pp.bytesMax = min(pp.bytesMax, limit)
		pp.splitLocked(i, limit, nil)
	case len(r.bad) > 0 && !b.maybeWritten && notWritten(r.code):
		pp.rejectRecordsLocked(i, r)
	default:
		pp.rejectLocked(i, r)
	}
	pp.recovering = pp.recovering || pp.bump // the batch that delayed the bump may have finished
	pp.settleLocked()
	pp.scheduleLocked()
}

// headersOf converts a record's headers for a batch.Builder. The result is valid until the next call.
func (pp *producerPartition) headersOf(headers []Header) []batch.RecordHeader {
	pp.headers = pp.headers[:0]
	for _, h := range headers {
		pp.headers = append(pp.headers, batch.RecordHeader(h))
	}
	return pp.headers
}

// finishLocked removes sent[i], which is not in flight, and completes it.
func (pp *producerPartition) finishLocked(i int, base, appendTime int64, err error) {
	b := pp.sent[i]
	pp.sent = slices.Delete(pp.sent, i, i+1)
	pp.doneLocked(b, base, appendTime, err)
}

// doneLocked completes a batch that is in neither list: it frees its buffer space and notifies its waiters.
func (pp *producerPartition) doneLocked(b *producerBatch, base, appendTime int64, err error) {
	b.state, b.leaked = batchDone, b.busy
	if err != nil && pp.p.txns != nil {
		pp.p.txns.failed(b.sequenced, err)
	}
	if err != nil {
		pp.p.lastFailure.Store(new(err))
	}
	b.settle(base, appendTime, err)
	pp.p.buffered.release(b.size)
	for i := range b.entries {
		if w := b.entries[i].wait; w != nil {
			w.finish(err)
		}
	}
	flushers := b.flushers
	if b.callbacks > 0 {
		pp.p.finisher.push(finished{b: b}) // the finisher owns the batch now
	} else {
		b.recycle()
	}
	for _, w := range flushers {
		w.done()
	}
}

// settleLocked ends a recovery once nothing is in flight: the failed batches return to the front of the queue. While
// the first of them may have been written, it is resent unchanged, since the broker deduplicates it only under the old
// epoch.
func (pp *producerPartition) settleLocked() {
	if !pp.recovering || pp.inFlight > 0 || slices.ContainsFunc(pp.sent, func(b *producerBatch) bool { return b.busy }) {
		return
	}
	pp.recovering = false
	if len(pp.sent) > 0 {
		if !pp.split {
			pp.failures++
		}
		pp.split = false
		pp.queue = slices.Concat(pp.sent, pp.queue)
		pp.sent = pp.sent[:0]
	}
	if pp.bump && (len(pp.queue) == 0 || !pp.queue[0].maybeWritten) {
		pp.bump = false
		pp.bumpEpochLocked()
	}
	for _, b := range pp.queue {
		b.state = batchQueued
	}
	if pp.failures > 0 {
		pp.holdLocked(pp.p.c.backoff(pp.failures))
	}
}

// bumpEpochLocked starts a new sequence under the next epoch, or under a new producer id if the old one is retired or
// its epochs are exhausted. No queued batch is in the log: the first was rejected or never sent, and the others
// come after it.
func (pp *producerPartition) bumpEpochLocked() {
	if pp.p.txns != nil { // the transaction has failed, and the next one has another epoch
		queue := pp.queue
		pp.queue = nil
		for _, b := range queue {
			pp.doneLocked(b, -1, -1, ErrTransactionAbortable)
		}
		return
	}
	if pp.retired || pp.epoch == math.MaxInt16 {
		pp.p.identity.renew(pp.pid)
		pp.pid, pp.retired = -1, false
	} else {
		pp.epoch++
	}
	pp.next, pp.known = 0, false
	for _, b := range pp.queue {
		b.sequenced, b.maybeWritten = false, false
	}
}

// moved points the partition to its leader. Batches in flight to another broker are resent; the new leader
// deduplicates.
func (pp *producerPartition) moved(s *producerSink, leaderEpoch int32) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.closed != nil || pp.sink == s {
		pp.leaderEpoch = leaderEpoch
		return
	}
	pp.sink, pp.leaderEpoch, pp.scheduled = s, leaderEpoch, false
	if s == nil {
		return
	}
	for _, b := range pp.sent {
		if b.state == batchInFlight {
			b.state, b.maybeWritten = batchFailed, true
			pp.inFlight--
			pp.recovering = true
		}
	}
	pp.failures = 0
	pp.settleLocked()
	if pp.held {
		pp.resumeLocked()
	}
	pp.scheduleLocked()
}

// retireID makes the partition continue under a new producer id, once no batch of the old one is in doubt.
func (pp *producerPartition) retireID() {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.pid < 0 || pp.closed != nil {
		return
	}
	pp.retired, pp.bump, pp.recovering = true, true, true
	pp.settleLocked()
	pp.scheduleLocked()
}

// recreated records that the topic was created again, so the broker does not know this producer and accepts any
// sequence.
func (pp *producerPartition) recreated() {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.known, pp.bytesMax = false, pp.p.cfg.BatchBytesMax
}

// unreachable starts a backoff after a failed connect to the leader. Nothing was sent.
func (pp *producerPartition) unreachable(s *producerSink) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.sink != s {
		return
	}
	pp.scheduled = false
	pp.failures++
	pp.holdLocked(pp.p.c.backoff(pp.failures))
}

// fail fails all queued batches.
func (pp *producerPartition) fail(err error) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.scheduled = false
	pp.failQueueLocked(func(*producerBatch) error { return &OpError{Op: "produce to", Subject: pp.name(), Err: err} })
}

// failQueueLocked fails the queued batches for which cause returns an error.
func (pp *producerPartition) failQueueLocked(cause func(*producerBatch) error) {
	kept := pp.queue[:0]
	for _, b := range pp.queue {
		err := cause(b)
		if err == nil {
			kept = append(kept, b)
			continue
		}
		if b.maybeWritten {
			err = unknownOutcome(err)
		}
		pp.bump = pp.bump || b.sequenced
		pp.doneLocked(b, -1, -1, err)
	}
	clear(pp.queue[len(kept):])
	pp.queue = kept
	if pp.bump && len(pp.sent) == 0 && !pp.recovering {
		pp.bump = false
		pp.bumpEpochLocked()
	}
}

// lateError returns ErrDeliveryTimeout, with the reason if there is no leader or it returned an error. pp.mu is held.
func (pp *producerPartition) lateError() error {
	e := &OpError{Op: "produce to", Subject: pp.name(), Err: ErrDeliveryTimeout}
	if t := pp.p.c.cluster.View().Topics.Get(pp.topic.name); t != nil && int(pp.number) < len(t.Partitions) {
		e.Detail = PartitionInfo(t.Partitions[pp.number]).noLeader()
	}
	if e.Detail == "" && pp.lastCode != 0 {
		e.Detail = "the leader's last answer was " + pp.lastCode.Error()
	}
	return e
}

// expire fails the batches that were not written in time. If one of them was sent, all later sent batches fail too:
// without it they cannot be in sequence, and their outcome could not be determined.
func (pp *producerPartition) expire(now time.Time) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	limit := now.Add(-pp.p.cfg.DeliveryTimeout)
	late := func(b *producerBatch) bool { return b.created.Before(limit) }
	var raise bool
	if slices.ContainsFunc(pp.sent, late) {
		raise = true
		for len(pp.sent) > 0 {
			b := pp.sent[0]
			err := pp.lateError()
			if b.maybeWritten || b.state == batchInFlight {
				err = unknownOutcome(err)
			}
			pp.finishLocked(0, -1, -1, err)
		}
		pp.inFlight, pp.recovering = 0, false
	}
	if (len(pp.queue) > 0 && late(pp.queue[0])) || raise {
		sequencedLate := raise
		pp.failQueueLocked(func(b *producerBatch) error {
			sequencedLate = sequencedLate || (b.sequenced && late(b))
			if late(b) || (sequencedLate && b.sequenced) {
				return pp.lateError()
			}
			return nil
		})
	}
	if raise && pp.pid >= 0 {
		pp.bump = false
		pp.bumpEpochLocked()
	}
	pp.scheduleLocked()
}

// unfinished reports whether the partition has batches that are neither written nor failed.
func (pp *producerPartition) unfinished() bool {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	return len(pp.queue)+len(pp.sent) > 0
}

// flush ends a linger and adds w to all unfinished batches.
func (pp *producerPartition) flush(w *flushWait) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	for _, list := range [][]*producerBatch{pp.sent, pp.queue} {
		for _, b := range list {
			w.left.Add(1)
			b.flushers = append(b.flushers, w)
		}
	}
	if pp.hold != nil && !pp.held {
		pp.resumeLocked()
	}
	pp.scheduleLocked()
}

// close fails all batches, and all later records, with cause.
func (pp *producerPartition) close(cause error) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.closed = cause
	if pp.hold != nil {
		pp.hold.Stop()
	}
	for _, b := range slices.Concat(pp.sent, pp.queue) {
		err := error(&OpError{Op: "produce to", Subject: pp.name(), Err: cause})
		if b.maybeWritten || b.state == batchInFlight {
			err = unknownOutcome(err)
		}
		pp.doneLocked(b, -1, -1, err)
	}
	pp.sent, pp.queue, pp.inFlight = nil, nil, 0
}
