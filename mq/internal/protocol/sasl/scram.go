package sasl

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"strconv"
	"strings"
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
