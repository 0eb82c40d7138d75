package mq

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/queue/delay"
)

// pooledBatchBytes is the size of the largest batch whose buffers are reused.
const pooledBatchBytes = 2 << 20

// batchState is where a batch is.
type batchState int8

const (
	batchQueued   batchState = iota // in producerPartition.queue
	batchInFlight                   // in producerPartition.sent, awaiting its response
	batchFailed                     // in producerPartition.sent, to be resent once the partition has nothing in flight
	batchDone                       // in neither
)

// producerBatch is an unfinished record batch. Its partition's mutex guards it, with two exceptions: while busy is set,
// builder and bytes belong to the sink that encodes it, and once it is done, entries belongs to the finisher.
type producerBatch struct {
	pp      *producerPartition
	builder batch.Builder
	bytes   []byte // the encoded batch, valid once it was sent; aliases the builder
	entries []producerEntry

	created      time.Time
	stamp        time.Time     // the cached result of now
	stampUntil   time.Duration // how long after created the cache is valid
	size         int64         // accounted in the producer's buffer
	callbacks    int           // how many entries have a callback
	state        batchState
	sealed       bool // accepts no more records
	busy         bool // being encoded
	leaked       bool // done while busy: left to the garbage collector
	sequenced    bool
	maybeWritten bool // by an earlier attempt
	attempt      int  // unique in the partition, so that late responses are recognized
	pid          int64
	epoch        int16
	seq          int32
	leaderEpoch  int32
	flushers     []*flushWait
	err          error // for callbacks, once done
}

// producerEntry is a record in a batch, with its callback or its waiter.
type producerEntry struct {
	record *Record
	done   func(*Record, error)
	wait   *syncWait
}

var batchPool = sync.Pool{New: func() any { return new(producerBatch) }}

func newProducerBatch(pp *producerPartition) *producerBatch {
	b := batchPool.Get().(*producerBatch)
	b.pp, b.created = pp, time.Now()
	return b
}

// recycle returns the batch to the pool. It must not be used afterwards.
func (b *producerBatch) recycle() {
	if b.leaked || cap(b.entries) > 1<<16 || b.builder.Size() > pooledBatchBytes {
		return
	}
	clear(b.entries)
	b.builder.Reset()
	*b = producerBatch{builder: b.builder, entries: b.entries[:0]}
	batchPool.Put(b)
}

// now returns the wall time in whole milliseconds. Within a millisecond it reads only the monotonic clock, which halves
// the cost.
func (b *producerBatch) now() time.Time {
	if b.stamp.IsZero() || time.Since(b.created) >= b.stampUntil {
		now := time.Now()
		b.stamp = time.UnixMilli(b.pp.p.c.dates.Now())
		b.stampUntil = now.Sub(b.created) + time.Millisecond - time.Duration(now.Nanosecond())%time.Millisecond
	}
	return b.stamp
}

// append adds a record. The caller has checked that it fits.
func (b *producerBatch) append(r *Record, entry producerEntry, size int, headers []batch.RecordHeader) error {
	if err := b.builder.Append(r.Timestamp.UnixMilli(), r.Key, r.Value, headers); err != nil {
		return err
	}
	b.entries = append(b.entries, entry)
	b.size += int64(size)
	if entry.done != nil {
		b.callbacks++
	}
	return nil
}

// encode sets bytes to the batch with its current producer id, epoch and sequence. The batch must be busy.
func (b *producerBatch) encode(c Compression) error {
	if b.bytes != nil {
		if b.pid >= 0 {
			h, err := batch.ParseHeader(b.bytes)
			changed := h.ProducerID != b.pid || h.ProducerEpoch != b.epoch || h.BaseSequence != b.seq
			if err != nil || changed {
				batch.SetProducer(b.bytes, b.pid, b.epoch, b.seq)
			}
		}
		return nil
	}

	spec := batch.NewSpec()
	if b.pp.p.txns != nil {
		spec.Attributes = batch.Transactional
	}
	if b.pid >= 0 {
		spec.ProducerID, spec.ProducerEpoch, spec.BaseSequence = b.pid, b.epoch, b.seq
	}
	if c == CompressionNone || b.pp.topic.name == delay.Topic { // delay.Topic accepts no compressed batch
		b.bytes = b.builder.Build(spec)
		return nil
	}

	bytes, err := b.builder.BuildCompressed(spec, batch.Codec(c), func(dst, src []byte) ([]byte, error) {
		return codec.Compress(dst, src, batch.Codec(c), b.pp.p.level)
	})
	b.bytes = bytes
	return err
}

