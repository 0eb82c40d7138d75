package limits

import (
	"sync"
	"time"
)

// Rate is a token bucket whose burst is one second's tokens.
type Rate struct {
	mu     sync.Mutex
	tokens float64
	at     time.Duration // the time of the last take
	begun  bool          // Take has been called
}

// Take takes one token, or returns false if there is none. now is a monotonic time.
func (r *Rate) Take(perSecond int, now time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tokens = min(r.tokens+float64(perSecond)*(now-r.at).Seconds(), float64(perSecond))
	if !r.begun {
		r.tokens = float64(perSecond)
	}
	r.at = now
	r.begun = true
	if r.tokens < 1 {
		return false
	}
	r.tokens--
	return true
}
