package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file stops the handler of a message that somebody has cancelled with Queue.Cancel. A shareSession is a
// receiver's session with one broker, and a lease is a message whose lock that session holds.
//
// A broker cannot call a receiver. Instead, each response of a vivarium broker lists the session's cancelled messages
// in a tagged field. But while all handlers are busy, the session's next request may be the renewal of its locks, a
// third of a lock's duration away. To hear of a cancellation sooner, the session polls: it sends a ShareAcknowledge
// that acknowledges nothing.

// cancelPollPeriod is how long a session that holds messages goes without a request.
const cancelPollPeriod = time.Second

// cancelPollDueLocked reports whether the session must poll now: it holds messages, has no request in flight, and has
// sent none for cancelPollPeriod. Two kinds of session never poll:
//   - One without sendsNotices. Its broker is Apache Kafka or an earlier release, and lists no cancellations.
//   - One of a gateway, which only forwards messages. It has no handler to stop, and may be one of thousands.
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
	cancelled, err := share.ParseReclaims(value) // the list has the same encoding as a list of reclaimed locks
	if err != nil {                              // the broker still finishes the messages when their handlers return
		return
	}
	for _, record := range cancelled {
		if l := s.leases[leaseKey{record.Part, record.Offset}]; l != nil {
			l.cancelLocked()
		}
	}
}

// cancelLocked acts on the cancellation of a message. If no handler has the message, it releases the lock, and the
// broker finishes the message. Otherwise it ends the handler's context, and keeps the lock while the handler runs. It
// then confirms the cancellation with a renewal of the lock, so that the broker stops listing the message.
func (l *lease) cancelLocked() {
	l.cancelled = true
	if l.state != leaseHandedOut {
		l.giveBackLocked()
		return
	}
	l.ctx.interrupt(ErrCancelled)
	// Only one renewal may be under way. If one is, its response lists the message again, which leads back here.
	if !l.renewalPending {
		l.renewLocked(share.Remark{Cancelled: true})
	}
}
