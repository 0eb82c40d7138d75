package recipes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// reservationSpan bounds the slots that one write reserves, unless a single slot is longer.
	reservationSpan = 100 * time.Millisecond
	// latenessMin is the delay of a response that is tolerated however short the interval is.
	latenessMin = 50 * time.Millisecond
)

// RateLimiter lets one call pass in each interval, among all processes that use its path. It saves nothing up, so there
// is no burst after a pause. It lasts through outages and expired sessions, and lets nothing pass that the ensemble has
// not granted. Make one in each process, and keep it.
//
// The processes' clocks need not agree, only run at about the same rate: the dates come from the ensemble's leader. If
// that date jumps forward, as it may with a new leader, the slots that were reserved already can be given out once
// more.
//
// A call costs one read and one write, and both again if another process writes in between. Below an interval of 100 ms
// the callers that wait together in a process share a write. If writes take longer than the time between them, the
// rate is not reached, and processes near the leader get most of it.
type RateLimiter struct {
	// ACL is for the znodes made. Empty: zk.WorldACL(zk.PermAll).
	ACL []zk.ACL

	session   *SharedSession
	path      string
	interval  time.Duration
	roundTrip time.Duration // of the last write; owned by serve

	mu struct {
		sync.Mutex
		waiters []chan error // in the order of arrival; each has capacity 1
		serving bool         // serve is running
	}
}

// NewRateLimiter makes a RateLimiter at path. For 10 calls a second, interval is time.Second/10. If processes differ in
// it, as during a deploy, each call uses up its own process's interval.
func NewRateLimiter(session *SharedSession, path string, interval time.Duration) *RateLimiter {
	return &RateLimiter{session: session, path: path, interval: interval}
}

// Wait returns nil when the caller may go on. The callers of one process pass in the order of their arrival, and
// processes take turns. A slot is lost if nobody in its process waits for it any more. Wait fails when ctx ends, or
// with an error that a retry cannot cure, such as a denying ACL or zk.ErrClosed.
func (l *RateLimiter) Wait(ctx context.Context) error {
	return wrapError("wait for", l.path, l.wait(ctx))
}

func (l *RateLimiter) wait(ctx context.Context) error {
	if l.interval <= 0 {
		return fmt.Errorf("%w: the interval is %v, and must be positive", zk.ErrBadArguments, l.interval)
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	passed := make(chan error, 1)
	l.mu.Lock()
	l.mu.waiters = append(l.mu.waiters, passed)
	if !l.mu.serving {
		l.mu.serving = true
		go l.serve(l.session.lifetime)
	}
	l.mu.Unlock()

	select {
	case err := <-passed:
		return err
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.waiters = slices.DeleteFunc(l.mu.waiters, func(other chan error) bool { return other == passed })
	return ctx.Err()
}

// serve reserves slots and hands them out, until nobody waits. It has one reservation at a time, and no caller's
// context. So callers that give up neither push the other processes' slots back, nor break off the write.
func (l *RateLimiter) serve(ctx context.Context) {
	for slots := l.demand(); slots > 0; slots = l.demand() {
		var next time.Time
		err := l.session.repeat(ctx, func(c *zk.Client) (err error) {
			next, err = l.reserve(ctx, c, time.Duration(slots)*l.interval)
			return err
		})
		for range slots {
			if retry.Sleep(ctx, time.Until(next)) != nil {
				err = zk.ErrClosed
			}
			l.releaseFirst(err)
			next = next.Add(l.interval)
		}
	}
}

// demand returns how many slots to reserve. If that is none, serve must end.
func (l *RateLimiter) demand() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.serving = len(l.mu.waiters) > 0
	return min(len(l.mu.waiters), max(1, int(reservationSpan/l.interval)))
}

func (l *RateLimiter) releaseFirst(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.waiters) > 0 {
		l.mu.waiters[0] <- err
		l.mu.waiters = l.mu.waiters[1:]
	}
}

// reserve takes the next free span of time, and returns when it begins. A write with an unknown outcome can only waste
// a span, so reserve is safe to repeat.
func (l *RateLimiter) reserve(ctx context.Context, c *zk.Client, span time.Duration) (time.Time, error) {
	for {
		data, stat, err := c.Get(ctx, l.path)
		if errors.Is(err, zk.ErrNoNode) {
			if err = ensurePath(ctx, c, l.path, l.ACL); err == nil {
				continue
			}
		}
		if err != nil {
			return time.Time{}, err
		}
		last, err := parseReservation(data)
		if err != nil {
			return time.Time{}, err
		}

		own := reservation{since: stat.Mtime, taken: last.delay(stat.Mtime) + last.span, span: span}
		sentAt := time.Now()
		stat, err = c.Set(ctx, l.path, own.encode(), stat.Version)
		if errors.Is(err, zk.ErrBadVersion) {
			continue
		}
		if err != nil {
			return time.Time{}, err
		}

		// The delay counts from the response, so a late one would move the span into another process's. Where all
		// responses are slow, they shift all spans alike.
		tolerated := max(l.interval/2, latenessMin) + 2*l.roundTrip
		l.roundTrip = time.Since(sentAt)
		if l.roundTrip <= tolerated {
			return time.Now().Add(own.delay(stat.Mtime)), nil
		}
	}
}

// reservation is the data of a RateLimiter's znode: its three fields in decimal. The writer cannot know the date that
// the leader will give to its write. So it stores what came before, and everybody derives the start from the mtime.
type reservation struct {
	since int64         // the mtime of the previous write, in ms
	taken time.Duration // how far beyond since the earlier reservations reach
	span  time.Duration // the length of this one
}

// delay returns how long after its write at mtime the reservation begins. A date that has gone back counts as no time.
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
