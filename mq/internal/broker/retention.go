package broker

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
)

// retainSoon has retention applied to a log that has grown by a segment. It may be called under the replica's mutex.
func (h *localReplicas) retainSoon(p *localReplica) {
	h.grown.Lock()
	h.grown.logs = append(h.grown.logs, p)
	h.grown.Unlock()
	wake.Up(h.wakeRetention)
}

// retainGrown applies retention as logs grow: while records pour in, those that are too many do not wait for the next check.
func (h *localReplicas) retainGrown() {
	for {
		select {
		case <-h.wakeRetention:
		case <-h.ctx.Done():
			return
		}
		h.grown.Lock()
		logs := h.grown.logs
		h.grown.logs = nil
		h.grown.Unlock()
		for _, p := range logs {
			p.retain(time.Now().UnixMilli())
		}
	}
}

// retain removes old records, if the topic's policy is to.
func (p *localReplica) retain(nowMillis int64) {
	p.mu.Lock()
	retains := p.mu.retains && !p.mu.closed
	hw, _ := p.mu.core.HighWatermark()
	p.mu.Unlock()
	if !retains {
		return
	}
	start, err := p.log.ApplyRetention(nowMillis, hw)
	if err != nil {
		if !errors.Is(err, partition.ErrClosed) {
			p.host.log.Warn("retention failed", "topic", p.topic, "partition", p.key.Index, "err", err)
		}
		return
	}
	p.with(func(c *replica.Replica) { c.SetLogStart(start) })
}
