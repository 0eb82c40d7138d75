package mqttcli

import (
	"context"
	"crypto/tls"
	"errors"
	"runtime"

	"github.com/vivarium-go/vivarium/mq/mqtt"
)

var (
	errPassword    = errors.New("unknown user or wrong password")
	errCertificate = errors.New("the client has no verified certificate with a common name")
	errClientID    = errors.New("no rule lets the user connect with this client id")
)

// logins checks passwords or, if there are no users, certificates.
type logins struct {
	users     map[string]hash
	rules     rules
	limitsIDs bool
	// decoy is hashed for an unknown user, so that the time of a refusal does not tell who exists.
	decoy hash
	// hashing bounds the processors that logins take from the broker in the same process.
	hashing chan struct{}
}

func newLogins(users map[string]hash, all rules) *logins {
	l := &logins{users: users, rules: all, limitsIDs: all.have(mayConnect), hashing: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))}
	for _, h := range users {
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
		err = l.checkPassword(ctx, c.User, string(c.Password))
	}
	if err == nil && l.limitsIDs && !l.rules.allow(subject{c.User, c.ClientID}, mayConnect, c.ClientID) {
		return errClientID
	}
	return err
}

func (l *logins) checkPassword(ctx context.Context, user, password string) error {
	select {
	case l.hashing <- struct{}{}:
		defer func() { <-l.hashing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	h, known := l.users[user]
	if !known {
		h = l.decoy
	}
	if !h.matches(password) || !known {
		return errPassword
	}
	return nil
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
