package coordinator

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/spawn"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file carries a state machine's writes to its partition. One goroutine at a time joins queued writes into a batch
// and appends it, without waiting for the replication of earlier batches. The machine learns of successful writes in
// log order.
//
// A Shard is one state machine, such as that of consumer groups, on one partition for one leader epoch.

// Log is a partition's log on its leader. Its values are comparable.
type Log interface {
	// Bounds returns the log start offset and the log end offset.
	Bounds() (start, end int64)
	// Read appends whole batches from an offset to dst: at least one, about bytesMax, none starting at or after upTo.
	Read(dst []byte, from int64, bytesMax int, upTo int64) ([]byte, error)
	// Append appends a batch in this leader epoch only, and calls done, on any goroutine, once it is replicated or has
	// failed. guard is the token that lets the batch begin its transaction in the log, or 0 outside a transaction.
	// A batch that is marked with batch.LogAppendTime keeps its timestamp. Append does not retain records.
	Append(epoch int32, records []byte, guard uint64, done func(offset int64, code kerr.Code))
	// Replicated calls done, on any goroutine, once the log is replicated up to end; with false if the epoch ends
	// first.
	Replicated(epoch int32, end int64, done func(ok bool))
	// Unreadable reports why the partition cannot be loaded. Loading is retried.
	Unreadable(err error)
}

// batchBytes bounds a batch. A larger write may be refused, so it gets a batch of its own.
const batchBytes = 256 << 10

// keptBytes is the largest batch whose buffer is reused.
const keptBytes = 4 << 10

// run loads the machine and then appends what is queued, until the shard is closed.
func (s *Shard[M]) run() {
	spawn.GrowStack()
	// A new leader may have records that the next one lacks. A machine with irreversible effects must not act on those.
	if s.cfg.Replicated && !s.awaitReplicated() {
		return
	}
	for err := s.load(); err != nil; err = s.load() {
		// A machine that lacks some records could, for example, make groups start over or skip records.
		s.cfg.Logger.Error("loading a coordinator's state failed", "partition", s.partition, "epoch", s.epoch, "err", err,
			"cure", "check this broker's disk; stopping the broker hands the partition to another in-sync replica, if there is one")
		s.log.Unreadable(err)
		select {
		case <-time.After(loadRetryPause):
		case <-s.done:
			return
		}
	}

	for {
		select {
		case <-s.appendRequested:
			s.appendQueued()
		case <-s.done:
			return
		}
	}
}

// appendQueued appends the oldest writes as one batch, and wakes run for the rest. The caller has set s.mu.appending.
func (s *Shard[M]) appendQueued() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.queuedWrites) > 0 {
		n := writesInBatch(s.mu.queuedWrites)
		writes := s.mu.queuedWrites[:n:n]
		s.mu.queuedWrites = s.mu.queuedWrites[n:]
		s.mu.Unlock()
		s.appendBatch(writes)
		s.mu.Lock()
	}
	s.mu.appending = false
	s.requestAppendLocked()
}

// writesInBatch returns how many of the oldest writes go into one batch: at least one. A transactional write gets its
// own batch, because the batch's header names the producer.
func writesInBatch(queued []fsm.Write) int {
	bytes := size(queued[0])
	for n := 1; n < len(queued); n++ {
		bytes += size(queued[n])
		transactional := queued[0].Txn != nil || queued[n].Txn != nil
		if transactional || bytes > batchBytes {
			return n
		}
	}
	return len(queued)
}

// size returns the bytes of a write's keys and values.
func size(w fsm.Write) int {
	n := 0
	for _, r := range w.Records {
		n += len(r.Key) + len(r.Value)
	}
	return n
}

// pendingBatch is a batch of writes that awaits replication.
type pendingBatch struct {
	writes []fsm.Write
	offset int64 // of its first record, or notReplicated
}

const notReplicated = -1

// appendBatch appends writes as one batch, and reports the outcome to the machine.
func (s *Shard[M]) appendBatch(writes []fsm.Write) {
	b := &s.builder
	defer func() {
		if b.Size() > keptBytes {
			*b = batch.Builder{}
		}
		b.Reset()
	}()

	now := s.cfg.Clock.Now()
	a := &pendingBatch{writes: writes, offset: notReplicated}
	for _, w := range writes {
		for _, r := range w.Records {
			if err := b.Append(now, r.Key, r.Value, nil); err != nil {
				s.written(a, notReplicated, kerr.MessageTooLarge)
				return
			}
		}
	}

	spec := batch.NewSpec()
	guard := uint64(0)
	if t := writes[0].Txn; t != nil {
		// No sequence number: a producer numbers only the batches that it sends itself.
		spec.Attributes = batch.Transactional
		spec.ProducerID = t.Producer
		spec.ProducerEpoch = t.Epoch
		guard = t.Guard
	}

	s.mu.Lock()
	s.mu.inFlight = append(s.mu.inFlight, a)
	s.mu.Unlock()
	s.log.Append(s.epoch, b.Build(spec), guard, func(offset int64, code kerr.Code) { s.written(a, offset, code) })
}

// written records a batch's outcome. Outcomes may arrive concurrently; the machine gets successes in log order.
func (s *Shard[M]) written(a *pendingBatch, offset int64, code kerr.Code) {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return
	}

	a.offset = offset
	if code != kerr.None {
		s.mu.inFlight = slices.DeleteFunc(s.mu.inFlight, func(other *pendingBatch) bool { return other == a })
		s.reportWrittenLocked(a, clientCode(code))
	}
	for len(s.mu.inFlight) > 0 && s.mu.inFlight[0].offset > notReplicated {
		s.reportWrittenLocked(s.mu.inFlight[0], kerr.None)
		s.mu.inFlight = s.mu.inFlight[1:]
	}
	s.unlockAndDeliver()
}

// reportWrittenLocked reports the outcome of a batch's writes to the machine.
func (s *Shard[M]) reportWrittenLocked(a *pendingBatch, code kerr.Code) {
	offset := a.offset
	for _, w := range a.writes {
		s.mu.machine.Written(w.ID, offset, code)
		offset += int64(len(w.Records))
	}
}

// clientCode maps an append's error to one for a coordinator's client, which knows nothing of the partition.
func clientCode(code kerr.Code) kerr.Code {
	switch code {
	case kerr.None, kerr.InvalidTxnState, kerr.InvalidProducerEpoch:
		return code
	case kerr.NotLeaderOrFollower, kerr.KafkaStorageError:
		return kerr.NotCoordinator
	case kerr.MessageTooLarge:
		return kerr.UnknownServerError
	}
	return kerr.CoordinatorNotAvailable
}
