package digestmd5

import (
	"crypto/fips140"
	"crypto/md5"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// This file computes and checks the three tokens of a SASL DIGEST-MD5 login (RFC 2831): the server's challenge, the
// client's response, and the server's proof.

// Every ZooKeeper server uses this realm and URI, whatever its host name.
const (
	Realm = "zk-sasl-md5"
	URI   = "zookeeper/" + Realm
)

// Longer tokens are rejected without being parsed.
const (
	ChallengeBytesMax = 2048
	ResponseBytesMax  = 4096
)

const (
	nonceCount = "00000001" // of a nonce that is used once
	charset    = "utf-8"
	algorithm  = "md5-sess"
	protection = "auth"
)

// ErrRefused is returned for a wrong user name, password or proof, and for a malformed token.
var ErrRefused = errors.New("DIGEST-MD5: refused")

// ErrFIPS is the error in a process that may not use MD5. There, Respond returns it, and NewKey and Verify panic.
var ErrFIPS = errors.New("GODEBUG=fips140=only forbids the MD5 of DIGEST-MD5: use client certificates in place of SASL")

func refused(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrRefused, fmt.Sprintf(format, args...))
}

// Key is the hash of a user's name, realm and password, which is all that either side needs. It is as secret as the
// password.
type Key [md5.Size]byte

// NewKey returns a user's key.
func NewKey(user, realm, password string) Key {
	return md5.Sum([]byte(latin1(user) + ":" + latin1(realm) + ":" + latin1(password)))
}

// latin1 converts s to ISO 8859-1 if that has all its characters, and otherwise returns s unchanged. The RFC requires
// this before hashing.
func latin1(s string) string {
	b := make([]byte, 0, len(s))
	for _, r := range s {
		if r > 0xff {
			return s
		}
		b = append(b, byte(r))
	}
	return string(b)
}

// exchange holds the inputs from which both sides compute their digests.
type exchange struct {
	key                Key
	nonce, cnonce, uri string
	authzid            *string // the identity that the client wants to act as; nil if absent
}

const clientMethod, serverMethod = "AUTHENTICATE", ""

// response computes the client's digest for clientMethod, and the server's proof for serverMethod.
func (e *exchange) response(method string) string {
	a1 := string(e.key[:]) + ":" + e.nonce + ":" + e.cnonce
	if e.authzid != nil {
		a1 += ":" + *e.authzid
	}
	return hash(hash(a1) + ":" + e.nonce + ":" + nonceCount + ":" + e.cnonce + ":" + protection + ":" + hash(method+":"+e.uri))
}

func hash(s string) string {
	sum := md5.Sum([]byte(s)) //nolint:gosec // the mechanism prescribes MD5
	return hex.EncodeToString(sum[:])
}

// Challenge returns a server's first token. The nonce must be random and must not contain a quote or a backslash.
func Challenge(nonce string) []byte {
	return fmt.Appendf(nil, `realm="%s",nonce="%s",charset=%s,algorithm=%s`, Realm, nonce, charset, algorithm)
}

// Verify checks a client's response to Challenge(nonce). It returns the authenticated user and the token that proves to
// the client that the server knows the password. Like Apache ZooKeeper, it does not let authzid change the client's
// identity. Its running time reveals neither whether a user exists nor how wrong a response is. Every error wraps
// ErrRefused.
func Verify(nonce string, response []byte, users map[string]Key) (user string, proof []byte, err error) {
	fields, err := parse(response, ResponseBytesMax, "username", "realm", "nonce", "cnonce", "nc", "qop", "digest-uri", "response", "charset", "authzid")
	if err != nil {
		return "", nil, err
	}

	for _, name := range []string{"username", "nonce", "cnonce", "digest-uri", "response"} {
		if _, present := fields[name]; !present {
			return "", nil, refused("a response without %s", name)
		}
	}

	for _, want := range []struct{ name, value string }{{"nc", nonceCount}, {"qop", protection}, {"charset", charset}} {
		if got, present := fields[want.name]; present && got != want.value {
			return "", nil, refused("%s is %.40q, not %s", want.name, got, want.value)
		}
	}
	switch {
	case fields["realm"] != Realm:
		return "", nil, refused("realm %.40q is not %s", fields["realm"], Realm)
	case !strings.EqualFold(fields["digest-uri"], URI):
		return "", nil, refused("digest-uri %.60q is not %s", fields["digest-uri"], URI)
	case nonce == "" || fields["nonce"] != nonce:
		return "", nil, refused("not a response to the challenge")
	}

	user = fields["username"]
	key, known := users[user] // an unknown user takes the same path with a zero key
	e := exchange{key: key, nonce: nonce, cnonce: fields["cnonce"], uri: fields["digest-uri"]}
	if id, present := fields["authzid"]; present {
		e.authzid = &id
	}

	equal := subtle.ConstantTimeCompare([]byte(e.response(clientMethod)), []byte(fields["response"])) == 1
	if !equal || !known {
		return "", nil, refused("user %.60q: wrong name or password", user)
	}
	return user, []byte("rspauth=" + e.response(serverMethod)), nil
}

// Respond returns the client's response to a challenge. cnonce is the client's nonce, with the same requirements as
// that of Challenge. Pass proof to CheckProof together with the server's next token.
func Respond(challenge []byte, user, password, cnonce string) (response []byte, proof string, err error) {
	if fips140.Enforced() {
		return nil, "", ErrFIPS
	}
	fields, err := parse(challenge, ChallengeBytesMax, "realm", "nonce", "qop", "charset", "algorithm")
	if err != nil {
		return nil, "", err
	}

	switch cs, present := fields["charset"]; {
	case fields["algorithm"] != algorithm:
		return nil, "", refused("algorithm %.40q is not %s", fields["algorithm"], algorithm)
	case fields["nonce"] == "":
		return nil, "", refused("a challenge without nonce")
	case present && cs != charset:
		return nil, "", refused("charset %.40q is not %s", cs, charset)
	}
	isSupported := func(offered string) bool { return strings.TrimSpace(offered) == protection }
	if qop, present := fields["qop"]; present && !slices.ContainsFunc(strings.Split(qop, ","), isSupported) {
		return nil, "", refused("the server wants the protection %.40q", qop)
	}

	e := exchange{key: NewKey(user, fields["realm"], password), nonce: fields["nonce"], cnonce: cnonce, uri: URI}
	response = fmt.Appendf(nil, `charset=%s,username=%s,realm=%s,nonce=%s,nc=%s,cnonce=%s,digest-uri="%s",response=%s,qop=%s`,
		charset, quote(user), quote(fields["realm"]), quote(e.nonce), nonceCount, quote(cnonce), URI, e.response(clientMethod), protection)
	return response, e.response(serverMethod), nil
}

// CheckProof checks the token by which a server shows that it knows the password.
func CheckProof(token []byte, proof string) error {
	fields, err := parse(token, ChallengeBytesMax, "rspauth")
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare([]byte(fields["rspauth"]), []byte(proof)) != 1 {
		return refused("the server does not know the password")
	}
	return nil
}

var quoted = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

func quote(s string) string { return `"` + quoted.Replace(s) + `"` }

// User returns the user that a response claims to be of, or "" if it is malformed. Only Verify proves the claim.
func User(response []byte) string {
	fields, _ := parse(response, ResponseBytesMax, "username")
	return fields["username"]
}