// settle copies the response's results to the records. base is -1 if the broker sent no offset.
func (b *producerBatch) settle(base int64, appendTime int64, err error) {
	b.err = err
	if err != nil {
		return
	}
	for i := range b.entries {
		r := b.entries[i].record
		r.LeaderEpoch = b.leaderEpoch
		if base >= 0 {
			r.Offset = base + int64(i)
		}
		if appendTime >= 0 {
			r.Timestamp = time.UnixMilli(appendTime)
		}
	}
}

// suspectLeaderLocked asks for new metadata, preferably from another broker than the leader.
func (pp *producerPartition) suspectLeaderLocked() {
	if pp.sink != nil {
		if addr, ok := pp.p.c.cluster.View().Brokers[pp.sink.broker]; ok {
			pp.p.c.cluster.Suspect(addr, pp.topic.name)
			return
		}
	}
	pp.p.c.cluster.RefreshSoon(pp.topic.name)
}

// unknownForLongLocked reports whether the leader has not known the partition for longer than UnknownTopicTimeout.
// Time in which the metadata has the partition does not count: the leader may be cut off, and is then replaced.
func (pp *producerPartition) unknownForLongLocked(r producerResult) bool {
	if r.code != ErrUnknownTopicOrPartition {
		return false
	}
	tv := pp.p.c.cluster.View().Topics.Get(pp.topic.name)
	exists := tv != nil && tv.ErrorCode == 0 && int(pp.number) < len(tv.Partitions)
	aboutTarget := pp.topic.name == delay.Topic && r.message != "" // the broker names a delayed message's own topic
	if pp.unknown.IsZero() || (exists && !aboutTarget) {
		pp.unknown = time.Now()
	}
	return time.Since(pp.unknown) > pp.p.cfg.UnknownTopicTimeout
}

// outOfSequenceLocked handles a broker that rejects the sequence number of sent[i].
//
// That is expected if an earlier batch is unfinished. It is also expected if an earlier one was rejected permanently,
// and then this batch is not in the log. Otherwise the broker has lost its state of this producer, through deletion of
// its records or an unclean election. If no attempt can have written the batch, it is safe to continue under a higher
// epoch (KIP-360); if one can have, the outcome is unknown.
func (pp *producerPartition) outOfSequenceLocked(i int, r producerResult) {
	b := pp.sent[i]
	pp.recovering = true
	if i > 0 {
		return
	}
	if pp.p.txns != nil { // only the coordinator may bump the epoch
		pp.bump = true
		pp.finishLocked(i, -1, -1, pp.errorOf(r))
		return
	}

	if pp.bump && r.code == ErrOutOfOrderSequenceNumber {
		b.maybeWritten = false
		return
	}
	if r.code == ErrInvalidProducerIDMapping {
		pp.retired = true
	}
	if !pp.bump {
		pp.bump = true
		pp.p.warn("mq producer: the broker no longer knows this producer's sequence", pp.name(), r.code)
	}
	if b.maybeWritten {
		pp.finishLocked(i, -1, -1, unknownOutcome(pp.errorOf(r)))
	}
}

