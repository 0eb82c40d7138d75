package console

import (
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file says why a listed message waits. The brokers report only its last error and the limits of its key.

// explained returns a list of the queue's messages whose Reasons also have what the console knows.
func (q *queueRow) explained(list messages) messages {
	return func(yield func(*mq.ListedMessage, error) bool) {
		for m, err := range list {
			if err == nil {
				m.Reason = q.reasonOf(m, time.Now())
			}
			if !yield(m, err) {
				return
			}
		}
	}
}

func (q *queueRow) reasonOf(m *mq.ListedMessage, now time.Time) string {
	if m.State != mq.StateReady && m.State != mq.StateBlocked && m.State != mq.StateRetrying {
		return m.Reason
	}

	own := m.Reason
	if own == "" {
		own = unreportedReason(m)
	}
	standstill := q.standstill()
	if standstill != "" { // no key has a turn
		own = strings.TrimPrefix(strings.TrimPrefix(own, share.ReasonTurn), "; ")
	}
	parts := []string{standstill, own, expiryOf(m, now)}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), "; ")
}

// standstill says why the queue delivers nothing, or returns "".
func (q *queueRow) standstill() string {
	switch {
	case q.Paused:
		return "the queue is paused"
	case q.Receivers == 0 && q.Problem == "":
		return "the queue has no receiver"
	}
	return ""
}

func unreportedReason(m *mq.ListedMessage) string {
	switch {
	case m.State == mq.StateRetrying && m.Deliveries == 0: // a postponed delivery does not count
		return "its handler has postponed it"
	case m.State == mq.StateRetrying:
		return "it was postponed, or its error is not known"
	case m.State != mq.StateBlocked:
		return ""
	case m.Replace:
		return "waits for an older version, an earlier message of its key, or a transaction"
	case len(m.Key) > 0:
		return "waits for an earlier message of its key, or for a transaction"
	}
	return "waits for a transaction to end"
}

func expiryOf(m *mq.ListedMessage, now time.Time) string {
	if m.TTL == 0 {
		return ""
	}
	if left := m.Timestamp.Add(m.TTL).Sub(now); left > 0 {
		return "expires in " + formatDuration(left)
	}
	return "has expired, and will not run"
}
