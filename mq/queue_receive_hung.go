package mq

import (
	"context"
	"time"
)

// Without a HandlerTimeout, nothing tells a handler that hangs from a long job. So a receiver warns of a slow handler
// only if the brokers say that other messages wait for it, or after a very long time.

const (
	// slowHandlerAge is the age from which a handler is slow, and how often the receiver then asks the brokers.
	slowHandlerAge = time.Minute
	// hungHandlerAge is the age from which a handler gets a warning although it holds up nothing.
	hungHandlerAge = time.Hour
	// hungWarningPeriod spaces a receiver's warnings.
	hungWarningPeriod = 10 * time.Minute
	// diagnosisTimeout bounds the requests that only serve a warning. They end before their own failures are logged.
	diagnosisTimeout = 3 * time.Second
)

// watchHandlersLocked looks for slow handlers, if that is due.
func (r *receiver) watchHandlersLocked(now int64) {
	exempt := r.cfg.HandlerTimeout > 0 || r.cfg.onlyForwards() // a gateway forwards messages, and runs no jobs
	if exempt || now < r.watchHandlersAt {
		return
	}

	var oldest *lease
	slowSince := now - slowHandlerAge.Microseconds()
	allSlow := true
	for l := range r.core.Running() {
		allSlow = allSlow && l.HandedOutAt() <= slowSince
		if oldest == nil || l.HandedOutAt() < oldest.HandedOutAt() {
			oldest = leaseOf(l)
		}
	}
	r.watchHandlersAt = now + slowHandlerAge.Microseconds()
	if oldest == nil {
		return
	}
	if oldest.HandedOutAt() > slowSince {
		r.watchHandlersAt = oldest.HandedOutAt() + slowHandlerAge.Microseconds()
		return
	}

	age := micros(now - oldest.HandedOutAt())
	takesNoMore := allSlow && !r.core.HasIdleHandler()
	// This cannot race with wg.Wait, since wg counts the session that holds the lease.
	r.wg.Go(func() { r.warnOfSlowHandler(oldest, age, takesNoMore) })
}

// warnOfSlowHandler logs a handler if it holds up other messages. takesNoMore says that the receiver stands still.
func (r *receiver) warnOfSlowHandler(l *lease, age time.Duration, takesNoMore bool) {
	ctx, cancel := context.WithTimeout(r.ctx, diagnosisTimeout)
	defer cancel()
	info, err := r.q.Info(ctx)

	mayHaveReady := err != nil || (info.Ready > 0 && !info.Paused) // Info always fails on Apache Kafka
	holdsUp := (takesNoMore && mayHaveReady) || info.Blocked > 0   // Blocked includes the messages behind another of their key
	if r.ctx.Err() != nil || (!holdsUp && age < hungHandlerAge) {
		return
	}

	attrs := l.attrs("for", age.Round(time.Second))
	if err == nil {
		attrs = append(attrs, "waiting", info.Ready+info.Blocked)
	}
	const cure = "set QueueConfig.HandlerTimeout to the longest time that a job may take; raise Concurrency if jobs are this long"
	r.log.Warn("a handler has not returned, and may hang", append(attrs, "cure", cure)...)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.watchHandlersAt = r.now() + hungWarningPeriod.Microseconds()
}
