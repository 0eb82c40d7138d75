package replicahost

import (
	"sync/atomic"
	"time"
)

// HoldAppends makes every append that a leader begins from now on wait, until release is called or the lease ends.
// Appends under way and replication go on. release reports whether appends were still being held. HoldAppends returns
// nil if they are held already.
func (h *Host) HoldAppends(lease time.Duration) (release func() bool) {
	return h.services.backupPause.begin(lease)
}

// appendHold stops the leaders' appends while a backup chooses its offsets.
type appendHold struct {
	held atomic.Pointer[chan struct{}] // nil unless appends are held; the channel is closed at their release
}

func (h *appendHold) begin(lease time.Duration) (release func() bool) {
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

// wait waits while appends are held. It waits for one hold only, so that a series of holds cannot starve an append.
func (h *appendHold) wait() {
	if released := h.held.Load(); released != nil {
		<-*released
	}
}
