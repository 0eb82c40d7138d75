package sasl

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/vivarium-go/vivarium/internal/base/usererr"
)

// OAuthConfig is the internal form of mq.OAuthConfig, which documents the fields.
type OAuthConfig struct {
	JWKSURL                 string
	JWKSTLS                 *tls.Config
	JWKSRefresh             time.Duration
	Issuer                  string
	Audiences               []string
	AllowUnverifiedIssuer   bool
	AllowUnverifiedAudience bool
	SubjectClaim            string
	ClockSkew               time.Duration
	CheckToken              func(ctx context.Context, token string, extensions map[string]string) (user string, expiry time.Time, err error)
	Unsigned                bool
}

func (c *OAuthConfig) validate() error {
	ways := 0
	for _, set := range []bool{c.JWKSURL != "", c.CheckToken != nil, c.Unsigned} {
		if set {
			ways++
		}
	}

	switch _, err := parseURL(c.JWKSURL); {
	case ways != 1:
		return errors.New("OAuth needs exactly one of JWKSURL, CheckToken and Unsigned")
	case c.JWKSRefresh < 0:
		return fmt.Errorf("OAuth.JWKSRefresh is %v, want 0 or more", c.JWKSRefresh)
	case c.JWKSURL != "" && err != nil:
		return fmt.Errorf("OAuth.JWKSURL: %w", err)
	case c.JWKSTLS != nil && !IsHTTPS(c.JWKSURL):
		return errors.New("OAuth.JWKSTLS is set, but JWKSURL is not https")
	case c.JWKSURL != "" && c.Issuer == "" && !c.AllowUnverifiedIssuer:
		return errors.New("OAuth would accept tokens of any issuer: set Issuer (sasl.oauthbearer.expected.issuer), " +
			"or AllowUnverifiedIssuer (sasl.oauthbearer.allow.unverified.issuer)")
	case c.JWKSURL != "" && len(c.Audiences) == 0 && !c.AllowUnverifiedAudience:
		return errors.New("OAuth would accept tokens for any service: set Audiences (sasl.oauthbearer.expected.audience), " +
			"or AllowUnverifiedAudience (sasl.oauthbearer.allow.unverified.audience)")
	}
	return nil
}

// tokenChecker is the server's side of OAUTHBEARER.
type tokenChecker struct {
	OAuthConfig
	parser *jwt.Parser
	keys   *keySet
}

// signatures lists the accepted signing algorithms. It has no HMAC, with which a forger could use a public key as the
// shared secret.
var signatures = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}

func newTokenChecker(ctx context.Context, c OAuthConfig) (t *tokenChecker, err error) {
	t = &tokenChecker{OAuthConfig: c}
	if c.CheckToken != nil {
		return t, nil
	}
	t.CheckToken = t.checkJWT
	t.ClockSkew = max(cmp.Or(c.ClockSkew, 30*time.Second), 0) // 0 takes the default, and a negative value allows none
	methods := []string{jwt.SigningMethodNone.Alg()}
	if !c.Unsigned {
		methods = signatures
		t.keys, err = newKeySet(ctx, c.JWKSURL, c.JWKSTLS, cmp.Or(c.JWKSRefresh, time.Hour))
	}
	t.parser = jwt.NewParser(jwt.WithValidMethods(methods), jwt.WithExpirationRequired(), jwt.WithIssuedAt(), jwt.WithLeeway(t.ClockSkew),
		jwt.WithIssuer(c.Issuer), jwt.WithAudience(c.Audiences...))
	return t, err
}

// begin starts a login. If the token is rejected, the server first responds with an error status, and fails the login
// at the client's next message.
func (t *tokenChecker) begin() Exchange {
	var refused error // why the token of the previous message was rejected
	return func(ctx context.Context, message []byte) (r Result, err error) {
		if refused != nil {
			return r, refused
		}
		actAs, token, extensions, ok := parseBearer(string(message))
		if !ok {
			return r, errMalformed
		}
		r, refused = t.authenticate(ctx, token, extensions)
		if refused != nil {
			return Result{Response: []byte(`{"status":"invalid_token"}`)}, nil
		}
		if actAs != "" && actAs != r.User {
			return Result{}, errOtherUser
		}
		return r, nil
	}
}

// authenticate returns the user and the expiry of a valid token.
func (t *tokenChecker) authenticate(ctx context.Context, token string, extensions map[string]string) (Result, error) {
	user, expiry, err := t.CheckToken(ctx, token, extensions)
	switch {
	case err != nil:
		return Result{}, usererr.Guard(err)
	case strings.TrimSpace(user) == "":
		return Result{}, errors.New("the token names no user")
	case !expiry.IsZero() && !expiry.After(time.Now()):
		return Result{}, jwt.ErrTokenExpired
	}
	return Result{User: user, Expiry: expiry}, nil
}

// extensionsMax bounds the fields of a message.
const extensionsMax = 100

// parseBearer parses the client's first message (RFC 7628 3.1). actAs is the authorization id, which may be empty.
func parseBearer(message string) (actAs, token string, extensions map[string]string, ok bool) {
	actAs, rest, ok := cutHeader(message)
	rest, begins := strings.CutPrefix(rest, separator)
	rest, ends := strings.CutSuffix(rest, separator+separator)
	malformed := !ok || !begins || !ends
	if malformed || strings.Count(rest, separator) > extensionsMax {
		return "", "", nil, false
	}

	extensions = map[string]string{}
	for field := range strings.SplitSeq(rest, separator) {
		name, value, _ := strings.Cut(field, "=")
		extensions[name] = value
	}
	scheme, token, _ := strings.Cut(extensions["auth"], " ")
	delete(extensions, "auth")
	token = strings.TrimSpace(token)
	return actAs, token, extensions, strings.EqualFold(scheme, "Bearer") && token != ""
}

func (t *tokenChecker) checkJWT(ctx context.Context, text string, _ map[string]string) (user string, expiry time.Time, err error) {
	claims := jwt.MapClaims{}
	_, err = t.parser.ParseWithClaims(text, claims, func(token *jwt.Token) (any, error) {
		if _, critical := token.Header["crit"]; critical { // no extension is understood here (RFC 7515 4.1.11)
			return nil, errors.New("the token's header has critical extensions (crit)")
		}
		if t.Unsigned {
			return jwt.UnsafeAllowNoneSignatureType, nil
		}
		id, _ := token.Header["kid"].(string)
		return t.keys.find(ctx, id, token.Method.Alg())
	})
	if err != nil {
		return "", expiry, err
	}

	end, err := claims.GetExpirationTime()
	if err != nil {
		return "", expiry, err
	}

	expiry = end.Time
	if !expiry.After(time.Now()) { // the parser has accepted the token within the allowed skew
		expiry = expiry.Add(t.ClockSkew)
	}
	user, _ = claims[cmp.Or(t.SubjectClaim, "sub")].(string)
	return user, expiry, nil
}
