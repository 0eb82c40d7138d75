package mq

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
)

// producerPartition is a producer's queue for one partition.
//
// Invariants: sent and queue together hold the unfinished batches in the order of Send; all sequenced batches come before all
// others; sent holds at most inFlightMax batches, and none is sent while recovering. A batch that must be sent again is sent with the sequence it
// had, so that the broker recognizes it, unless the epoch was raised after it was certain that it is not in the log.
type producerPartition struct {
	p      *Producer
	topic  *producerTopic
	number int32

	mu          sync.Mutex
	closed      error         // why it takes no more records
	bytesMax    int           // of a batch: less than BatchBytesMax once the broker has refused one as too large
	sink        *producerSink // of the leader; nil: none is known
	leaderEpoch int32
	queue       []*producerBatch // to be sent, in order; only the last one may be unsealed
	sent        []*producerBatch // sent, in order; batchInFlight or batchFailed
	inFlight    int              // of sent, how many are batchInFlight
	scheduled   bool             // in sink's ready list
	recovering  bool             // something failed: nothing is sent until nothing is in flight
	raise       bool             // …and then the epoch is raised, once nothing in the queue can have been written under this one
	divided     bool             // …of which the cause is gone: it needs no backoff
	held        bool             // a backoff runs
	hold        *time.Timer      // ends the backoff, or the linger of the first batch
	failures    int              // in a row
	refusal     Error            // the code of the leader's last answer
	unknown     time.Time        // since when the leader says that there is no such partition
	attempts    int
	request     int64                // number of the last one with a batch of the partition
	headers     []batch.RecordHeader // scratch

	pid   int64 // -1: none yet
	epoch int16
	next  int32 // sequence
	known bool  // a batch of this pid and epoch was acknowledged
}

func (pp *producerPartition) name() string {
	return TopicPartition{pp.topic.name, pp.number}.String()
}

// inFlightMaxLocked is how many batches of the partition may be in flight. It is one until the broker has acknowledged the first of a sequence, since a
// broker that knows nothing of the producer accepts any sequence number: if it refused the first batch, say because it was not yet
// leader, and took the second, their order would be lost.
func (pp *producerPartition) inFlightMaxLocked() int {
	switch {
	case pp.p.cfg.Acks == AcksNone:
		return pp.p.cfg.InFlightMax
	case pp.p.cfg.DisableIdempotence, !pp.known, pp.raise:
		return 1
	}
	return pp.p.cfg.InFlightMax
}

