package queuehost

import (
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A mover rewrites its log in slices, so that the bytes of ended messages leave the disk (core/delay/rewrite.go). This
// file decides whether the next slice may move. It waits:
//
//   - until the log is trimmed behind the previous slice, so that no replica's disk grows by more than a slice;
//   - while the disk has no room, and the broker's HealthDetails then say that erasure is late. A log that is
//     mostly delivered does not wait for room, since only its rewrite can free the disk;
//   - in the mover's first minute, since a cluster that starts may have too few replicas in sync;
//   - while the clock has jumped ahead unconfirmed. After a correction, the moved messages would be due too early. So
//     even a log that is mostly delivered waits then.

const (
	// rewriteRetryMillis is how often a mover looks again at a rewrite that waits.
	rewriteRetryMillis = 60_000
	// rewriteHeadroomBytes is the free space that a slice leaves to other writes.
	rewriteHeadroomBytes = 32 << 20
)

// paceRewrite holds the rewrite or lets it go on, and returns when to call it again. It follows trim.
func (m *mover) paceRewrite(now int64) (wakeAt int64) {
	reading := m.s.cfg.Clock.Read()
	hasJumped := reading.Safe < reading.Expiry // for ten minutes at most
	wholeBytes := m.Schedule.WholeMoveBytes()
	isTight := wholeBytes > 0 && !m.hasRoomToMove(wholeBytes)
	m.Schedule.MoveInSlices(isTight || hasJumped) // only slices can be held

	dueAt := m.Schedule.RewriteAt()
	isDue := now >= dueAt
	lacksRoom := isDue && !isTight && !m.hasRoomToMove(m.Schedule.SliceBytes())
	m.status.erasureIsLate.Store(lacksRoom)

	isTooEarly := hasJumped || reading.Steady-m.startedAt < rewriteRetryMillis || reading.Safe < dueAt
	mustRetry := lacksRoom || (isDue && isTooEarly)
	m.Schedule.HoldRewrite(mustRetry || m.trimmedTo < m.Schedule.MovedTo()) // trim has its own alarm
	if mustRetry {
		return now + rewriteRetryMillis
	}
	return share.Never
}

// hasRoomToMove reports whether the disk can take a copy of so many bytes, even if all partitions make one at once.
func (m *mover) hasRoomToMove(bytes int64) bool {
	_, partitions, _ := m.s.cfg.Cluster.Image().Topic(delay.Topic)
	return m.log.WhyFull(backend.AcksOwn) == "" && m.log.HasRoom(bytes*int64(partitions)+rewriteHeadroomBytes)
}

// DescribeLateErasure returns a warning if a rewrite waits for free space, or else "".
func (s *Service) DescribeLateErasure() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, status := range s.mu.moverStatuses {
		if status.erasureIsLate.Load() {
			return fmt.Sprintf("erasure is late: delivered or cancelled messages stay in %s, since a disk has no room to move the waiting ones; free some space",
				delay.Topic)
		}
	}
	return ""
}
