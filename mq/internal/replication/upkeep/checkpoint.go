package upkeep

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
)

const (
	// flushPeriod is the precision of flush.ms.
	flushPeriod = 100 * time.Millisecond
	// CheckpointPeriod is how often high watermarks and checkpoints are written.
	CheckpointPeriod = 5 * time.Second
)

// flush syncs the logs of topics that set flush.ms. It sleeps while there are none.
func (s *Scheduler) flush() {
	added := make(chan struct{}, 1)
	tick := s.cfg.Pace.New(flushPeriod)
	defer tick.Stop()
	for wake.Wait(s.ctx, tick.C) {
		s.flushDue()

		s.flushed.Added.Arm(added) // the next Add signals added
		if s.flushed.Empty() {
			wake.Wait(s.ctx, added)
		}
		tick.Again()
	}
}

// flushDue syncs the logs whose flush.ms has passed.
// s.flushed is the set of replicas whose topics may set flush.ms. Take empties it, and those that still do are put
// back.
func (s *Scheduler) flushDue() {
	for p := range s.flushed.Take() {
		status := p.UpkeepStatus()
		if status.Closed || status.FlushMillis == 0 {
			continue
		}

		s.flushed.Add(p)
		if now := s.cfg.Broker.Clock.Steady(); now-p.flushedAt >= status.FlushMillis {
			p.flushedAt = now
			_ = p.Log.Flush() // the log reports a failure to its replica
		}
	}
}

// Used queues a replica for the next checkpoint, because its log was read or written.
func (s *Scheduler) Used(p *Replica) {
	if !p.used.Load() && !p.used.Swap(true) { // the Load saves a write if the replica is queued already
		s.used.Add(p)
	}
}

// checkpoint saves the checkpoints that make the next start quick.
func (s *Scheduler) checkpoint() {
	for p := range s.used.Take() {
		p.used.Store(false)
		if err := p.Log.Checkpoint(); p.isNewError(err) {
			s.log.Warn("a checkpoint failed", "topic", p.Topic, "partition", p.Key.Index, "err", err)
		}
		p.Log.Txns.LastStable(p.UpkeepStatus().HighWatermark) // makes the log forget the transactions that have ended
	}
}

// To settle a log is to sync it and write all its checkpoints, so that a start after a kill need not read its batches.
// That costs five syncs. So the broker settles at most settleMax logs in each SettlePeriod, and skips logs that have
// grown by less than settleBytes since they were last settled.
const (
	SettlePeriod = time.Minute
	settleMax    = 500
	settleBytes  = 256 << 10
)

// settleLogs bounds what a start after a kill has to read, which would otherwise be the last segment of every log. The
// logs with the most unsettled bytes go first.
func (s *Scheduler) settleLogs() {
	for retry.Sleep(s.ctx, SettlePeriod) == nil {
		s.cfg.Pace.WaitWhileIdle(s.ctx)
		s.saveLastAppends()

		due := map[*Replica]int64{} // the bytes that a start would have to read
		for _, p := range s.cfg.Replicas() {
			if n, d := p.Log.Checkpoints.RecoveryBytes(), p.Dir(); n >= settleBytes && !d.Full() && !d.InMemory() {
				due[p] = n
			}
		}

		for i, p := range slices.SortedFunc(maps.Keys(due), func(a, b *Replica) int { return cmp.Compare(due[b], due[a]) }) {
			if i == settleMax || s.ctx.Err() != nil {
				break
			}
			if err := p.Log.Checkpoints.AdvanceRecoveryPoint(); p.isNewError(err) {
				s.log.Warn("a checkpoint failed", "topic", p.Topic, "partition", p.Key.Index, "err", err)
			}
		}
	}
}
