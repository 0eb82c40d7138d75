package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
)

// On a listener with TLS or SASL, no request reaches a handler before the client has authenticated. A connection's
// principal is set once, and never changes.
//  1. handshake runs the TLS handshake. Without SASL, the client's certificate names the principal.
//  2. SaslHandshake chooses the mechanism.
//  3. SaslAuthenticate requests carry the mechanism's messages, until it names the user or fails.
//  4. A client whose login expires must repeat steps 2 and 3, as the same user.

// The limits for a client that has not authenticated. It uses none of the budgets that other connections wait for.
const (
	loginTimeMax     = 10 * time.Second
	loginBytesMax    = frameStepBytes // of one request
	loginRequestsMax = 32
	// loginFailurePause delays the response to a failed login (connection.failed.authentication.delay.ms).
	loginFailurePause = 100 * time.Millisecond
)

// refusedLogin is the error that ends a connection whose credentials or mechanism the broker has refused. It wraps no
// error, because a hook's network error must not look like one of the socket.
type refusedLogin string

func (e refusedLogin) Error() string { return string(e) }

// errRefusedAgain ends a connection whose refusal is already logged and counted. A gateway tries one password by
// several mechanisms, and those attempts count as one login.
var errRefusedAgain = errors.New("the login is refused by another mechanism too")

// refuseLogin counts a refused login, and returns its error.
func (s *Server) refuseLogin(format string, args ...any) error {
	s.refusedLogins.Add(1)
	return refusedLogin(fmt.Sprintf(format, args...))
}

// RefusedLogins returns how many logins the server has refused, by SASL or by certificate.
func (s *Server) RefusedLogins() int64 { return s.refusedLogins.Load() }

// watchPasswords calls closeWithdrawn until the server ends. The janitor, the goroutine that closes idle and stalled
// connections, cannot do that, because checking a password may read a slow file.
func (s *Server) watchPasswords(l *Listener) {
	t := s.cfg.Pace.New(janitorPeriod)
	defer t.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-t.C:
			t.Again()
			s.closeWithdrawn(l)
		}
	}
}

// closeWithdrawn closes a listener's connections whose passwords have been deleted or replaced since their login.
func (s *Server) closeWithdrawn(l *Listener) {
	var withPasswords []*conn
	s.mu.Lock()
	for c := range s.mu.conns {
		if c.listenerConfig == l && c.passwordWithdrawn.Load() != nil {
			withPasswords = append(withPasswords, c)
		}
	}
	s.mu.Unlock()

	for _, c := range withPasswords {
		if withdrawn := *c.passwordWithdrawn.Load(); withdrawn() {
			s.cfg.Logger.Info("connection closed", "remote", c.remote, "principal", c.client.Principal, "reason", "its password has been withdrawn")
			c.close()
		}
	}
}

// login is the SASL state of a connection. The reader owns it.
type login struct {
	mechanism string
	exchange  sasl.Exchange // nil: no login is under way
	raw       bool          // its messages come in frames without a header, as before Kafka 1.0
	requests  int           // since the last successful login
	succeeded bool          // at least once
	expiry    time.Time     // zero: never
}

// pending reports whether the client must log in before it can go on. l may be nil.
func (l *login) pending() bool { return l != nil && (!l.succeeded || l.exchange != nil) }

// admit returns an error if the state of the login does not allow a request.
func (l *login) admit(key kmsg.Key, size int64) error {
	if !l.pending() {
		if key != kmsg.SASLHandshake && !l.expiry.IsZero() && time.Now().After(l.expiry) {
			return errors.New("the session has ended, and the client has not logged in again")
		}
		return nil
	}

	expected := key == kmsg.SASLHandshake || key == kmsg.ApiVersions
	if l.exchange != nil {
		expected = key == kmsg.SASLAuthenticate
	}
	l.requests++
	switch {
	case !expected:
		return fmt.Errorf("request %s before the client has logged in", key.Name())
	case size < 0 || size > loginBytesMax:
		return fmt.Errorf("request of %d bytes before the client has logged in, limit is %d", size, loginBytesMax)
	case l.requests > loginRequestsMax:
		return fmt.Errorf("more than %d requests before the client has logged in", loginRequestsMax)
	}
	return nil
}

// handshake applies the connection quota and runs the TLS handshake, before the first request.
func (r *reader) handshake() error {
	if err := r.server.meterConnection(r.client.Host); err != nil {
		return err
	}
	if r.listenerConfig.SASL != nil {
		r.login = &login{}
	}

	secure, ok := r.nc.(*tlsconn.Conn)
	if !ok {
		return nil
	}
	if err := secure.Handshake(); err != nil {
		if tlsconn.Refused(err) || !quietEnd(err) { // a client that merely hangs up is no refused login
			return r.server.refuseLogin("TLS handshake: %v", secret.Explain(r.listenerConfig.TLS, err))
		}
		return fmt.Errorf("TLS handshake: %w", err)
	}
	if err := tlsrenew.CheckClient(r.listenerConfig.TLS, new(secure.ConnectionState())); err != nil {
		return r.server.refuseLogin("TLS handshake: %v", err)
	}
	if r.login != nil { // SASL will name the principal
		return nil
	}

	user, ok, err := secure.User(r.listenerConfig.Rules)
	if err != nil {
		return r.server.refuseLogin("%v", err)
	}
	if ok {
		r.client.Principal = acl.UserPrefix + user
	}
	r.server.authenticated(r.conn)
	return nil
}

