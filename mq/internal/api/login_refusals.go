package api

import (
	"slices"
	"sync"
	"time"
)

// fallbackWindow is the time within which a client tries its other mechanisms.
const fallbackWindow = 2 * time.Second

// lastRefusal keeps one wrong password from counting as several refused logins. The AMQP and STOMP gateways do not know
// which SASL mechanism a user has, so they try the password with one after the other. Refusals of the same host and
// user within fallbackWindow count as one login, until a mechanism comes a second time.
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
