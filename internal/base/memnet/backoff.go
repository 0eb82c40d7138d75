package memnet

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// As in Linux, the pause before a retransmission doubles from retransmitFirst, or from synFirst for a dial, up to
// retransmitMax.
const (
	retransmitFirst = 200 * time.Millisecond
	synFirst        = time.Second
	retransmitMax   = 2 * time.Minute
)

// BackOff makes later partitions end as they do on a kernel's TCP. Bytes and dials that a partition has held back go on
// only at their next retransmission, which may be as far away as the partition was long. New connections, and those
// that were idle, work at once.
func (n *Network) BackOff() { n.backOff.Store(true) }

// untilRetransmission returns the time until something that was first sent at since is sent again.
func untilRetransmission(since time.Time, first time.Duration) time.Duration {
	left := -time.Since(since)
	backoff := retry.Backoff{First: first, Max: retransmitMax}
	for attempt := 1; left <= 0; attempt++ {
		left += backoff.Delay(attempt)
	}
	return left
}

// awaitRetransmissionLocked keeps one direction of a connection stalled after a partition, until the bytes that were
// held back are sent again.
func (h *halfConn) awaitRetransmissionLocked() {
	h.stalled = true
	if h.retransmit != nil {
		return
	}
	h.retransmit = time.AfterFunc(untilRetransmission(h.stalledWriteAt, retransmitFirst), func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.retransmit = nil
		if !h.partitioned {
			h.stalled = false
			h.stalledWriteAt = time.Time{}
			h.changedLocked()
		}
	})
}
