package sasl

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/stretchr/testify/require"
)

func newServer(t testing.TB, c Config) *Server {
	require.NoError(t, c.Validate())
	s, err := NewServer(t.Context(), c, func(string) map[string]string { return nil })
	require.NoError(t, err)
	return s
}

// logIn runs a login. It passes each message, in either direction, through line.
func logIn(s *Server, c *Client, line func([]byte) []byte) (last Result, err error) {
	step := s.Begin(c.Name())
	err = c.run(context.Background(), func(message []byte) (_ []byte, err error) {
		last, err = step(context.Background(), line(message))
		return line(last.Response), err
	})
	return last, err
}

// The test vector of RFC 7677.
func TestSCRAMVector(t *testing.T) {
	const nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
	answers := map[string]string{
		"n,,n=user,r=" + nonce[:20]: "r=" + nonce + ",s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
		"c=biws,r=" + nonce + ",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=": "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
	}
	c := NewClient(&Login{User: "user", Password: "pencil"})
	require.NoError(t, c.scram(t.Context(), SCRAMs[0], nonce[:20], func(m []byte) ([]byte, error) { return []byte(answers[string(m)]), nil }))
}

// A login fails if any one byte of it is corrupted, and its messages cannot be replayed.
func TestDamagedLoginsFail(t *testing.T) {
	users := map[string]string{"a=,ü": "secret"}
	s := newServer(t, Config{PlainUsers: users, SCRAMUsers: users})
	for _, mechanism := range []string{Plain, SCRAMSHA256} {
		c := NewClient(&Login{Mechanism: mechanism, User: "a=,ü", Password: "secret"})
		var said [][]byte
		r, err := logIn(s, c, func(m []byte) []byte { said = append(said, m); return m })
		require.NoError(t, err)
		require.Equal(t, c.User, r.User)
		for at := range len(bytes.Join(said, nil)) {
			_, err := logIn(s, c, func(m []byte) []byte {
				if at >= 0 && at < len(m) {
					m[at] ^= 0x40
				}
				at -= len(m)
				return m
			})
			require.Error(t, err)
			require.NotContains(t, err.Error(), "secret")
		}
		again := s.Begin(mechanism)
		if mechanism != Plain {
			_, err = again(t.Context(), said[0])
			require.NoError(t, err)
			_, err = again(t.Context(), said[2])
			require.ErrorContains(t, err, "another login")
		}
	}
	for mechanism, message := range map[string]string{Plain: "root\x00a=,ü\x00secret", SCRAMSHA512: "n,a=root,n=a,r=x"} {
		_, err := s.Begin(mechanism)(t.Context(), []byte(message))
		require.ErrorIs(t, err, errOtherUser)
	}
}

