package api

import (
	"slices"
	"sync"
	"time"
)

// fallbackWindow is the time within which a client tries its other mechanisms.
const fallbackWindow = 2 * time.Second

// lastRefusal recognizes a client that tries one password by several mechanisms, as the AMQP and STOMP gateways must.
// Those attempts are one refused login. A second attempt by the same mechanism is another.
type lastRefusal struct {
	mu           sync.Mutex
	at           time.Time
	host, reason string // the reason names the user
	mechanisms   []string
}

// note records a refusal, and reports whether it belongs to the login that was refused last.
func (l *lastRefusal) note(host, mechanism, reason string) (sameLogin bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	sameClient := host == l.host && reason == l.reason
	sameLogin = sameClient && time.Since(l.at) < fallbackWindow && !slices.Contains(l.mechanisms, mechanism)
	if !sameLogin {
		l.at = time.Now()
		l.host = host
		l.reason = reason
		l.mechanisms = nil
	}
	l.mechanisms = append(l.mechanisms, mechanism)
	return sameLogin
}
