package sasl

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base32"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"strconv"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/hashing"
)

// SCRAM (RFC 5802) lets both sides prove that they know a password without sending it. The messages are lists of
// one-letter attributes:
//
//  1. The client sends its user name (n) and a nonce (r).
//  2. The server sends the extended nonce (r), the user's salt (s) and the iteration count (i).
//  3. The client repeats its header (c) and the nonce, and adds a proof (p) over all messages so far.
//  4. The server checks the proof, and sends its own signature (v), which the client checks.

// SCRAM is one mechanism of the SCRAM family.
type SCRAM struct {
	Name string
	Code int8 // the mechanism's number in Kafka's requests
	Hash func() hash.Hash
}

// SCRAMs lists the supported SCRAM mechanisms.
var SCRAMs = []*SCRAM{{SCRAMSHA256, 1, sha256.New}, {SCRAMSHA512, 2, sha512.New}}

// SCRAMByName returns a mechanism, or nil.
func SCRAMByName(name string) *SCRAM {
	for _, m := range SCRAMs {
		if m.Name == name {
			return m
		}
	}
	return nil
}

// SCRAMByCode returns a mechanism, or nil.
func SCRAMByCode(code int8) *SCRAM {
	if code < 1 || int(code) > len(SCRAMs) {
		return nil
	}
	return SCRAMs[code-1]
}

const (
	// IterationsMin is the smallest accepted iteration count for hashing a password.
	IterationsMin = 4096
	iterationsMax = 16384
	// askedIterationsMax bounds the work that a server can demand of a client. It exceeds iterationsMax because Kafka's
	// old tool writes credentials with any iteration count.
	askedIterationsMax = 1 << 20
)

// CheckIterations returns an error if n is not a valid iteration count for a new credential.
func CheckIterations(n int) error {
	if n < IterationsMin || n > iterationsMax {
		return fmt.Errorf("%d iterations, want %d to %d", n, IterationsMin, iterationsMax)
	}
	return nil
}

// Salted returns the SaltedPassword of RFC 5802.
func (m *SCRAM) Salted(password string, salt []byte, iterations int) ([]byte, error) {
	if password == "" {
		return nil, errors.New("the password is empty")
	}
	return pbkdf2.Key(m.Hash, password, salt, iterations, m.Hash().Size())
}

