package sasl

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/usererr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Login is the internal form of mq.SASLLogin, which documents the fields.
type Login struct {
	Mechanism       string
	User, Password  string
	NewPassword     func() string
	Token           func(ctx context.Context) (string, error)
	TokenURL, Scope string
	TokenTLS        *tls.Config
	Extensions      map[string]string
	Custom          func(ctx context.Context, exchange func(message []byte) ([]byte, error)) error
}

// Name returns the mechanism that the login uses.
func (l *Login) Name() string {
	switch {
	case l.Mechanism != "":
		return l.Mechanism
	case l.Token != nil || l.TokenURL != "":
		return OAuthBearer
	}
	return SCRAMSHA512
}

// password returns the password for the next login by PLAIN or SCRAM.
func (l *Login) password() string {
	if l.NewPassword == nil {
		return l.Password
	}
	return cmp.Or(l.NewPassword(), l.Password)
}

// Following adapts l, a broker's login to other brokers, to password changes: each login asks the hook of the broker's
// own listener for the user's current password. All brokers list the same passwords, so the others expect that one too.
func (l *Login) Following(listener *Config) *Login {
	if l.NewPassword != nil || !l.usesPassword() {
		return l
	}

	configured, hook := listener.SCRAMUsers[l.User], listener.SCRAMPassword
	if l.Name() == Plain {
		configured, hook = listener.PlainUsers[l.User], listener.PlainPassword
	}
	// A SCRAM password that the cluster stores overrides the listener's, so the hook does not apply to it.
	usesStoredPassword := configured != "" && configured != l.Password
	if hook == nil || usesStoredPassword {
		return l
	}

	following := *l
	following.NewPassword = func() string {
		if password, ok := hook(l.User); ok {
			return password
		}
		return "" // Password stays in use
	}
	return &following
}

// usesPassword reports whether the mechanism is the built-in PLAIN or SCRAM.
func (l *Login) usesPassword() bool { return l.Custom == nil && l.Name() != OAuthBearer }

// Validate returns an error if the login is incomplete or inconsistent.
func (l *Login) Validate() error {
	switch name := l.Name(); {
	case l.TokenTLS != nil && !IsHTTPS(l.TokenURL):
		return errors.New("TokenTLS is set, but TokenURL is not https")
	case l.NewPassword != nil && !l.usesPassword():
		return errors.New("NewPassword is only for PLAIN and SCRAM")
	case l.Custom != nil && l.Mechanism == "":
		return errors.New("a custom mechanism needs its name")
	case l.Custom != nil:
		return nil
	case name == OAuthBearer:
		return l.validateBearer()
	case name != Plain && SCRAMByName(name) == nil:
		return fmt.Errorf("mechanism %.60q is not PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER", name)
	case l.User == "" || l.Password == "":
		return fmt.Errorf("%s needs a user and a password", name)
	case strings.Contains(l.User+l.Password, "\x00"):
		return errors.New("the user or the password has a zero byte")
	}
	return nil
}

// Client authenticates any number of connections concurrently. It caches the salted password and the token, which are
// expensive to obtain.
type Client struct {
	Login
	tokenURL *url.URL // parsed once, since a file may be named relative to the working directory
	salted   atomic.Pointer[saltedPassword]
	issued   atomic.Pointer[issuedToken]
}

// NewClient returns a client for a valid login, or nil if l is nil.
func NewClient(l *Login) *Client {
	if l == nil {
		return nil
	}
	c := &Client{Login: *l}
	c.Extensions = maps.Clone(l.Extensions)
	c.tokenURL, _ = parseURL(l.TokenURL) // a valid login has a valid URL, or none
	return c
}

// RefusedError is returned when one end has rejected the other, so that retrying the same login is pointless.
type RefusedError struct {
	Code kerr.Code
	Text string
}

func (e *RefusedError) Error() string { return e.Code.String() + ": " + e.Text }

func failed(text string) error { return &RefusedError{kerr.SASLAuthenticationFailed, text} }

// sessionMax caps the session lifetime that a broker sends, so that it fits a Duration.
const sessionMax = 10 * 365 * 24 * time.Hour

// proposeMechanism sends the SaslHandshake request.
func (c *Client) proposeMechanism(ask func(kmsg.Request) (kmsg.Response, error)) error {
	resp, err := ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: c.Name()})
	if err != nil {
		return err
	}
	r := resp.(*kmsg.SASLHandshakeResponse)
	code := kerr.Code(r.ErrorCode)
	switch code {
	case kerr.None:
		return nil
	case kerr.IllegalSASLState:
		return &RefusedError{code, "the listener expects no login"}
	}
	return &RefusedError{code, fmt.Sprintf("the listener has %.200q, not %s", strings.Join(r.SupportedMechanisms, ", "), c.Name())}
}

// LogIn authenticates, using ask to send each request. It returns the time from which the connection must
// reauthenticate before its next request, which is after three quarters of the session's lifetime. The zero time means
// never.
func (c *Client) LogIn(ctx context.Context, ask func(kmsg.Request) (kmsg.Response, error)) (renew time.Time, err error) {
	if err := c.proposeMechanism(ask); err != nil {
		return renew, err
	}

	err = c.run(ctx, func(message []byte) ([]byte, error) {
		asked := time.Now()
		resp, err := ask(&kmsg.SASLAuthenticateRequest{Version: 2, SASLAuthBytes: message})
		if err != nil {
			return nil, err
		}
		r := resp.(*kmsg.SASLAuthenticateResponse)
		if r.ErrorCode != 0 {
			refused := &RefusedError{Code: kerr.Code(r.ErrorCode)}
			if r.ErrorMessage != nil {
				refused.Text = *r.ErrorMessage
			}
			return nil, refused
		}
		if r.SessionLifetimeMillis > 0 {
			lifetime := time.Duration(min(r.SessionLifetimeMillis, sessionMax.Milliseconds())) * time.Millisecond
			renew = asked.Add(lifetime / 4 * 3)
		}
		return bytes.Clone(r.SASLAuthBytes), nil
	})
	return renew, err
}

// run performs the client's side of the mechanism.
func (c *Client) run(ctx context.Context, exchange func([]byte) ([]byte, error)) error {
	switch {
	case c.Custom != nil:
		return usererr.Guard(c.Custom(ctx, exchange))
	case c.Name() == Plain:
		_, err := exchange([]byte("\x00" + c.User + "\x00" + c.password()))
		return err
	case c.Name() == OAuthBearer:
		return c.bearer(ctx, exchange)
	}
	return c.scram(ctx, SCRAMByName(c.Name()), rand.Text(), exchange)
}