func TestSignedTokens(t *testing.T) {
	file, encoded := filepath.Join(t.TempDir(), "keys"), base64.RawURLEncoding.EncodeToString
	first, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	point, err := first.PublicKey.Bytes()
	require.NoError(t, err)
	public, second, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		publish := func(key string) { require.NoError(t, os.WriteFile(file, []byte(`{"keys":[`+key+`]}`), 0o600)) }
		publish(fmt.Sprintf(`{"kty":"EC","kid":"ES256","crv":"P-256","x":%q,"y":%q}`, encoded(point[1:33]), encoded(point[33:])))
		s := newServer(t, Config{OAuth: &OAuthConfig{JWKSURL: "file:" + file, Issuer: "i", Audiences: []string{"other", "kafka"}}})
		passes := func(method jwt.SigningMethod, key any, changes jwt.MapClaims) bool {
			claims := jwt.MapClaims{"sub": "ann", "iss": "i", "aud": "kafka", "exp": time.Now().Unix() + 60}
			maps.Copy(claims, changes)
			maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
			token := jwt.NewWithClaims(method, claims)
			token.Header["kid"] = method.Alg()
			r, err := logIn(s, NewClient(&Login{Token: func(context.Context) (string, error) { return token.SignedString(key) }}), bytes.Clone)
			require.Equal(t, err == nil, r.User == "ann")
			return err == nil
		}
		now := time.Now().Unix()
		require.True(t, passes(jwt.SigningMethodES256, first, nil))
		require.True(t, passes(jwt.SigningMethodES256, first, jwt.MapClaims{"exp": now - 20}), "the issuer's clock is behind")
		for _, changes := range []jwt.MapClaims{{"exp": now - 40}, {"exp": nil}, {"nbf": now + 40}, {"iss": "x"}, {"iss": nil}, {"aud": "x"}, {"aud": nil}, {"sub": 1}} {
			require.False(t, passes(jwt.SigningMethodES256, first, changes), "%v", changes)
		}
		foreign, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		require.False(t, passes(jwt.SigningMethodES256, foreign, nil))
		require.False(t, passes(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, nil))
		require.False(t, passes(jwt.SigningMethodHS256, point, nil))

		publish("broken")
		time.Sleep(time.Hour)
		require.True(t, passes(jwt.SigningMethodES256, first, nil), "the former keys hold")
		publish(fmt.Sprintf(`{"kty":"OKP","kid":"EdDSA","crv":"Ed25519","x":%q}`, encoded(public)))
		require.False(t, passes(jwt.SigningMethodEdDSA, second, nil), "keys are not read for each token")
		time.Sleep(reloadInterval)
		require.True(t, passes(jwt.SigningMethodEdDSA, second, nil))
		require.False(t, passes(jwt.SigningMethodES256, first, nil))

		s = newServer(t, Config{OAuth: &OAuthConfig{JWKSURL: "file:///" + strings.TrimPrefix(filepath.ToSlash(file), "/"), AllowUnverifiedIssuer: true, AllowUnverifiedAudience: true}})
		require.True(t, passes(jwt.SigningMethodEdDSA, second, jwt.MapClaims{"iss": "another", "aud": "another"}))
		require.True(t, passes(jwt.SigningMethodEdDSA, second, jwt.MapClaims{"aud": nil}))
	})
}

func TestKeysNeedAnIssuerAndAnAudience(t *testing.T) {
	for want, c := range map[string]OAuthConfig{
		"expected.issuer":   {Audiences: []string{"kafka"}, AllowUnverifiedAudience: true},
		"expected.audience": {Issuer: "i", AllowUnverifiedIssuer: true},
	} {
		c.JWKSURL = "file:keys"
		require.ErrorContains(t, c.validate(), want)
	}
}

func TestTokenEndpoint(t *testing.T) {
	token, err := NewClient(&Login{User: "ann"}).token(t.Context())
	require.NoError(t, err)
	var issued atomic.Int32
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if id, secret, _ := r.BasicAuth(); id != "app" || secret != "s/@" || r.PostFormValue("scope") != "a b" || r.PostFormValue("grant_type") != "client_credentials" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		issued.Add(1)
		fmt.Fprintf(w, `{"access_token":%q,"expires_in":3600}`, token)
	}))
	defer issuer.Close()
	s := newServer(t, Config{OAuth: &OAuthConfig{Unsigned: true}})
	c := NewClient(&Login{TokenURL: issuer.URL, User: "app", Password: "s/@", Scope: "a b"})
	for range 2 {
		r, err := logIn(s, c, bytes.Clone)
		require.NoError(t, err)
		require.Equal(t, "ann", r.User)
	}
	require.EqualValues(t, 1, issued.Load())
	_, err = logIn(s, NewClient(&Login{TokenURL: issuer.URL, User: "app", Password: "mistyped"}), bytes.Clone)
	require.ErrorContains(t, err, "status 401")
	require.NotContains(t, err.Error(), "mistyped")
}