func (m *SCRAM) mac(key []byte, text string) []byte {
	h := hmac.New(m.Hash, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

func (m *SCRAM) digest(b []byte) []byte {
	h := m.Hash()
	h.Write(b)
	return h.Sum(nil)
}

func (m *SCRAM) clientKey(salted []byte) []byte { return m.mac(salted, "Client Key") }

// Credential is what a server stores in place of a password.
type Credential struct {
	Salt, StoredKey, ServerKey []byte
	Iterations                 int
}

// Credential derives the credential from a salted password.
func (m *SCRAM) Credential(salted, salt []byte, iterations int) Credential {
	return Credential{salt, m.digest(m.clientKey(salted)), m.mac(salted, "Server Key"), iterations}
}

var b64 = base64.StdEncoding

// Encode returns the credential in the format of a user's configuration in ZooKeeper.
func (c Credential) Encode() string {
	return fmt.Sprintf("salt=%s,stored_key=%s,server_key=%s,iterations=%d",
		b64.EncodeToString(c.Salt), b64.EncodeToString(c.StoredKey), b64.EncodeToString(c.ServerKey), c.Iterations)
}

// ParseCredential is the inverse of Encode. ok is false if the text is not a valid credential.
func ParseCredential(text string) (c Credential, ok bool) {
	v, ok := attributes(text, "salt", "stored_key", "server_key", "iterations")
	if !ok {
		return c, false
	}
	var errs [4]error
	c.Salt, errs[0] = b64.DecodeString(v[0])
	c.StoredKey, errs[1] = b64.DecodeString(v[1])
	c.ServerKey, errs[2] = b64.DecodeString(v[2])
	c.Iterations, errs[3] = strconv.Atoi(v[3])
	return c, errors.Join(errs[:]...) == nil && c.Iterations >= IterationsMin
}

// attributes returns the values from a list NAME=VALUE,… that begins with the given names, in order. ok is false if one
// is missing or empty.
func attributes(list string, names ...string) (values []string, ok bool) {
	for _, name := range names {
		var one string
		one, list, _ = strings.Cut(list, ",")
		value, ok := strings.CutPrefix(one, name+"=")
		if !ok || value == "" {
			return nil, false
		}
		values = append(values, value)
	}
	return values, true
}

// scramUsers are the users that a server knows.
type scramUsers struct {
	stored     func(user string) map[string]string
	configured map[string]string                // Config.SCRAMUsers
	hook       func(user string) (string, bool) // Config.SCRAMPassword
	secret     []byte                           // the key from which salts are derived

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
	if stored[SCRAMSHA256] != "" || stored[SCRAMSHA512] != "" {
		return stored[m.Name]
	}

	password, _ := currentPassword(user, u.configured, u.hook)
	if password == "" {
		return ""
	}
	credentials, _ := u.hash(user, password) // a password that cannot be hashed admits nobody
	return credentials[m.Name]
}

// find returns a user's credential, and a function for Result.Withdrawn. An unknown user gets a credential that matches
// no proof, so that the login fails at the same step as with a wrong password.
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

func (s *scramServer) first(message string) (Result, error) {
	actAs, bare, ok := cutHeader(message)
	v, complete := attributes(bare, "n", "r")
	if !ok || !complete {
		return Result{}, errMalformed
	}
	s.user = unescapeName.Replace(v[0])
	switch {
	case escapeName.Replace(s.user) != v[0]:
		return Result{}, errMalformed
	case actAs != "" && actAs != s.user:
		return Result{}, errOtherUser
	case strings.Contains(bare, ",tokenauth=true"):
		return Result{}, errors.New("delegation tokens are not supported")
	}
	s.header, s.clientNonce, s.nonce = message[:len(message)-len(bare)], v[1], v[1]+rand.Text()
	s.credential, s.withdrawn = s.users.find(s.SCRAM, s.user)
	response := fmt.Sprintf("r=%s,s=%s,i=%d", s.nonce, b64.EncodeToString(s.credential.Salt), s.credential.Iterations)
	s.authMessage = bare + "," + response
	return Result{Response: []byte(response)}, nil
}

func (s *scramServer) final(message string) (Result, error) {
	withoutProof, encoded, _ := strings.Cut(message, ",p=")
	v, ok := attributes(withoutProof, "c", "r")
	proof, err := b64.DecodeString(encoded)
	unreadable := !ok || err != nil || len(proof) != s.Hash().Size()
	if unreadable || v[0] != b64.EncodeToString([]byte(s.header)) {
		return Result{}, errMalformed
	}
	if v[1] != s.nonce && v[1] != s.clientNonce+s.nonce { // older releases of librdkafka repeat their own nonce
		return Result{}, errors.New("the nonce is that of another login")
	}
	authMessage := s.authMessage + "," + withoutProof
	subtle.XORBytes(proof, proof, s.mac(s.credential.StoredKey, authMessage))
	if !hmac.Equal(s.digest(proof), s.credential.StoredKey) {
		return Result{}, wrongPassword(s.user)
	}
	signature := b64.AppendEncode([]byte("v="), s.mac(s.credential.ServerKey, authMessage))
	return Result{Response: signature, User: s.user, Withdrawn: s.withdrawn}, nil
}

// saltedPassword is a password hashed with a server's salt and iteration count.
type saltedPassword struct {
	input  saltingInput
	hashed []byte
}

type saltingInput struct {
	password, salt string
	iterations     int
}

// scram performs the client's side of SCRAM. It also verifies that the server knows the password.
func (c *Client) scram(ctx context.Context, m *SCRAM, nonce string, exchange func([]byte) ([]byte, error)) error {
	const header = "n,,"
	bare := "n=" + escapeName.Replace(c.User) + ",r=" + nonce
	response, err := exchange([]byte(header + bare))
	if err != nil {
		return err
	}
	v, ok := attributes(string(response), "r", "s", "i")
	if !ok || !strings.HasPrefix(v[0], nonce) || v[0] == nonce {
		return failed("the broker's first answer is malformed, or of another login")
	}
	salt, err := b64.DecodeString(v[1])
	iterations, _ := strconv.Atoi(v[2])
	if err != nil || iterations < IterationsMin || iterations > askedIterationsMax {
		return failed(fmt.Sprintf("the broker's salt is malformed, or its %.20q iterations are not %d to %d", v[2], IterationsMin, askedIterationsMax))
	}

	input := saltingInput{password: c.password(), salt: v[1], iterations: iterations}
	salted := c.salted.Load()
	if salted == nil || salted.input != input {
		salted = &saltedPassword{input: input}
		err = hashing.Do(ctx, func() (err error) { // the gateways check their clients' passwords here
			salted.hashed, err = m.Salted(input.password, salt, iterations)
			return err
		})
		if err != nil {
			return err
		}
		c.salted.Store(salted)
	}
	withoutProof := "c=" + b64.EncodeToString([]byte(header)) + ",r=" + v[0]
	authMessage := bare + "," + string(response) + "," + withoutProof
	credential := m.Credential(salted.hashed, salt, iterations)
	proof := m.clientKey(salted.hashed)
	subtle.XORBytes(proof, proof, m.mac(credential.StoredKey, authMessage))
	if response, err = exchange(b64.AppendEncode([]byte(withoutProof+",p="), proof)); err != nil {
		return err
	}
	if v, ok = attributes(string(response), "v"); !ok || !hmac.Equal([]byte(v[0]), b64.AppendEncode(nil, m.mac(credential.ServerKey, authMessage))) {
		return failed("the broker has not proved that it knows the password")
	}
	return nil
}
