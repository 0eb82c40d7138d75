package mq

import (
	"context"
	"time"
)

// Without a HandlerTimeout, nothing tells a handler that hangs from a long job. So a receiver warns of a slow handler
// only if the brokers say that other messages wait for it, or after a very long time.
//
// A receiver has a group member for each priority, and each member has share sessions with brokers. A lease is a
// message whose lock a session holds. It is "handed out" while the program has it.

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

// watchHandlersLocked looks for slow handlers, if that is due. Sessions call it at each tick.
func (r *receiver) watchHandlersLocked(now time.Time) {
	exempt := r.q.cfg.HandlerTimeout > 0 || r.q.cfg.onlyForwards() // a gateway forwards messages, and runs no jobs
	if exempt || r.handedOut == 0 || now.Before(r.watchHandlersAt) {
		return
	}

	oldest, allSlow := r.oldestRunningLocked(now)
	r.watchHandlersAt = now.Add(slowHandlerAge)
	if oldest == nil {
		return
	}
	age := now.Sub(oldest.handedOutAt)
	if age < slowHandlerAge {
		r.watchHandlersAt = oldest.handedOutAt.Add(slowHandlerAge)
		return
	}

	takesNoMore := allSlow && r.idleHandlers == 0
	r.wg.Go(func() { r.warnOfSlowHandler(oldest, age, takesNoMore) }) // cannot race with wg.Wait: the caller counts in wg
}

// oldestRunningLocked returns the message whose handler has run longest, or nil, and whether all running handlers are
// slow.
func (r *receiver) oldestRunningLocked(now time.Time) (oldest *lease, allSlow bool) {
	allSlow = true
	for _, m := range r.members {
		for _, s := range m.sessions {
			for _, l := range s.leases {
				if l.state != leaseHandedOut || !l.keptAlive() { // a lock is kept alive while the program works on it
					continue
				}
				allSlow = allSlow && now.Sub(l.handedOutAt) >= slowHandlerAge
				if oldest == nil || l.handedOutAt.Before(oldest.handedOutAt) {
					oldest = l
				}
			}
		}
	}
	return oldest, allSlow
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
	r.q.c.cfg.Logger.Warn("a handler has not returned, and may hang", append(attrs, "cure", cure)...)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.watchHandlersAt = r.q.c.running().Now().Add(hungWarningPeriod) // running is the clock of the client's timeouts
}
