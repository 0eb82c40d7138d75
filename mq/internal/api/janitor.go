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
	t := s.cfg.Pace.New(janitorPeriod)
	defer t.Stop()
	idle := int64(s.cfg.IdleMax/janitorPeriod) + 1
	stall := int64(s.cfg.StallMax/janitorPeriod) + 1
	for {
		began := time.Now()
		idleMode := s.cfg.Pace.Idle()
		select {
		case <-s.ctx.Done():
			return
		case <-t.C:
			t.Again()
		}
		now := s.ticks.Add(1)
		s.meter.sweep()
		s.mu.Lock()
		for s.evictLocked(now-int64(loginTimeMax/janitorPeriod), "the client did not authenticate in time") {
		}
		for c := range s.mu.conns {
			if idleMode && c.lastFrame.Load() < now-1 { // a test's idle cluster skips ticks, which count as idle time too
				c.lastFrame.Add(min(0, 1-int64(time.Since(began)/janitorPeriod)))
			}
			if why, level := c.overdue(now, idle, stall); why != "" {
				if idleMode && level == slog.LevelInfo { // a test that skips a week would log thousands of these
					level = slog.LevelDebug
				}
				s.connLog.log(level, "connection closed", "remote", c.remote, "reason", why)
				c.close()
			}
		}
		s.mu.Unlock()
	}
}

// overdue returns why the connection should be closed, or "", and the level at which to log that.
func (c *conn) overdue(now, idle, stall int64) (why string, level slog.Level) {
	if t := c.writeSince.Load(); t != 0 && now-t > stall {
		return "an answer was not taken in time", slog.LevelWarn
	}
	if t := c.frameSince.Load(); t != 0 && now-t > stall {
		return "a request did not arrive in time", slog.LevelWarn
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.queue)+c.mu.sessionCalls == 0 && now-c.lastFrame.Load() > idle && c.backup.Load() == nil { // a backup may be reading from another broker
		return "idle", slog.LevelInfo
	}
	if len(c.mu.queue) == 0 && c.owesOffsets.Load() && now-c.lastFrame.Load() > offsetsTicks {
		return "librdkafka may be waiting for a group's former coordinator", slog.LevelInfo
	}
	return "", 0
}
