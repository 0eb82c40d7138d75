package upkeep

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/wal/vfs"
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

		s.flushCandidates.Added.Arm(added) // the next Add signals added
		if s.flushCandidates.Empty() {
			wake.Wait(s.ctx, added)
		}
		tick.Again()
	}
}

// flushDue syncs the logs whose flush.ms has passed. It takes all candidates, and puts back those that still set it.
func (s *Scheduler) flushDue() {
	for p := range s.flushCandidates.Take() {
		status := p.UpkeepStatus()
		if status.Closed || status.FlushMillis == 0 {
			continue
		}

		s.flushCandidates.Add(p)
		if now := s.cfg.Broker.Clock.Steady(); now-p.flushedAt >= status.FlushMillis {
			p.flushedAt = now
			_ = p.Log.Flush() // the log reports a failure to its replica
		}
	}
}

// Used queues a replica for the next checkpoint, because its log was read or written.
func (s *Scheduler) Used(p *Replica) {
	if p.awaitsCheckpoint.Load() { // cheaper than the Swap
		return
	}
	if queued := p.awaitsCheckpoint.Swap(true); !queued {
		s.toCheckpoint.Add(p)
	}
}

// checkpoint saves the checkpoints that make the next start quick.
func (s *Scheduler) checkpoint() {
	for p := range s.toCheckpoint.Take() {
		p.awaitsCheckpoint.Store(false)
		err := p.Log.Checkpoint()
		if p.isNewError(err) && !p.checkpointOwed {
			s.log.Warn("a checkpoint failed", "topic", p.Topic, "partition", p.Key.Index, "err", err)
		}
		p.checkpointOwed = p.isNewError(err) && vfs.Exhausted(err)
		if p.checkpointOwed { // even an idle log must try again
			s.Used(p)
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

// settleLogs bounds what a start after a kill has to read, which would otherwise be the last segment of every log.
func (s *Scheduler) settleLogs() {
	for retry.Sleep(s.ctx, SettlePeriod) == nil {
		s.cfg.Pace.WaitWhileIdle(s.ctx)
		s.saveLastAppends()

		for i, p := range s.toSettle() {
			if i == settleMax || s.ctx.Err() != nil {
				break
			}
			if err := p.Log.Checkpoints.AdvanceRecoveryPoint(); p.isNewError(err) {
				s.log.Warn("a checkpoint failed", "topic", p.Topic, "partition", p.Key.Index, "err", err)
			}
		}
	}
}

// toSettle returns the logs that are worth settling, those with the most unsettled bytes first.
func (s *Scheduler) toSettle() []*Replica {
	unsettled := map[*Replica]int64{}
	for _, p := range s.cfg.Replicas() {
		bytes := p.Log.Checkpoints.RecoveryBytes()
		if dir := p.Dir(); bytes >= settleBytes && !dir.Full() && !dir.InMemory() {
			unsettled[p] = bytes
		}
	}
	return slices.SortedFunc(maps.Keys(unsettled), func(a, b *Replica) int { return cmp.Compare(unsettled[b], unsettled[a]) })
}
