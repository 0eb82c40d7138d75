package mq

import (
	"context"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// A single failure is an ordinary event, which only a Logger hears of. A message that keeps failing gets a warning.

const (
	// failuresToWarn is the number of failures from which a message gets the warning, however short its waits are.
	failuresToWarn = 10
	// failureWarningPeriod spaces a receiver's warnings, since thousands of messages fail in an outage.
	failureWarningPeriod = time.Minute
)

// logFailureLocked logs a delivery that has failed. If it may have been the last one, the caller first waits for the
// broker's response, which carries the delivery limit that applied.
func (l *lease) logFailureLocked(v *verdict) {
	r := l.member.r
	if l.cancelled {
		return
	}
	if l.givenUp(v) {
		r.q.c.alerts.Warn("a message is given up", l.attrs("deliveries", l.deliveries, "err", v.failure)...)
		return
	}

	log := r.q.c.cfg.Logger
	waitsLong := v.waitDuration() >= retry.LastingAfter
	keepsFailing := l.deliveries >= failuresToWarn || (l.deliveries > 1 && waitsLong)
	warns := keepsFailing && time.Since(r.failureWarnedAt) >= failureWarningPeriod
	informs := log.Enabled(context.Background(), slog.LevelInfo) && !r.q.cfg.onlyForwards() // a gateway has no error to tell
	if !warns && !informs {
		return
	}

	attrs := l.attrs("deliveries", l.deliveries, "err", v.failure, "next try", time.Now().Add(v.waitDuration()))
	if !warns {
		log.Info("a message has failed, and is tried again", attrs...)
		return
	}
	r.failureWarnedAt = time.Now()
	log.Warn("a message keeps failing", append(attrs, "cure", "remove the cause, or cancel the message; Queue.Retrying lists all that fail")...)
}

// attrs returns the attributes that name the message in a log, followed by more.
func (l *lease) attrs(more ...any) []any {
	attrs := []any{"queue", l.member.r.q.cfg.Name, "message", l.String()}
	if l.id != "" {
		attrs = append(attrs, "id", l.id[:min(len(l.id), loggedIDBytesMax)])
	}
	return append(attrs, more...)
}

const loggedIDBytesMax = 200
