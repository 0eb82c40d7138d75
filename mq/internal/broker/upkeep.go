package broker

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
)

const (
	// replicaTick is the tick of the replica cores: what replica.lag.time.max is counted in.
	replicaTick = 100 * time.Millisecond
	// flushPeriod is how exactly flush.ms is kept to.
	flushPeriod = 100 * time.Millisecond
	// checkpointPeriod is how often high watermarks and checkpoints are written.
	checkpointPeriod = 5 * time.Second
)

// tick ticks the replicas that wait for followers. Nothing in it waits for a disk: a log that stalls must not keep others from noticing that a follower lags.
func (h *localReplicas) tick() {
	tick := beat.New(replicaTick)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			tick.Again()
		case <-h.ctx.Done():
			return
		}
		h.ticks.Add(1)
		for p := range h.behind.take() {
			p.mu.Lock()
			p.mu.behind = false // until it turns out to be so still
			p.mu.Unlock()
			p.with(func(*replica.Replica) {})
		}
	}
}

// upkeep writes checkpoints, applies retention and forgets idle producers.
func (h *localReplicas) upkeep() {
	checkpoint, retention := time.NewTicker(checkpointPeriod), time.NewTicker(h.cfg.LogRetentionCheckInterval)
	defer checkpoint.Stop()
	defer retention.Stop()
	round := h.cfg.ProducerIDExpirationCheckInterval
	producers, rounds := time.NewTicker(round), int((h.cfg.ProducerIDExpiration+round-1)/round)
	defer producers.Stop()
	h.expireSetAside() // a process may not live until the first check
	for {
		select {
		case <-checkpoint.C:
			h.checkpoint()
			h.syncHardened()
		case <-retention.C:
			h.retain(h.partitions())
			h.expireSetAside()
		case <-producers.C:
			for _, p := range h.partitions() {
				p.log.ExpireProducers(rounds)
			}
		case <-h.ctx.Done():
			return
		}
	}
}

// flush syncs the logs of topics that set flush.ms.
func (h *localReplicas) flush() {
	tick := beat.New(flushPeriod)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			tick.Again()
		case <-h.ctx.Done():
			return
		}
		for p := range h.flushed.take() {
			if p.flushDue(time.Now().UnixMilli()) {
				_ = p.log.Flush() // a failure is told to failed
			}
		}
	}
}

// flushLater has flush look at the replica, if its topic sets flush.ms.
func (p *localReplica) flushLater() {
	if p.mu.flushMillis > 0 {
		p.host.flushed.add(p)
	}
}

// flushDue says whether the log is to be flushed at now, for flush.ms.
func (p *localReplica) flushDue(now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed || p.mu.flushMillis == 0 {
		return false
	}
	if p.flushLater(); now-p.mu.flushed < p.mu.flushMillis {
		return false
	}
	p.mu.flushed = now
	return true
}

// retain removes old records. It is called once every LogRetentionCheckInterval.
func (h *localReplicas) retain(all []*localReplica) {
	for _, p := range all {
		p.retain(time.Now().UnixMilli())
		if p.log.LogStart() == p.log.LEO() {
			_ = p.log.Shrink() // a failure that lasts is told to failed
		}
	}
}

// checkpoint saves what makes the next start quick, and the high watermarks.
func (h *localReplicas) checkpoint() {
	for p := range h.used.take() {
		p.used.Store(false)
		if err := p.log.Checkpoint(); err != nil && !errors.Is(err, partition.ErrClosed) && p.log.Err() == nil {
			h.log.Warn("a checkpoint failed", "topic", p.topic, "partition", p.key.Index, "err", err)
		}
		p.log.LastStable(p.highWatermark()) // by which the log forgets the transactions that have ended
	}
	if h.moved.Swap(false) {
		h.saveWatermarks()
	}
}

// shrink has the logs give back the room that they can do without.
func (h *localReplicas) shrink() {
	for _, p := range h.partitions() {
		_ = p.log.Shrink() // a failure that lasts is told to failed
	}
}
