package replicahost

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
)

// HoldAppends makes every append that a leader begins from now on wait, until release is called or the lease ends.
// Appends under way and replication go on. release reports whether appends were still being held. HoldAppends returns
// nil if they are held already.
func (h *Host) HoldAppends(lease time.Duration) (release func() bool) {
	released := make(chan struct{})
	if !h.held.CompareAndSwap(nil, &released) {
		return nil
	}
	end := func() bool {
		held := h.held.CompareAndSwap(&released, nil)
		if held {
			close(released)
		}
		return held
	}
	timer := time.AfterFunc(lease, func() { end() })
	return func() bool {
		timer.Stop()
		return end()
	}
}

// awaitRelease waits while appends are held. It waits for one hold only, so no series of them stops an append for long.
func (h *Host) awaitRelease() {
	if released := h.held.Load(); released != nil {
		<-*released
	}
}

// Leadership returns the epoch in which the replica leads, and its high watermark. ok is false if it does not lead.
func (p *Replica) Leadership() (epoch int32, highWatermark int64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	role := p.mu.core.Role()
	highWatermark, _ = p.mu.core.HighWatermark()
	return role.Epoch, highWatermark, role.Kind == replicastate.Leader && !p.mu.closed
}
