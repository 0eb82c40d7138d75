package recipes

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// reservation is the data of a RateLimiter's znode: its three fields in decimal. The writer cannot know the mtime that
// the leader will give to its write. So it stores what came before, and every reader derives the start from the mtime.
type reservation struct {
	since int64         // the mtime of the previous write, in ms
	taken time.Duration // how far beyond since the earlier reservations reach
	span  time.Duration // the length of this one
}

// delay returns how long after its write at mtime the reservation begins. If the leader's clock has gone back, no time
// counts as elapsed.
func (r reservation) delay(mtime int64) time.Duration {
	elapsed := time.Duration(max(0, mtime-r.since)) * time.Millisecond
	return max(0, r.taken-elapsed)
}

func (r reservation) encode() []byte { return fmt.Appendf(nil, "%d %d %d", r.since, r.taken, r.span) }

func parseReservation(data []byte) (r reservation, _ error) {
	if len(data) == 0 {
		return r, nil
	}
	if _, err := fmt.Sscanf(string(data), "%d %d %d", &r.since, &r.taken, &r.span); err != nil {
		return r, fmt.Errorf("%w: the znode holds %.40q: give the RateLimiter a path of its own", zk.ErrBadArguments, data)
	}
	return r, nil
}

// limiterZnode is one version of a RateLimiter's znode.
type limiterZnode struct {
	path    string
	version int32
	mtime   int64         // in ms, on the leader's clock
	backlog time.Duration // how far beyond mtime the reservations reach
}

func readLimiterZnode(ctx context.Context, c *zk.Client, path string) (limiterZnode, error) {
	data, stat, err := c.Get(ctx, path)
	if err != nil {
		return limiterZnode{}, err
	}
	last, err := parseReservation(data)
	if err != nil {
		return limiterZnode{}, err
	}
	return limiterZnode{path: path, version: stat.Version, mtime: stat.Mtime, backlog: last.delay(stat.Mtime) + last.span}, nil
}

// reserve takes the next free span of time, and returns when the span begins. It fails with zk.ErrBadVersion if the
// znode has changed since it was read.
func (z limiterZnode) reserve(ctx context.Context, c *zk.Client, span time.Duration) (time.Time, clockReading, error) {
	own := reservation{since: z.mtime, taken: z.backlog, span: span}
	sentAt := time.Now()
	stat, err := c.Set(ctx, z.path, own.encode(), z.version)
	if err != nil {
		return time.Time{}, clockReading{}, err
	}
	now := time.Now()
	return now.Add(own.delay(stat.Mtime)), clockReading{mtime: stat.Mtime, at: now, roundTrip: now.Sub(sentAt)}, nil
}

// readingAgeMax is how long a clockReading is trusted to say that a slot is not free yet. Clocks drift apart.
const readingAgeMax = time.Minute

// clockReading relates the leader's clock to this process's monotonic clock. A read does not tell the leader's time,
// but a write does. Readings only decide when to reserve: a wrong one can waste slots, but never exceeds the rate.
type clockReading struct {
	mtime     int64     // of a write, in ms
	at        time.Time // when its response arrived; zero: there has been no write
	roundTrip time.Duration
}

// localTime estimates when the reservations of a znode end, which reach backlog beyond its mtime. It returns false if
// that needs a new reading.
func (r clockReading) localTime(mtime int64, backlog time.Duration) (_ time.Time, known bool) {
	now := time.Now()
	if backlog == 0 {
		return now, true
	}
	if r.at.IsZero() {
		return time.Time{}, false
	}

	writtenAt := r.at.Add(time.Duration(mtime-r.mtime) * time.Millisecond)
	end := writtenAt.Add(backlog)
	leaderJumped := writtenAt.Sub(now) > r.roundTrip+time.Millisecond // the write seems to lie in the future
	isRecent := now.Sub(r.at) < readingAgeMax && !leaderJumped
	return end, isRecent || !end.After(now)
}

// leaderClock keeps the latest reading of all the limiters of a SharedSession.
type leaderClock struct {
	mu      sync.Mutex
	reading clockReading
}

func (l *leaderClock) latest() clockReading {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reading
}

func (l *leaderClock) record(r clockReading) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reading = r
}