// add appends a record to the open batch, or to a new one.
func (pp *producerPartition) add(r *Record, entry producerEntry, size int) error {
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
	if err := b.append(r, entry, size, pp.headersOf(r)); err != nil {
		return err
	}
	if fresh {
		pp.queue = append(pp.queue, b)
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
	return pp.closed == nil && !pp.recovering && !pp.held && len(pp.queue) > 0 && len(pp.sent) < pp.inFlightMaxLocked()
}

// lingerLocked returns how long the first batch still waits for company.
func (pp *producerPartition) lingerLocked() time.Duration {
	first := pp.queue[0]
	if pp.p.cfg.Linger == 0 || first.sealed || len(pp.queue) > 1 || pp.p.flushing.Load() > 0 {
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

// take gives the first batch to the sink, sequenced and busy, or nil if there is nothing to send to it now. Request is the number of the request that the
// batch is for, which may hold one of a partition: of two, Apache Kafka sees the last.
func (pp *producerPartition) take(s *producerSink, request, pid int64, epoch int16) *producerBatch {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.sink != s || pp.request == request {
		return nil // it moved meanwhile; metadataChanged cleared scheduled
	}
	pp.scheduled = false
	if !pp.sendableLocked() {
		return nil
	}
	pp.request = request
	b := pp.queue[0]
	pp.queue[0] = nil
	pp.queue = pp.queue[1:]
	b.sealed, b.busy = true, true
	if b.pid = -1; !pp.p.cfg.DisableIdempotence {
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

// sequenceLocked gives the batch its place in the partition's sequence, unless it has one.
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

// findLocked returns the place in sent of the given send, -1 if its answer no longer matters. The batch must not be touched before, since it may be
// another's by now.
func (pp *producerPartition) findLocked(b *producerBatch, attempt int) int {
	for i, s := range pp.sent {
		if s == b && s.attempt == attempt && s.state == batchInFlight {
			return i
		}
	}
	return -1
}

// encoded says that the sink no longer reads the batch.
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

// producerResult is a broker's answer about one batch.
type producerResult struct {
	code       Error
	message    string
	bad        map[int]string // the records because of which the batch was refused, by their place in it, and what the broker says of each
	base       int64
	appendTime int64
	lost       error // instead of all of the above: there was no answer
	sent       bool  // the request may have reached the broker
}

// answered takes the outcome of a send.
func (pp *producerPartition) answered(b *producerBatch, attempt int, r producerResult) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	i := pp.findLocked(b, attempt)
	if i < 0 {
		return
	}
	pp.inFlight--
	b.state = batchFailed // until found otherwise
	if r.lost != nil {
		b.maybe = b.maybe || r.sent
		if r.sent && pp.p.cfg.Acks == AcksNone { // nobody will ever say
			pp.finishLocked(i, -1, -1, unknownOutcome(r.lost))
		}
		pp.recovering = true
		pp.doubtLeaderLocked()
		pp.settleLocked()
		pp.scheduleLocked()
		return
	}
	pp.refusal = r.code
	if r.code != ErrUnknownTopicOrPartition {
		pp.unknown = time.Time{}
	}
	switch {
	case r.code == 0, r.code == ErrDuplicateSequenceNumber:
		pp.failures = 0
		pp.known = pp.known || pp.sent[i].epoch == pp.epoch && pp.sent[i].pid == pp.pid
		pp.finishLocked(i, r.base, r.appendTime, nil)
	case sequenceError(r.code) && !pp.p.cfg.DisableIdempotence:
		pp.outOfSequenceLocked(i, r)
	case r.code.Retriable() && !pp.unknownForLongLocked(r.code):
		b.maybe = b.maybe || !notWritten(r.code)
		pp.recovering = true
		if r.code != ErrNotEnoughReplicas && r.code != ErrNotEnoughReplicasAfterAppend && r.code != ErrConcurrentTransactions {
			pp.doubtLeaderLocked()
		}
	case (r.code == ErrMessageTooLarge || r.code == ErrRecordListTooLarge) && len(b.entries) > 1 && !b.maybe:
		limit := b.builder.Size() / 2
		pp.bytesMax = min(pp.bytesMax, limit)
		pp.divideLocked(i, limit, nil)
	case len(r.bad) > 0 && !b.maybe && notWritten(r.code):
		pp.refusedForLocked(i, r)
	default:
		pp.refusedLocked(i, r)
	}
	pp.recovering = pp.recovering || pp.raise // what the raise waits for may be over
	pp.settleLocked()
	pp.scheduleLocked()
}

// headersOf returns the record's headers as a builder takes them, until the next call.
func (pp *producerPartition) headersOf(r *Record) []batch.RecordHeader {
	pp.headers = pp.headers[:0]
	for _, h := range r.Headers {
		pp.headers = append(pp.headers, batch.RecordHeader(h))
	}
	return pp.headers
}

// finishLocked removes sent[i], which is not in flight, and tells those who wait.
func (pp *producerPartition) finishLocked(i int, base, appendTime int64, err error) {
	b := pp.sent[i]
	pp.sent = slices.Delete(pp.sent, i, i+1)
	pp.doneLocked(b, base, appendTime, err)
}

// doneLocked tells those who wait for a batch that is in neither list any more.
func (pp *producerPartition) doneLocked(b *producerBatch, base, appendTime int64, err error) {
	b.state, b.leaked = batchDone, b.busy
	if err != nil && pp.p.txns != nil {
		pp.p.txns.failed(b.sequenced, err)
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
		pp.p.finisher.push(finished{b: b}) // the batch is the finisher's now
	} else {
		b.recycle()
	}
	for _, w := range flushers {
		w.done()
	}
}

// settleLocked ends a recovery once nothing is in flight: what failed goes back to the front of the queue. While the first batch there may have been written, it
// is sent again as it was, since the broker recognizes it only under the old epoch.
func (pp *producerPartition) settleLocked() {
	if !pp.recovering || pp.inFlight > 0 || slices.ContainsFunc(pp.sent, func(b *producerBatch) bool { return b.busy }) {
		return
	}
	pp.recovering = false
	if len(pp.sent) > 0 {
		if !pp.divided {
			pp.failures++
		}
		pp.divided = false
		pp.queue = slices.Concat(pp.sent, pp.queue)
		pp.sent = pp.sent[:0]
	}
	if pp.raise && (len(pp.queue) == 0 || !pp.queue[0].maybe) {
		pp.raise = false
		pp.raiseEpochLocked()
	}
	for _, b := range pp.queue {
		b.state = batchQueued
	}
	if pp.failures > 0 {
		pp.holdLocked(pp.p.c.backoff(pp.failures))
	}
}

// raiseEpochLocked starts a new sequence: under the next epoch, or under a new producer id if there is none. What is in the queue is
// not in the log: the first batch was refused or never sent, and the others come after it.
func (pp *producerPartition) raiseEpochLocked() {
	if pp.p.txns != nil { // the transaction has failed, and the next one has another epoch
		queue := pp.queue
		pp.queue = nil
		for _, b := range queue {
			pp.doneLocked(b, -1, -1, ErrTransactionAbortable)
		}
		return
	}
	if pp.epoch == math.MaxInt16 {
		pp.p.identity.renew(pp.pid)
		pp.pid = -1
	} else {
		pp.epoch++
	}
	pp.next, pp.known = 0, false
	for _, b := range pp.queue {
		b.sequenced, b.maybe = false, false
	}
}

// moved follows the partition to its leader. What is in flight to another broker is given up and sent again: the new leader recognizes what
// it has.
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
			b.state, b.maybe = batchFailed, true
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

// forgotten says that the partition is a new one of the old name, which knows nothing of this producer and takes any sequence of it.
func (pp *producerPartition) forgotten() {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.known, pp.bytesMax = false, pp.p.cfg.BatchBytesMax
}

// unreachable backs off since the leader could not be connected to; nothing was sent.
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

// fail gives up all batches that are not in flight.
func (pp *producerPartition) fail(err error) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.scheduled = false
	pp.failQueueLocked(func(*producerBatch) error { return &OpError{Op: "produce to", Subject: pp.name(), Err: err} })
}

// failQueueLocked gives up the batches in the queue for which cause returns an error.
func (pp *producerPartition) failQueueLocked(cause func(*producerBatch) error) {
	kept := pp.queue[:0]
	for _, b := range pp.queue {
		err := cause(b)
		if err == nil {
			kept = append(kept, b)
			continue
		}
		if b.maybe {
			err = unknownOutcome(err)
		}
		pp.raise = pp.raise || b.sequenced
		pp.doneLocked(b, -1, -1, err)
	}
	clear(pp.queue[len(kept):])
	pp.queue = kept
	if pp.raise && len(pp.sent) == 0 && !pp.recovering {
		pp.raise = false
		pp.raiseEpochLocked()
	}
}

// lateError says that a record was given up, and why if the partition has no leader or that refuses it. The partition is locked.
func (pp *producerPartition) lateError() error {
	e := &OpError{Op: "produce to", Subject: pp.name(), Err: ErrDeliveryTimeout}
	if t := pp.p.c.cluster.View().Topics[pp.topic.name]; t != nil && int(pp.number) < len(t.Partitions) {
		e.Detail = PartitionInfo(t.Partitions[pp.number]).noLeader()
	}
	if e.Detail == "" && pp.refusal != 0 {
		e.Detail = "the leader's last answer was " + pp.refusal.Error()
	}
	return e
}

// expire gives up what was not written in time. If that was sent, so is everything after it that was sent: without it the rest cannot be in
// sequence, and its outcome could not be told.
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
			if b.maybe || b.state == batchInFlight {
				err = unknownOutcome(err)
			}
			pp.finishLocked(0, -1, -1, err)
		}
		pp.inFlight, pp.recovering = 0, false
	}
	if len(pp.queue) > 0 && late(pp.queue[0]) || raise {
		sequencedLate := raise
		pp.failQueueLocked(func(b *producerBatch) error {
			sequencedLate = sequencedLate || b.sequenced && late(b)
			if late(b) || sequencedLate && b.sequenced {
				return pp.lateError()
			}
			return nil
		})
	}
	if raise && pp.pid >= 0 {
		pp.raise = false
		pp.raiseEpochLocked()
	}
	pp.scheduleLocked()
}

// flush makes what lingers leave and adds w to all unfinished batches.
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
		pp.resumeLocked() // a linger
	}
	pp.scheduleLocked()
}

// close gives up everything, and what comes later, with the given error.
func (pp *producerPartition) close(cause error) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.closed = cause
	if pp.hold != nil {
		pp.hold.Stop()
	}
	for _, b := range slices.Concat(pp.sent, pp.queue) {
		err := error(&OpError{Op: "produce to", Subject: pp.name(), Err: cause})
		if b.maybe || b.state == batchInFlight {
			err = unknownOutcome(err)
		}
		pp.doneLocked(b, -1, -1, err)
	}
	pp.sent, pp.queue, pp.inFlight = nil, nil, 0
}
