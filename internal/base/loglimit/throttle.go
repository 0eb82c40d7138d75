package loglimit

import (
	"cmp"
	"maps"
	"sync"
	"time"
)

// keysMax bounds the memory of a Throttle whose keys come from outside, such as the names of hosts.
const keysMax = 1024

// Throttle lets a warning pass once a minute. It is for a lasting condition that the caller meets with every request,
// of which [Wrap] would pass several lines. The zero value is ready, and safe for concurrent use.
type Throttle struct {
	// Period replaces the minute, unless it is 0.
	Period time.Duration

	mu       sync.Mutex
	passedAt map[string]time.Time
}

// Due reports whether to log now. If so, it returns false for the next period.
func (t *Throttle) Due() bool { return t.DueFor("") }

// DueFor is Due with a period of its own for each key. At most keysMax keys pass within a period.
func (t *Throttle) DueFor(key string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	period := cmp.Or(t.Period, window)
	if at, known := t.passedAt[key]; known && now.Sub(at) < period {
		return false
	}

	if len(t.passedAt) >= keysMax {
		maps.DeleteFunc(t.passedAt, func(_ string, at time.Time) bool { return now.Sub(at) >= period })
	}
	if len(t.passedAt) >= keysMax {
		return false
	}
	if t.passedAt == nil {
		t.passedAt = map[string]time.Time{}
	}
	t.passedAt[key] = now
	return true
}
