package limits

import (
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/tokenbucket"
)

// Rate is a token bucket whose burst is one second's tokens. It is safe for concurrent use.
type Rate struct {
	mu     sync.Mutex
	bucket tokenbucket.Bucket
}

// Take takes one token, or returns false if there is none. now is a monotonic time.
func (r *Rate) Take(perSecond int, now time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	const tokens, burstSeconds = 1, 1
	return r.bucket.Take(now.Seconds(), tokens, float64(perSecond), burstSeconds)
}
