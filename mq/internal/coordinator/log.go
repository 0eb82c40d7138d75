package coordinator

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// Log is a partition as its leader has it. Values of it are comparable.
type Log interface {
	// Bounds are the offset of the first record and the one after the last.
	Bounds() (start, end int64)
	// Read appends whole batches from an offset on to dst: one at least, about bytesMax, and none that begins at upTo or later.
	Read(dst []byte, from int64, bytesMax int, upTo int64) ([]byte, error)
	// Append appends a batch if the partition is in this leader epoch, and calls done once it is replicated, or is not: on any goroutine. guard is
	// that of a batch which is part of a transaction (fsm.Txn), else 0. records are not used after Append returns.
	Append(epoch int32, records []byte, guard uint64, done func(offset int64, code kerr.Code))
	// Replicated calls done, on any goroutine, once the records below end are replicated; with false if the leader epoch is over first.
	Replicated(epoch int32, end int64, done func(ok bool))
	// Unreadable is told why a partition cannot be loaded. It is tried again.
	Unreadable(err error)
}

// batchBytes is how large a batch becomes, unless one write alone is larger: that one may be refused, and then nothing else may be in its
// batch.
const batchBytes = 256 << 10

// keptBytes is the largest batch whose memory is kept for the next.
const keptBytes = 4 << 10

// run loads the machine and then appends what is queued, until the shard is closed.
func (s *Shard[M]) run() {
	if s.cfg.Replicated && !s.awaitReplicated() {
		return
	}
	for err := s.load(); err != nil; err = s.load() {
		// A machine without some of its records would, for one, have groups start over, or skip records.
		s.cfg.Logger.Error("loading a coordinator's state failed", "partition", s.partition, "epoch", s.epoch, "err", err)
		s.log.Unreadable(err)
		select {
		case <-time.After(loadRetryPause):
		case <-s.done:
			return
		}
	}
	for {
		select {
		case <-s.wake:
			s.appendQueued()
		case <-s.done:
			return
		}
	}
}

// appendQueued appends the oldest writes as one batch, and leaves the rest to run. A write of a transaction is a batch of its own. The caller is appending.
func (s *Shard[M]) appendQueued() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.queue) > 0 {
		n, bytes := 1, size(s.mu.queue[0])
		for n < len(s.mu.queue) && s.mu.queue[0].Txn == nil && s.mu.queue[n].Txn == nil && bytes+size(s.mu.queue[n]) <= batchBytes {
			bytes += size(s.mu.queue[n])
			n++
		}
		writes := s.mu.queue[:n:n]
		s.mu.queue = s.mu.queue[n:]
		s.mu.Unlock()
		s.appendBatch(writes)
		s.mu.Lock()
	}
	s.mu.appending = false
	s.wakeLocked()
}

// size is how many bytes of keys and values a write has.
func size(w fsm.Write) int {
	n := 0
	for _, r := range w.Records {
		n += len(r.Key) + len(r.Value)
	}
	return n
}

// appended is a batch of writes on its way.
type appended struct {
	writes []fsm.Write
	offset int64 // -1 until it is replicated
}

// appendBatch appends some writes as one batch, and tells the machine what becomes of it.
func (s *Shard[M]) appendBatch(writes []fsm.Write) {
	b := &s.builder
	defer func() {
		if b.Size() > keptBytes {
			*b = batch.Builder{}
		}
		b.Reset()
	}()
	now, a := time.Now().UnixMilli(), &appended{writes, -1}
	for _, w := range writes {
		for _, r := range w.Records {
			if err := b.Append(now, r.Key, r.Value, nil); err != nil {
				s.written(a, -1, kerr.MessageTooLarge)
				return
			}
		}
	}
	spec, guard := batch.NewSpec(), uint64(0)
	if t := writes[0].Txn; t != nil {
		// Without a sequence: the producer numbers only what it sends itself.
		spec.Attributes, spec.ProducerID, spec.ProducerEpoch, guard = batch.Transactional, t.Producer, t.Epoch, t.Guard
	}
	s.mu.Lock()
	s.mu.appended = append(s.mu.appended, a)
	s.mu.Unlock()
	s.log.Append(s.epoch, b.Build(spec), guard, func(offset int64, code kerr.Code) { s.written(a, offset, code) })
}

// written takes note of what has become of a batch. The log may tell of two at once; the machine learns of those that are replicated in the log's order.
func (s *Shard[M]) written(a *appended, offset int64, code kerr.Code) {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return
	}
	a.offset = offset
	if code != kerr.None {
		s.mu.appended = slices.DeleteFunc(s.mu.appended, func(other *appended) bool { return other == a })
		s.tellLocked(a, clientCode(code))
	}
	for len(s.mu.appended) > 0 && s.mu.appended[0].offset >= 0 {
		s.tellLocked(s.mu.appended[0], kerr.None)
		s.mu.appended = s.mu.appended[1:]
	}
	s.unlock()
}

// tellLocked tells the machine what has become of a batch's writes.
func (s *Shard[M]) tellLocked(a *appended, code kerr.Code) {
	offset := a.offset
	for _, w := range a.writes {
		s.mu.machine.Written(w.ID, offset, code)
		offset += int64(len(w.Records))
	}
}

// clientCode is what a coordinator's client is told about an append: it knows nothing of the partition.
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
