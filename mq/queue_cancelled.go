package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Each response of a vivarium broker lists the cancelled messages that the session holds. A session whose handlers are
// all busy may send nothing for a third of a lock's duration, so it polls with empty acknowledgements.

// cancelPollPeriod is how long a session that holds messages goes without a request.
const cancelPollPeriod = time.Second

// cancelPollDueLocked reports whether the session is to ask for cancellations. A receiver that only forwards messages
// has no handler to stop, and may be one of thousands, so it learns of them when it renews its locks.
func (s *shareSession) cancelPollDueLocked() bool {
	if len(s.leases) == 0 || s.pendingFetch != nil || s.pendingAck != nil {
		return false
	}
	polls := s.sendsNotices && !s.r.q.cfg.onlyForwards()
	return polls && s.r.q.c.running().Since(s.lastSentAt) >= cancelPollPeriod
}

// applyCancellationsLocked acts on the value of wire.CancelledTag, which is empty if the response lacks the tag.
func (s *shareSession) applyCancellationsLocked(value []byte) {
	if len(value) == 0 {
		return
	}
	cancelled, err := share.ParseReclaims(value)
	if err != nil { // the broker still finishes the messages when their handlers return
		return
	}
	for _, record := range cancelled {
		if l := s.leases[leaseKey{record.Part, record.Offset}]; l != nil {
			l.cancelLocked()
		}
	}
}

// cancelLocked gives a cancelled message back, or ends the context of its handler and tells the broker so.
func (l *lease) cancelLocked() {
	l.cancelled = true
	if l.state != leaseHandedOut {
		l.giveBackLocked()
		return
	}
	l.ctx.interrupt(ErrCancelled)
	if !l.renewing { // otherwise the response to that renewal lists the message again
		l.renewLocked(share.Remark{Cancelled: true})
	}
}
