package mq

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
)

// doubtLeaderLocked has the client ask the other brokers who leads.
func (pp *producerPartition) doubtLeaderLocked() {
	if pp.sink != nil {
		if addr, ok := pp.p.c.cluster.View().Brokers[pp.sink.broker]; ok {
			pp.p.c.cluster.Suspect(addr)
			return
		}
	}
	pp.p.c.cluster.RefreshSoon()
}

// unknownForLongLocked reports whether the cluster has not known the partition for longer than it takes a new one to be known.
func (pp *producerPartition) unknownForLongLocked(code Error) bool {
	if code != ErrUnknownTopicOrPartition {
		return false
	}
	if pp.unknown.IsZero() {
		pp.unknown = time.Now()
	}
	return time.Since(pp.unknown) > pp.p.cfg.UnknownTopicTimeout
}

// outOfSequenceLocked handles a broker that does not accept the sequence of sent[i].
//
// If an earlier batch is unfinished, that is what was to be expected. So it is if one before it was refused for good, and then the batch is not in the log.
// Otherwise the broker has lost what it knew of this producer (its records were all deleted, or lost by an unclean election): if no attempt can have
// written the batch, it is safe to go on under a higher epoch (KIP-360); if one can, nobody can tell whether the batch is in the log.
func (pp *producerPartition) outOfSequenceLocked(i int, r producerResult) {
	b := pp.sent[i]
	pp.recovering = true
	if i > 0 {
		return
	}
	if pp.p.txns != nil { // no epoch but the coordinator's will do
		pp.raise = true
		pp.finishLocked(i, -1, -1, pp.errorOf(r))
		return
	}
	if pp.raise && r.code == ErrOutOfOrderSequenceNumber {
		b.maybe = false
		return
	}
	if r.code == ErrInvalidProducerIDMapping {
		pp.epoch = math.MaxInt16 // no epoch of this id will do
	}
	if !pp.raise {
		pp.raise = true
		pp.p.warn("mq producer: the broker no longer knows this producer's sequence", pp.name(), r.code)
	}
	if b.maybe {
		pp.finishLocked(i, -1, -1, unknownOutcome(pp.errorOf(r)))
	}
}

// divideLocked replaces sent[i] by batches of at most limit bytes, which have its place in the sequence. Records that are bad are alone in theirs. It returns
// the place in the old batch of each one's first record.
//
// A batch that the broker takes for too large is divided by about half its size, since the broker does not say what it takes. A record that it does not take
// by itself comes to be alone in its batch, and fails alone. Batches to come are not larger: those that were refused show that the limit is at least half
// of theirs.
func (pp *producerPartition) divideLocked(i, limit int, bad map[int]string) (first []int) {
	b := pp.sent[i]
	var parts []*producerBatch
	seq := b.seq
	encoded := b.builder.Records() // the bytes of e.record are the caller's again since Send returned
	for k, e := range b.entries {
		if !encoded.Next() {
			panic(encoded.Err()) // the builder has written it
		}
		r := decodedRecord(encoded.Record())
		size := batch.HeaderLen + recordSizeBound(&r)
		var last *producerBatch
		_, isBad := bad[k]
		_, wasBad := bad[k-1]
		if n := len(parts); n > 0 && !isBad && !wasBad && parts[n-1].builder.Size()+size-batch.HeaderLen <= limit {
			last = parts[n-1]
		} else {
			last = newProducerBatch(pp)
			last.created, last.state, last.sealed = b.created, batchFailed, true
			last.sequenced, last.pid, last.epoch, last.seq = b.sequenced, b.pid, b.epoch, seq
			parts, first = append(parts, last), append(first, k)
		}
		if err := last.append(&r, e, size, pp.headersOf(&r)); err != nil {
			panic(err) // it was in a batch before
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
	pp.recovering, pp.divided = true, true
	return first
}

// refusedForLocked handles a broker that refuses sent[i] because of some of its records, and names them (KIP-467): these fail, and the others are sent again.
func (pp *producerPartition) refusedForLocked(i int, r producerResult) {
	n := len(pp.sent[i].entries)
	maps.DeleteFunc(r.bad, func(k int, _ string) bool { return k < 0 || k >= n })
	if len(r.bad) == 0 {
		pp.refusedLocked(i, r)
		return
	}
	for _, k := range pp.divideLocked(i, math.MaxInt, r.bad) {
		message, bad := r.bad[k]
		if !bad {
			i++
			continue
		}
		r.message = message
		pp.refusedLocked(i, r) // which takes it out of sent
	}
}

// refusedLocked fails sent[i] for good. Its sequence number is thereby missing, so the epoch must be raised.
func (pp *producerPartition) refusedLocked(i int, r producerResult) {
	err := pp.errorOf(r)
	if pp.sent[i].maybe || !notWritten(r.code) {
		err = unknownOutcome(err)
	}
	if !pp.p.cfg.DisableIdempotence {
		pp.recovering, pp.raise = true, true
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

// notWritten reports whether a broker that answers with the code has certainly not appended the batch.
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