// saslHandshake handles SaslHandshake, which begins a login.
func (r *reader) saslHandshake(cl *call) error {
	mechanism := cl.req.(*kmsg.SASLHandshakeRequest).Mechanism
	resp := response[*kmsg.SASLHandshakeResponse](cl)
	defer cl.reply(resp)
	l := r.login
	if l == nil { // the listener has no SASL
		resp.ErrorCode = int16(kerr.IllegalSASLState)
		return nil
	}

	resp.SupportedMechanisms = r.listenerConfig.SASL.Mechanisms
	l.exchange = r.listenerConfig.SASL.Begin(mechanism)
	if l.exchange == nil {
		resp.ErrorCode = int16(kerr.UnsupportedSASLMechanism)
		return r.server.refuseLogin("login by mechanism %.60q, which is not enabled", mechanism)
	}
	l.raw = cl.version == 0
	if !l.succeeded {
		l.mechanism = mechanism
	} else if mechanism != l.mechanism { // the handshake succeeds, and the next SaslAuthenticate fails
		l.exchange = func(context.Context, []byte) (sasl.Result, error) {
			return sasl.Result{}, errors.New("the client logs in again by another mechanism")
		}
	}
	return nil
}

// saslAuthenticate handles SaslAuthenticate, which carries one message of a login.
func (r *reader) saslAuthenticate(cl *call) error {
	resp := response[*kmsg.SASLAuthenticateResponse](cl)
	defer cl.reply(resp)
	l := r.login
	if !l.pending() {
		resp.ErrorCode = int16(kerr.IllegalSASLState)
		resp.ErrorMessage = new("no login is under way")
		return nil
	}
	challenge, err := r.loginStep(cl.req.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes)
	if err != nil {
		resp.ErrorCode = int16(kerr.SASLAuthenticationFailed)
		resp.ErrorMessage = new("Authentication failed: invalid credentials for SASL mechanism " + l.mechanism)
		return err
	}
	resp.SASLAuthBytes = challenge
	if !l.pending() && !l.expiry.IsZero() {
		resp.SessionLifetimeMillis = max(time.Until(l.expiry).Round(time.Millisecond).Milliseconds(), 1)
	}
	return nil
}

// readRaw handles a SASL message that comes without a header, and responds without one. A failure gets no response.
func (r *reader) readRaw(size int64) error {
	if err := r.login.admit(kmsg.SASLAuthenticate, size); err != nil {
		return err
	}
	if err := r.readBody(nil, int(size)); err != nil {
		return r.readEnd(err)
	}
	r.stopStallTimer()
	challenge, err := r.loginStep(r.frame)
	if err != nil {
		return err
	}
	cl := &call{conn: r.conn, inline: true}
	if err := r.enqueue(cl); err != nil {
		return err
	}
	cl.buf = getBuffer(&smallBuffers)
	cl.endResponse(append(binary.BigEndian.AppendUint32(*cl.buf, 0), challenge...)) // fills in the size
	return nil
}

// loginStep passes a client's message to the mechanism, and returns the mechanism's response.
func (r *reader) loginStep(message []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(r.server.ctx, loginTimeMax)
	defer cancel()
	l := r.login
	res, err := l.exchange(ctx, message)
	if err != nil {
		return nil, r.failLogin(err)
	}
	if res.User == "" { // the mechanism needs more messages
		return res.Response, nil
	}
	if l.succeeded && acl.UserPrefix+res.User != r.client.Principal { // running calls read the principal
		return nil, r.failLogin(errors.New("the client logs in again as another user"))
	}
	r.completeLogin(res)
	return res.Response, nil
}

// failLogin waits for loginFailurePause, and returns the error that ends the connection.
func (r *reader) failLogin(cause error) error {
	_ = retry.Sleep(r.server.ctx, loginFailurePause)
	if sameLogin := r.server.lastRefusal.note(r.client.Host, r.login.mechanism, cause.Error()); sameLogin {
		return errRefusedAgain
	}
	return r.server.refuseLogin("login by %s: %v", r.login.mechanism, cause)
}

// completeLogin records a successful login. It expires with its credentials or after SessionMax, whichever is first.
func (r *reader) completeLogin(res sasl.Result) {
	l := r.login
	if !l.succeeded {
		r.client.Principal = acl.UserPrefix + res.User
		r.server.authenticated(r.conn)
	}
	// Connections between brokers outlast a change of their password, since brokers do not all learn it at once.
	if res.Withdrawn != nil && res.User != r.listenerConfig.BrokerUser {
		r.passwordWithdrawn.Store(&res.Withdrawn)
	}

	*l = login{mechanism: l.mechanism, succeeded: true, expiry: res.Expiry}
	if most := r.listenerConfig.SASL.SessionMax; most > 0 && (l.expiry.IsZero() || most < time.Until(l.expiry)) {
		l.expiry = time.Now().Add(most)
	}
}