// splitLocked replaces sent[i] by batches of at most limit bytes, which keep its sequence numbers. Each bad record gets
// a batch of its own. It returns the index in the old batch of each new batch's first record.
//
// A batch that is rejected as too large is split at half its size, since the broker does not tell its limit. A record
// that is too large by itself ends up alone in a batch, and fails alone. Later batches keep to the smaller size.
func (pp *producerPartition) splitLocked(i, limit int, bad map[int]string) (first []int) {
	b := pp.sent[i]
	var parts []*producerBatch
	seq := b.seq
	encoded := b.builder.Records() // not e.record, whose bytes the caller may have reused since Send
	for k, e := range b.entries {
		if !encoded.Next() {
			panic(encoded.Err()) // unreachable: the builder wrote these bytes
		}
		r := decodedRecord(encoded.Record())
		size := batch.HeaderLen + recordSizeBound(&r)
		var last *producerBatch
		_, isBad := bad[k]
		_, wasBad := bad[k-1]
		bothValid := !isBad && !wasBad
		if n := len(parts); n > 0 && bothValid && parts[n-1].builder.Size()+size-batch.HeaderLen <= limit {
			last = parts[n-1]
		} else {
			last = newProducerBatch(pp)
			last.created, last.state, last.sealed = b.created, batchFailed, true
			last.sequenced, last.pid, last.epoch, last.seq = b.sequenced, b.pid, b.epoch, seq
			parts, first = append(parts, last), append(first, k)
		}

		if err := last.append(&r, e, size, pp.headersOf(r.Headers)); err != nil {
			panic(err) // unreachable: the record was in a batch before
		}
		seq = batch.AddSequence(seq, 1)
	}

	for _, part := range parts {
		part.flushers = slices.Clone(b.flushers)
		for _, w := range part.flushers {
			w.left.Add(1)
		}
	}

	for _, w := range b.flushers {
		w.done()
	}
	pp.sent = slices.Replace(pp.sent, i, i+1, parts...)
	b.state, b.leaked = batchDone, b.busy
	b.recycle()
	pp.recovering, pp.split = true, true
	return first
}

// rejectRecordsLocked fails the records of sent[i] that the broker named as invalid (KIP-467), and resends the others.
func (pp *producerPartition) rejectRecordsLocked(i int, r producerResult) {
	n := len(pp.sent[i].entries)
	maps.DeleteFunc(r.bad, func(k int, _ string) bool { return k < 0 || k >= n })
	if len(r.bad) == 0 {
		pp.rejectLocked(i, r)
		return
	}
	for _, k := range pp.splitLocked(i, math.MaxInt, r.bad) {
		message, bad := r.bad[k]
		if !bad {
			i++
			continue
		}
		r.message = message
		pp.rejectLocked(i, r) // removes sent[i]
	}
}

// rejectLocked fails sent[i] permanently. That leaves a gap in the sequence, so the epoch must be bumped.
func (pp *producerPartition) rejectLocked(i int, r producerResult) {
	err := pp.errorOf(r)
	if pp.sent[i].maybeWritten || !notWritten(r.code) {
		err = unknownOutcome(err)
	}
	if !pp.p.cfg.DisableIdempotence {
		pp.recovering, pp.bump = true, true
	}
	pp.finishLocked(i, -1, -1, err)
}

func (pp *producerPartition) errorOf(r producerResult) error {
	return &OpError{Op: "produce to", Subject: pp.name(), Detail: r.message, Err: r.code}
}

// sequenceError reports whether the code is about the producer's sequence or epoch.
func sequenceError(code Error) bool {
	switch code {
	case ErrOutOfOrderSequenceNumber, ErrUnknownProducerID, ErrInvalidProducerEpoch, ErrInvalidProducerIDMapping:
		return true
	}
	return false
}

// notWritten reports whether a broker that responds with the code has certainly not appended the batch.
func notWritten(code Error) bool {
	switch code {
	case ErrCorruptMessage, ErrUnknownTopicOrPartition, ErrLeaderNotAvailable, ErrMessageTooLarge, ErrInvalidTopicException,
		ErrRecordListTooLarge, ErrNotEnoughReplicas, ErrInvalidRequiredAcks, ErrTopicAuthorizationFailed,
		ErrClusterAuthorizationFailed, ErrInvalidTimestamp, ErrUnsupportedVersion, ErrUnsupportedForMessageFormat, ErrPolicyViolation,
		ErrOutOfOrderSequenceNumber, ErrInvalidProducerEpoch, ErrUnknownProducerID, ErrInvalidProducerIDMapping,
		ErrUnsupportedCompressionType, ErrInvalidRecord, ErrThrottlingQuotaExceeded, ErrInvalidRequest, ErrUnknownTopicID,
		ErrConcurrentTransactions, ErrTransactionAbortable, ErrInvalidTxnState, ErrProducerFenced:
		return true
	}
	return false
}
