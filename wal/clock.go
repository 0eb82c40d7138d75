package wal

import "time"

// rewindMillis is how far the clock must have gone back for an append to begin a new segment. A segment's age is that
// of its last append. If the clock is set back by a day, one more append to the same segment would date all its records
// a day earlier, and retention could delete them too soon.
const rewindMillis = 60_000

// now returns the time in Unix milliseconds, by Config.Clock if that is set.
func (l *Log) now() int64 {
	if l.clock != nil {
		return l.clock.Now()
	}
	return time.Now().UnixMilli()
}

// cachedClock is a cheaper Log.now for appends. time.Now reads both the wall clock and the monotonic clock, and
// time.Since only the latter. So cachedClock reads the wall clock once a second, and adds the time that has passed
// since.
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
