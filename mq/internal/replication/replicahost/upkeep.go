package replicahost

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

const (
	// replicaTick is the tick of the replica cores, in which replica.lag.time.max is counted.
	replicaTick = 100 * time.Millisecond
	// flushPeriod is the precision of flush.ms.
	flushPeriod = 100 * time.Millisecond
	// CheckpointPeriod is how often high watermarks and checkpoints are written.
	CheckpointPeriod = 5 * time.Second
)

// tick ticks the watchdog, and the replicas that wait for followers. It never waits for a disk: one stalled
// log must not keep other leaders from noticing that a follower lags.
func (h *Host) tick() {
	tick, watchdog := h.pace.New(replicaTick), newWatchdog(h)
	defer tick.Stop()
	for woken(h, tick.C) {
		tick.Again()
		watchdog.check(int(h.ticks.Add(1)))
		for p := range h.behind.take() {
			h.pace.Wake()
			p.mu.Lock()
			p.mu.behind = false // drainLocked sets it again if a follower still lags
			p.mu.Unlock()
			p.with(func(*replicastate.Replica) {})
		}
	}
}

// upkeep writes checkpoints and applies retention.
func (h *Host) upkeep() {
	checkpoint, retention := time.NewTimer(CheckpointPeriod), time.NewTicker(h.cfg.LogRetentionCheckInterval)
	defer checkpoint.Stop()
	defer retention.Stop()
	for {
		select {
		case <-checkpoint.C:
			h.pace.Reset(checkpoint, CheckpointPeriod)
			h.checkpoint()
			h.syncHardened()
		case <-retention.C:
			h.retain(h.All())
			h.expireSetAside()
		case <-h.ctx.Done():
			return
		}
	}
}

// flush syncs the logs of topics that set flush.ms.
func (h *Host) flush() {
	tick := h.pace.New(flushPeriod)
	defer tick.Stop()
	for woken(h, tick.C) {
		tick.Again()
		for p := range h.flushed.take() {
			if p.flushDue(h.cfg.Clock.Steady()) {
				_ = p.log.Flush() // the log reports a failure to Fail
			}
		}
	}
}

// flushLater makes flush visit the replica, if its topic sets flush.ms.
func (p *Replica) flushLater() {
	if p.mu.flushMillis > 0 {
		p.host.flushed.add(p)
	}
}

// flushDue reports whether flush.ms has passed since the last flush.
func (p *Replica) flushDue(now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed || p.mu.flushMillis == 0 {
		return false
	}
	p.flushLater()
	if now-p.mu.flushed < p.mu.flushMillis {
		return false
	}
	p.mu.flushed = now
	return true
}

// retain removes old records. It is called once every LogRetentionCheckInterval.
func (h *Host) retain(all []*Replica) {
	for _, p := range all {
		p.retain()
		if p.log.LogStart() == p.log.LEO() {
			_ = p.log.Shrink() // the log reports a lasting failure to Fail
		}
	}
}

// checkpoint saves the checkpoints that make the next start quick, and the high watermarks.
func (h *Host) checkpoint() {
	for p := range h.used.take() {
		p.used.Store(false)
		if err := p.log.Checkpoint(); err != nil && !errors.Is(err, partition.ErrClosed) && p.log.Err() == nil {
			h.log.Warn("a checkpoint failed", "topic", p.topic, "partition", p.key.Index, "err", err)
		}
		p.log.LastStable(p.highWatermark()) // makes the log forget the transactions that have ended
	}
	if h.watermarksDirty.Swap(false) {
		h.saveWatermarks()
	}
}

// shrink makes the logs give back the disk space that they can do without.
func (h *Host) shrink() {
	for _, p := range h.All() {
		_ = p.log.Shrink() // the log reports a lasting failure to Fail
	}
}

// Every SettlePeriod the broker settles up to settleMax logs that have grown by settleBytes since they were last
// settled. Each costs five syncs.
const (
	SettlePeriod = time.Minute
	settleMax    = 500
	settleBytes  = 256 << 10
)

// settleLogs bounds what a start after a kill has to read, which would otherwise be the last segment of every log. The
// logs with the most unsettled bytes go first.
func (h *Host) settleLogs() {
	for retry.Sleep(h.ctx, SettlePeriod) == nil {
		h.pace.Rest(h.ctx)
		h.saveLastAppends()
		due := map[*Replica]int64{}
		for _, p := range h.All() {
			if n, d := p.log.Unsettled(), p.dir.Load(); n >= settleBytes && !d.Full() && !d.InMemory() {
				due[p] = n
			}
		}
		for i, p := range slices.SortedFunc(maps.Keys(due), func(a, b *Replica) int { return cmp.Compare(due[b], due[a]) }) {
			if i == settleMax || h.ctx.Err() != nil {
				break
			}
			if err := p.log.Settle(); err != nil && !errors.Is(err, partition.ErrClosed) && p.log.Err() == nil {
				h.log.Warn("a checkpoint failed", "topic", p.topic, "partition", p.key.Index, "err", err)
			}
		}
	}
}

// retainSoon queues retention for a log that has grown by a segment. It may be called under the replica's mutex.
func (h *Host) retainSoon(p *Replica) {
	h.grown.Lock()
	h.grown.logs = append(h.grown.logs, p)
	h.grown.Unlock()
	wake.Up(h.wakeRetention)
}

// retainGrown applies retention as logs grow, so that a fast producer does not overrun the limit between two checks.
func (h *Host) retainGrown() {
	for woken(h, h.wakeRetention) {
		h.grown.Lock()
		logs := h.grown.logs
		h.grown.logs = nil
		h.grown.Unlock()
		for _, p := range logs {
			p.retain()
		}
	}
}

// retain removes old records, if the topic's cleanup policy includes delete. Only the leader removes them for their
// age; its followers learn the new log start from their fetches.
func (p *Replica) retain() {
	p.mu.Lock()
	retains := p.mu.retains && !p.mu.closed
	hw, _ := p.mu.core.HighWatermark()
	p.mu.Unlock()
	if !retains {
		return
	}
	p.retentionOwed.Store(true) // before leads is read, so that a replica which is just becoming the leader sees it
	leads := p.leads.Load()
	if leads {
		p.retentionOwed.Store(false)
	}
	apply := p.log.ApplyRetention
	if keeps := p.host.KeepsUnfinished; !leads || (keeps != nil && keeps(p.topic)) {
		apply = p.log.ApplySizeRetention
	}
	before := p.log.LogStart()
	start, err := apply(p.host.cfg.Clock.Read().Safe, hw)
	if err != nil {
		if !errors.Is(err, partition.ErrClosed) && !p.reportDamage(err) {
			p.host.log.Warn("retention failed", "topic", p.topic, "partition", p.key.Index, "err", err)
		}
		return
	}
	p.with(func(c *replicastate.Replica) {
		c.SetLogStart(start)
		if start > before {
			p.wakeLocked(false) // the sweeper of queues reports what they have lost
		}
	})
}
