package api

import (
	"log/slog"
	"time"
)

// A deadline for each read and write would cost a timer operation for every request. Instead a connection notes the
// tick at which it began to wait, and one goroutine, the janitor, closes the connections that have waited too long.

// janitorPeriod is how often the janitor checks connections, and so the precision of the idle and stall limits.
const janitorPeriod = time.Second

// janitor closes the connections that are idle, do not authenticate in time, or stall in a request or a response.
func (s *Server) janitor() {
	t := s.cfg.Pace.New(janitorPeriod) // a ticker that an idle test cluster may slow down
	defer t.Stop()
	for {
		began := time.Now()
		slowedDown := s.cfg.Pace.Idle()
		select {
		case <-s.ctx.Done():
			return
		case <-t.C:
			t.Again()
		}
		now := s.ticks.Add(1)
		s.meter.sweep() // forgets the quota buckets that are full again
		s.evictSlowLogins(now)
		s.closeOverdue(now, slowedDown, time.Since(began))
	}
}

// evictSlowLogins closes the connections that have not authenticated within loginTimeMax.
func (s *Server) evictSlowLogins(now int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	openedBefore := now - int64(loginTimeMax/janitorPeriod)
	// Each call closes one connection.
	for s.evictLocked(openedBefore, "the client did not authenticate in time") {
	}
}

// closeOverdue closes the idle and the stalled connections. If a test cluster has slowedDown its timers,
// the last tick has lasted tickLength instead of janitorPeriod.
func (s *Server) closeOverdue(now int64, slowedDown bool, tickLength time.Duration) {
	// One tick is added, since a wait may have begun just before a tick.
	idleTicksMax := int64(s.cfg.IdleMax/janitorPeriod) + 1
	stallTicksMax := int64(s.cfg.StallMax/janitorPeriod) + 1
	skippedTicks := max(int64(tickLength/janitorPeriod)-1, 0)

	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.mu.conns {
		if slowedDown && c.lastFrame.Load() < now-1 { // no request has arrived during the long tick
			c.lastFrame.Add(-skippedTicks) // backdated, so that the whole tick counts as idle time
		}
		why, level := c.overdue(now, idleTicksMax, stallTicksMax)
		if why == "" {
			continue
		}
		if slowedDown && level == slog.LevelInfo { // a test that skips a week would log thousands of these
			level = slog.LevelDebug
		}
		s.cfg.Logger.Log(s.ctx, level, "connection closed", "remote", c.remote, "reason", why)
		c.close()
	}
}

// overdue returns why the connection should be closed, or "", and the level at which to log that. Times are in ticks.
func (c *conn) overdue(now, idleTicksMax, stallTicksMax int64) (why string, level slog.Level) {
	if t := c.writeSince.Load(); t != 0 && now-t > stallTicksMax {
		return "the client did not read a response in time", slog.LevelWarn
	}
	if t := c.frameSince.Load(); t != 0 && now-t > stallTicksMax {
		return "a request did not arrive in time", slog.LevelWarn
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	silentTicks := now - c.lastFrame.Load()
	inBackup := c.backup.Load() != nil // a backup is silent here while it reads from another broker
	if !c.hasCallsLocked() && silentTicks > idleTicksMax && !inBackup {
		return "idle", slog.LevelInfo
	}
	// owesOffsets marks a librdkafka producer that has sent AddOffsetsToTxn in its open transaction. If the group's
	// coordinator has left the cluster, that library waits forever, unless one of its connections closes.
	if len(c.mu.queue) == 0 && c.owesOffsets.Load() && silentTicks > offsetsTicks {
		return "librdkafka may be waiting for a group's former coordinator", slog.LevelInfo
	}
	return "", 0
}
