// Package tokenbucket limits rates. It reads no clock and takes no lock.
package tokenbucket

// Bucket is a token bucket that gains rate tokens a second, and holds those of window seconds at most. Each call names
// the rate, which must be positive. Times are seconds on any clock. The zero value is full.
type Bucket struct {
	missing float64 // the tokens that the bucket lacked at its last use; more than its capacity if it is in debt
	rate    float64 // of the last use
	at      float64 // the time of the last use
}

// Use takes tokens, on credit if there are too few, and returns the seconds until the debt is paid. A negative amount
// gives tokens back.
func (b *Bucket) Use(now, amount, rate, window float64) (pause float64) {
	b.missing = max(b.missingAt(now)+amount, 0)
	b.rate = rate
	b.at = max(now, b.at)
	return max(b.missing/rate-window, 0)
}

// Take takes tokens only if there are enough, and reports whether it did.
func (b *Bucket) Take(now, amount, rate, window float64) bool {
	after := *b
	if after.Use(now, amount, rate, window) > 0 {
		return false
	}
	*b = after
	return true
}

// Resize changes the rate as of the last use, and keeps the tokens or the debt. Without it, a new rate keeps the
// number of missing tokens, so that a burst at a high rate becomes a long debt at a low one.
func (b *Bucket) Resize(rate, window float64) {
	if b.rate == 0 {
		return // unused, and full at any rate
	}
	b.missing += (rate - b.rate) * window
	b.rate = rate
}

// Full reports whether the bucket is as good as new.
func (b *Bucket) Full(now float64) bool { return b.missingAt(now) == 0 }

func (b *Bucket) missingAt(now float64) float64 { return max(b.missing-max(now-b.at, 0)*b.rate, 0) }
