package sasl

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base32"
	"errors"
	"fmt"
	"strings"
	"sync"
)

// This file is the server's side of SCRAM (RFC 5802). scram.go describes the four messages and their attributes.

// scramUsers finds the credentials of a server's users. A credential that the cluster stores takes precedence over a
// password from the hook, and that over a configured password.
type scramUsers struct {
	stored     func(user string) map[string]string // the cluster's encoded credentials, by mechanism
	configured map[string]string                   // Config.SCRAMUsers
	hook       func(user string) (string, bool)    // Config.SCRAMPassword
	secret     []byte                              // the key from which salts are derived

	mu struct {
		sync.Mutex
		hashed map[string]hashedPassword // by user
	}
}

// hashedPassword is a configured password with its encoded credentials, by mechanism.
type hashedPassword struct {
	password    string
	credentials map[string]string
}

// newSCRAMUsers hashes the configured passwords at once, so that the time of a login does not show who is a user.
func newSCRAMUsers(c *Config, stored func(string) map[string]string, secret []byte) (*scramUsers, error) {
	u := &scramUsers{stored: stored, configured: c.SCRAMUsers, hook: c.SCRAMPassword, secret: secret}
	u.mu.hashed = map[string]hashedPassword{}
	for user, password := range c.SCRAMUsers {
		if _, err := u.hash(user, password); err != nil {
			return nil, fmt.Errorf("user %.100q: %w", user, err)
		}
	}
	return u, nil
}

// hash returns the credentials of a configured password, by mechanism. It remembers those of each user's last password.
func (u *scramUsers) hash(user, password string) (map[string]string, error) {
	u.mu.Lock()
	last := u.mu.hashed[user]
	u.mu.Unlock()
	if last.password == password {
		return last.credentials, nil
	}

	credentials := map[string]string{}
	for _, m := range SCRAMs {
		salt := u.salt(m, user)
		salted, err := m.Salted(password, salt, IterationsMin)
		if err != nil {
			return nil, err
		}
		credentials[m.Name] = m.Credential(salted, salt, IterationsMin).Encode()
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.hashed[user] = hashedPassword{password, credentials}
	return credentials, nil
}

// saltBytes is the length of rand.Text, which our client uses for salts.
const saltBytes = 26

// salt derives a user's salt. It is stable, and looks like the salts that our client generates.
func (u *scramUsers) salt(m *SCRAM, user string) []byte {
	return base32.StdEncoding.AppendEncode(nil, m.mac(u.secret, user))[:saltBytes]
}

// encoded returns a user's present credential in the format of Encode, or "" if there is none.
func (u *scramUsers) encoded(m *SCRAM, user string) string {
	stored := u.stored(user)
	if stored[SCRAMSHA256] != "" || stored[SCRAMSHA512] != "" { // either one overrides the passwords for both mechanisms
		return stored[m.Name]
	}

	password, _ := currentPassword(user, u.configured, u.hook)
	if password == "" {
		return ""
	}
	credentials, _ := u.hash(user, password) // a password that cannot be hashed admits nobody
	return credentials[m.Name]
}

// find returns a user's credential, and a function that reports whether it has been changed or removed since. An
// unknown user gets a credential that matches no proof, so that the login fails at the same step as with a wrong
// password.
func (u *scramUsers) find(m *SCRAM, user string) (_ Credential, withdrawn func() bool) {
	text := u.encoded(m, user)
	if c, ok := ParseCredential(text); ok {
		return c, func() bool { return u.encoded(m, user) != text }
	}
	return Credential{Salt: u.salt(m, user), Iterations: IterationsMin}, nil
}

// scramServer is the server's side of one login.
type scramServer struct {
	*SCRAM
	users *scramUsers

	// Set by the first message.
	user, header       string
	clientNonce, nonce string
	authMessage        string // the messages so far, as they are signed
	credential         Credential
	withdrawn          func() bool
}

func (s *scramServer) step(_ context.Context, message []byte) (Result, error) {
	if s.user == "" {
		return s.first(string(message))
	}
	return s.final(string(message))
}

// first handles the client's first message, and responds with the salt.
func (s *scramServer) first(message string) (Result, error) {
	actAs, bare, ok := cutHeader(message)
	v, complete := attributes(bare, "n", "r")
	if !ok || !complete {
		return Result{}, errMalformed
	}
	escapedUser, clientNonce := v[0], v[1]
	s.user = unescapeName.Replace(escapedUser)
	switch {
	case escapeName.Replace(s.user) != escapedUser: // the name has an invalid escape
		return Result{}, errMalformed
	case actAs != "" && actAs != s.user:
		return Result{}, errOtherUser
	case strings.Contains(bare, ",tokenauth=true"):
		return Result{}, errors.New("delegation tokens are not supported")
	}

	s.header = strings.TrimSuffix(message, bare)
	s.clientNonce = clientNonce
	s.nonce = clientNonce + rand.Text()
	s.credential, s.withdrawn = s.users.find(s.SCRAM, s.user)
	response := fmt.Sprintf("r=%s,s=%s,i=%d", s.nonce, b64.EncodeToString(s.credential.Salt), s.credential.Iterations)
	s.authMessage = bare + "," + response
	return Result{Response: []byte(response)}, nil
}

// final checks the client's proof, and responds with the server's signature.
func (s *scramServer) final(message string) (Result, error) {
	withoutProof, encoded, _ := strings.Cut(message, ",p=")
	v, ok := attributes(withoutProof, "c", "r")
	proof, err := b64.DecodeString(encoded)
	if !ok || err != nil || len(proof) != s.Hash().Size() {
		return Result{}, errMalformed
	}
	header, nonce := v[0], v[1]
	if header != b64.EncodeToString([]byte(s.header)) {
		return Result{}, errMalformed
	}
	if nonce != s.nonce && nonce != s.clientNonce+s.nonce { // older releases of librdkafka repeat their own nonce
		return Result{}, errors.New("the nonce is that of another login")
	}

	// The proof is the client key XOR a signature. Undoing the XOR must give the key whose hash is StoredKey.
	authMessage := s.authMessage + "," + withoutProof
	subtle.XORBytes(proof, proof, s.mac(s.credential.StoredKey, authMessage))
	if !hmac.Equal(s.digest(proof), s.credential.StoredKey) {
		return Result{}, wrongPassword(s.user)
	}
	signature := b64.AppendEncode([]byte("v="), s.mac(s.credential.ServerKey, authMessage))
	return Result{Response: signature, User: s.user, Withdrawn: s.withdrawn}, nil
}
