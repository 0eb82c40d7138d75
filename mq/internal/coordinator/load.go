package coordinator

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// A broker that becomes the leader of a coordinator's partition rebuilds the state machine by replaying the partition's
// whole log. Until then its Shard refuses requests with COORDINATOR_LOAD_IN_PROGRESS.

const (
	// loadBytes is the size of one read during loading.
	loadBytes = 1 << 20
	// loadRetryPause is the pause after a failed load.
	loadRetryPause = time.Second
)

// awaitReplicated waits until the whole log is replicated, and returns false if the shard ends first.
func (s *Shard[M]) awaitReplicated() bool {
	_, end := s.log.Bounds()
	replicated := make(chan bool, 1)
	s.log.Replicated(s.epoch, end, func(ok bool) { replicated <- ok })
	select {
	case ok := <-replicated:
		return ok
	case <-s.done:
		return false
	}
}

// load builds a new machine from the partition's log, and opens the shard for requests.
func (s *Shard[M]) load() error {
	m := s.cfg.New()
	if err := s.replay(m); err != nil {
		return err
	}
	s.open(m)
	return nil
}

// replay passes the partition's records to a new machine. It needs no mutex, since no other goroutine has the machine.
func (s *Shard[M]) replay(m M) error {
	start, end := s.log.Bounds()
	var buf []byte
	for next := start; next < end; {
		var err error
		if buf, err = s.log.Read(buf[:0], next, loadBytes, end); err != nil {
			return err
		}
		after, err := codec.EachBatch(buf, next, func(h *batch.Header, b []byte) error { return s.loadBatch(m, h, b, next) })
		if after == next { // no progress: the batch is unreadable or, without an error, no batch is left before end
			return err
		}
		if err != nil { // only a batch that no coordinator wrote can be undecodable
			s.cfg.Logger.Error("a batch of a coordinator's state is skipped", "partition", s.partition, "before", after, "err", err)
		}
		next = after
	}
	return nil
}

// open gives a replayed machine its first tick, and lets requests reach it. Before that it passes on the events that
// Shard.Report has deferred during loading, such as transactions' markers.
func (s *Shard[M]) open(m M) {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return
	}

	now := s.readClock(m)
	m.Tick(now)
	if s.cfg.Loaded != nil {
		s.cfg.Loaded(s.partition, m, now)
	}
	for _, report := range s.mu.deferredReports {
		report(m, now)
	}

	s.mu.machine = m
	s.mu.loaded = true
	s.mu.deferredReports = nil
	close(s.loaded)
	s.unlockAndDeliver()
}

// loadBatch loads a batch's records from an offset on.
func (s *Shard[M]) loadBatch(m M, h *batch.Header, b []byte, from int64) error {
	if dated, ok := any(m).(fsm.Dated); ok {
		dated.LoadDate(h.MaxTimestamp)
	}
	if !h.IsControl() && !h.IsTransactional() {
		return codec.Records(h, b, from, func(offset int64, key, value []byte) {
			s.warnIfSkipped(offset, m.Load(offset, key, value))
		})
	}

	txns, takesTransactions := any(m).(fsm.Transactional)
	if !takesTransactions {
		return nil
	}
	if !h.IsControl() {
		return codec.Records(h, b, from, func(offset int64, key, value []byte) {
			s.warnIfSkipped(offset, txns.LoadTxn(offset, h.ProducerID, key, value))
		})
	}
	marker, err := batch.ParseMarker(*h, b)
	if err != nil {
		return err
	}
	txns.LoadMarker(h.BaseOffset, h.ProducerID, marker.Type == batch.Commit)
	return nil
}

func (s *Shard[M]) warnIfSkipped(offset int64, err error) {
	if err != nil {
		s.cfg.Logger.Warn("a record of a coordinator's state is skipped", "partition", s.partition, "offset", offset, "err", err)
	}
}
