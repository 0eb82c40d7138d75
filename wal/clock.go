package wal

import "time"

// rewindMillis is how far the clock must have gone back for an append to begin a new segment. So a segment keeps the
// time of its last append by the clock as it was, and its records do not seem older or newer than they are.
const rewindMillis = 60_000

// now returns the time in Unix milliseconds.
func (l *Log) now() int64 {
	if l.clock != nil {
		return l.clock.Now()
	}
	return time.Now().UnixMilli()
}

// cachedClock returns wall time at half the cost of time.Now: for a second after reading the wall clock it reads only
// the monotonic clock.
type cachedClock struct {
	base time.Time
	ms   int64 // base in Unix milliseconds
}

func (c *cachedClock) now(l *Log) int64 {
	if l.clock != nil {
		return l.clock.Now()
	}
	d := time.Since(c.base)
	if c.ms != 0 && d < time.Second {
		return c.ms + d.Milliseconds()
	}
	c.base = time.Now()
	c.ms = l.now()
	return c.ms
}