// No input authenticates without the secret, and none makes either end panic.
func FuzzMessages(f *testing.F) {
	const keys = `{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}`
	f.Add("n,,n=a,r=x", "c=biws,r=x,p=AA==")
	f.Add("n,,\x01auth=Bearer eyJhbGciOiJub25lIn0.e30.\x01\x01", "\x01")
	f.Add("\x00a\x00b", keys)
	f.Add("r=xy,s=AA==,i=4096", "salt=AA==,stored_key=AA==,server_key=AA==,iterations=4096")
	file, users := filepath.Join(f.TempDir(), "keys"), map[string]string{"a": rand.Text()}
	require.NoError(f, os.WriteFile(file, []byte(keys), 0o600))
	s := newServer(f, Config{PlainUsers: users, SCRAMUsers: users, OAuth: &OAuthConfig{JWKSURL: "file:" + file, AllowUnverifiedIssuer: true, AllowUnverifiedAudience: true}})
	c := NewClient(&Login{User: "a", Password: users["a"]})
	f.Fuzz(func(t *testing.T, first, second string) {
		for _, mechanism := range s.Mechanisms {
			step := s.Begin(mechanism)
			r, err := step(t.Context(), []byte(first))
			if err == nil && r.User == "" {
				r, _ = step(t.Context(), []byte(second))
			}
			require.Empty(t, r.User)
		}
		require.Error(t, c.scram(t.Context(), SCRAMs[0], "x", func([]byte) ([]byte, error) { return []byte(first), nil }))
		_, _ = parseKeys([]byte(second))
		ParseCredential(second)
	})
}

func TestForbiddenTokens(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "keys")
	for _, c := range []struct {
		members, subject string // of the key, of the token
		crit             any
		refusal          string
	}{
		{subject: "ann"},
		{members: `,"alg":"RS256","key_ops":["sign","verify"]`, subject: "ann"},
		{members: `,"alg":"PS256"`, subject: "ann", refusal: "forbid"},
		{members: `,"alg":"RSA-OAEP"`, subject: "ann", refusal: "forbid"},
		{members: `,"key_ops":["encrypt"]`, subject: "ann", refusal: "forbid"},
		{members: `,"key_ops":[]`, subject: "ann", refusal: "forbid"},
		{subject: "ann", crit: []string{"b64"}, refusal: "crit"},
		{subject: "ann", crit: []string{}, refusal: "crit"},
		{subject: "ann", crit: "exp", refusal: "crit"},
		{subject: "", refusal: "no user"},
		{subject: " \t\u00a0", refusal: "no user"},
	} {
		n := base64.RawURLEncoding.EncodeToString(key.N.Bytes())
		keys := fmt.Appendf(nil, `{"keys":[{"key_ops":"malformed"},{"kty":"RSA","kid":"1","e":"AQAB","n":%q%s}]}`, n, c.members)
		require.NoError(t, os.WriteFile(file, keys, 0o600))
		s := newServer(t, Config{OAuth: &OAuthConfig{JWKSURL: "file:" + file, AllowUnverifiedIssuer: true, AllowUnverifiedAudience: true}})
		for _, id := range []string{"1", ""} {
			token := jwt.NewWithClaims(jwt.SigningMethodRS256, jwt.MapClaims{"sub": c.subject, "exp": time.Now().Unix() + 600})
			token.Header["kid"] = id
			if c.crit != nil {
				token.Header["crit"] = c.crit
			}
			text, err := token.SignedString(key)
			require.NoError(t, err)
			step := s.Begin(OAuthBearer)
			r, err := step(t.Context(), []byte("n,,\x01auth=Bearer "+text+"\x01\x01"))
			require.NoError(t, err)
			if c.refusal == "" {
				require.Equal(t, "ann", r.User)
				continue
			}
			require.Empty(t, r.User, c)
			_, err = step(t.Context(), []byte(separator))
			require.ErrorContains(t, err, c.refusal)
		}
	}
}
