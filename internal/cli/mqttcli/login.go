package mqttcli

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/hashing"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

var (
	errPassword    = errors.New("unknown user or wrong password")
	errCertificate = errors.New("the client has no verified certificate with a common name")
	errClientID    = errors.New("no rule lets the user connect with this client id")
)

// logins authenticates MQTT clients by password or, if the command's configuration file has no users, by certificate.
// Password hashing is expensive, so a login first takes a slot of its remote host, and then a global slot. One host
// thus cannot starve the others.
type logins struct {
	users              map[string]hash
	rules              rules
	restrictsClientIDs bool // the file has "connect" rules
	// decoy is hashed for an unknown user, so that the time of a refusal does not tell who exists.
	decoy hash
	// globalSlots bounds the MQTT logins that wait in hashing.Do, so that they do not crowd out other gateways' logins.
	globalSlots chan struct{}

	mu    sync.Mutex
	hosts map[string]*hostLimiter // of the hosts whose passwords wait or are being checked
}

// hostLimiter is the semaphore of one remote host.
type hostLimiter struct {
	slots  chan struct{}
	logins int // a reference count: the logins that hold or await a slot
}

func newLogins(users map[string]hash, all rules) *logins {
	l := &logins{users: users, rules: all, restrictsClientIDs: all.have(mayConnect), globalSlots: make(chan struct{}, hashing.Max())}
	l.hosts = map[string]*hostLimiter{}
	for _, h := range users { // the decoy costs as much as the most expensive real hash
		if h.iterations > l.decoy.iterations {
			l.decoy = hash{iterations: h.iterations, salt: h.salt}
		}
	}
	return l
}

func (l *logins) authenticate(ctx context.Context, c *mqtt.Login) (err error) {
	if len(l.users) == 0 {
		c.User, err = commonName(c.TLS)
	} else {
		err = l.checkPassword(ctx, c.Address, c.User, string(c.Password))
	}
	if err != nil {
		return err
	}
	if l.restrictsClientIDs && !l.rules.allow(subject{c.User, c.ClientID}, mayConnect, c.ClientID) {
		return errClientID
	}
	return nil
}

// enter returns the semaphore of an address's host. The caller must call leave when its login is done.
func (l *logins) enter(address string) (slots chan struct{}, leave func()) {
	host, _, _ := net.SplitHostPort(address) // addresses without a port count as one host
	l.mu.Lock()
	defer l.mu.Unlock()
	limiter := l.hosts[host]
	if limiter == nil {
		limiter = &hostLimiter{slots: make(chan struct{}, cap(l.globalSlots))}
		l.hosts[host] = limiter
	}
	limiter.logins++
	return limiter.slots, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		limiter.logins--
		if limiter.logins == 0 {
			delete(l.hosts, host)
		}
	}
}

func (l *logins) checkPassword(ctx context.Context, address, user, password string) error {
	hostSlots, leave := l.enter(address)
	defer leave()
	for _, semaphore := range []chan struct{}{hostSlots, l.globalSlots} {
		select {
		case semaphore <- struct{}{}:
			defer func() { <-semaphore }()
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	h, known := l.users[user]
	if !known {
		h = l.decoy
	}
	return hashing.Do(ctx, func() error {
		if !h.matches(password) || !known {
			return errPassword
		}
		return nil
	})
}

func commonName(state *tls.ConnectionState) (string, error) {
	if state == nil || len(state.VerifiedChains) == 0 || state.VerifiedChains[0][0].Subject.CommonName == "" {
		return "", errCertificate
	}
	return state.VerifiedChains[0][0].Subject.CommonName, nil
}

func (all rules) authorize(c *mqtt.ClientInfo, action mqtt.Action, topic string) bool {
	wanted := maySubscribe
	if action == mqtt.Publish {
		wanted = mayPublish
	}
	return all.allow(subject{c.User, c.ID}, wanted, topic)
}
