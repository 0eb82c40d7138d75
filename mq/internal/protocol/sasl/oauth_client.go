package sasl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/vivarium-go/vivarium/internal/base/usererr"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
)

// separator ends each field of OAUTHBEARER's message, and the message.
const separator = "\x01"

func notLetter(c rune) bool { return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') }

func (l *Login) validateBearer() error {
	for _, name := range slices.Sorted(maps.Keys(l.Extensions)) {
		badName := name == "" || strings.ContainsFunc(name, notLetter) || name == "auth"
		if badName || strings.Contains(l.Extensions[name], separator) {
			return fmt.Errorf("extension %.60q: a name must consist of letters and must not be auth, and a value must be text", name)
		}
	}

	switch {
	case l.Token != nil:
		return nil
	case l.TokenURL != "":
		_, err := parseURL(l.TokenURL)
		return err
	case l.User == "" || l.Password != "":
		return errors.New("OAUTHBEARER needs a function or a URL that gives tokens, or for unsigned ones a user without a password")
	}
	return nil
}

// bearer performs the client's side of OAUTHBEARER.
func (c *Client) bearer(ctx context.Context, exchange func([]byte) ([]byte, error)) error {
	token, err := c.token(ctx)
	if err != nil {
		return fmt.Errorf("getting a token: %w", err)
	}
	if token == "" || strings.Contains(token, separator) {
		return errors.New("the token is empty, or not text")
	}

	// RFC 7628: "n,," is the GS2 header for no channel binding and no authorization id.
	message := []byte("n,," + separator + "auth=Bearer " + token + separator)
	for _, name := range slices.Sorted(maps.Keys(c.Extensions)) {
		message = append(message, name+"="+c.Extensions[name]+separator...)
	}
	response, err := exchange(append(message, separator...))
	if err != nil || len(response) == 0 {
		return err
	}

	// A response that is not empty describes why the server refuses the token.
	c.issued.Store(nil)                // the next login fetches a new token
	_, _ = exchange([]byte(separator)) // the client must acknowledge the error, and the server then fails the login
	return failed(fmt.Sprintf("the token is refused: %.200q", response))
}

// issuedToken is a cached token and the time until which the client reuses it.
type issuedToken struct {
	text  string
	until time.Time
}

// token returns the token for a login: from the program's function, an unsigned one, or one from TokenURL.
func (c *Client) token(ctx context.Context) (string, error) {
	now := time.Now()
	switch {
	case c.Token != nil:
		token, err := c.Token(ctx)
		return token, usererr.Guard(err)
	case c.tokenURL == nil:
		claims := jwt.MapClaims{"sub": c.User, "iat": now.Unix(), "exp": now.Add(time.Hour).Unix()}
		return jwt.NewWithClaims(jwt.SigningMethodNone, claims).SignedString(jwt.UnsafeAllowNoneSignatureType)
	case c.tokenURL.Scheme == "file":
		data, err := tlskeys.ReadFile(c.tokenURL.Path)
		return strings.TrimSpace(string(data)), err
	}
	if cached := c.issued.Load(); cached != nil && now.Before(cached.until) {
		return cached.text, nil
	}
	return c.requestToken(ctx, now)
}

// requestToken gets a token from the HTTP endpoint, and caches it for half of its lifetime.
func (c *Client) requestToken(ctx context.Context, now time.Time) (string, error) {
	form := url.Values{"grant_type": {"client_credentials"}}
	if c.Scope != "" {
		form.Set("scope", c.Scope)
	}
	u := new(*c.tokenURL)
	u.User = url.UserPassword(c.User, c.Password)
	data, err := load(ctx, u, c.TokenTLS, form)
	if err != nil {
		return "", err
	}

	var grant struct {
		Token   string      `json:"access_token"`
		Seconds json.Number `json:"expires_in"`
	}
	if json.Unmarshal(data, &grant) != nil || grant.Token == "" {
		return "", fmt.Errorf("%s has responded without an access_token", u.Redacted())
	}
	// Without a valid expires_in, life is 0 and the token is not reused.
	life, _ := time.ParseDuration(string(grant.Seconds) + "s")
	c.issued.Store(&issuedToken{grant.Token, now.Add(life / 2)})
	return grant.Token, nil
}
