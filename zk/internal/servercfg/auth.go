package servercfg

import (
	"crypto/fips140"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/internal/security/digestid"
	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// AuthScheme is a host program's own authentication scheme; see zk.AuthScheme.
type AuthScheme struct {
	Authenticate func(from AuthPeer, credential []byte) (ids []string, err error)
	Valid        func(id string) bool
	Matches      func(clientID, entryID string) bool
}

// AuthPeer describes the client that presents a credential.
type AuthPeer struct {
	Addr net.Addr
	TLS  *tls.ConnectionState
}

// builtinSchemes are reserved: no AuthScheme may use these names.
var builtinSchemes = []string{"", "world", "auth", "digest", "ip", "x509", SchemeSASL, SchemeEnsemble, tree.SchemeSuper}

// SchemeEnsemble is the scheme of credentials that name the ensemble a client expects.
const SchemeEnsemble = "ensemble"

// validateAuth reports errors in the settings for authentication and authorization.
func (c *Config) validateAuth(fail func(format string, args ...any)) {
	for name := range c.AuthSchemes {
		if slices.Contains(builtinSchemes, name) {
			fail("AuthSchemes: the scheme %q is built in", name)
		}
	}
	user, hash, found := strings.Cut(c.SuperDigest, ":")
	malformed := !found || user == "" || hash == ""
	if c.SuperDigest != "" && malformed {
		fail("SuperDigest is not of the form user:digest") // not quoted: it may be a password
	}
	if !digestid.Known(c.DigestAlgorithm) {
		fail("DigestAlgorithm %q is not known", c.DigestAlgorithm)
	}
	c.validateSASL(fail)
	c.validateFIPS(fail)
	for _, e := range c.Clients {
		if err := validateTLS(e.TLS); err != nil {
			fail("client address %q: %w", e.Address, err)
		}
	}
}

// fipsKeyBytesMin is the shortest key that HMAC takes under GODEBUG=fips140=only.
const fipsKeyBytesMin = 14

// validateFIPS reports the settings that would make Go's cryptography panic under GODEBUG=fips140=only.
func (c *Config) validateFIPS(fail func(format string, args ...any)) {
	if !fips140.Enforced() {
		return
	}
	if c.HasSASL() {
		fail("SASLUsers or SASLPassword: %w", digestmd5.ErrFIPS)
	}
	isShort := func(secret []byte) bool { return len(secret) > 0 && len(secret) < fipsKeyBytesMin }
	if isShort(c.PeerSecret) || isShort(c.PeerJoinSecret) {
		fail("PeerSecret or PeerJoinSecret (on nodes: the brokers' login) is short: GODEBUG=fips140=only needs %d bytes or more", fipsKeyBytesMin)
	}
}

// AllowsWrite reports whether the host program's hook Config.MayWrite, which must not be nil, permits every operation
// of a client's write.
func (c *Config) AllowsWrite(txn *tree.Txn) bool {
	refused := func(op jute.Op) bool {
		var perm int32
		switch op.Type {
		case jute.OpCheck:
			return false
		case jute.OpDelete, jute.OpDeleteContainer:
			perm = jute.PermDelete
		case jute.OpSetData:
			perm = jute.PermWrite
		case jute.OpSetACL:
			perm = jute.PermAdmin
		default:
			perm = jute.PermCreate
		}
		return !c.MayWrite(txn.Auth, perm, strings.Clone(op.Path)) // the path is in the connection's buffer
	}
	switch {
	case c.SkipACL || slices.ContainsFunc(txn.Auth, func(id jute.ID) bool { return id.Scheme == tree.SchemeSuper }):
		return true
	case txn.Kind == tree.KindOp: // a single operation, not a multi
		return !refused(txn.Op)
	}
	return !slices.ContainsFunc(txn.Ops, refused)
}

// saslNameBytesMax bounds SASL names and passwords, so that a DIGEST-MD5 response fits in one SASL token.
const saslNameBytesMax = 1024

func (c *Config) validateSASL(fail func(format string, args ...any)) {
	for user, password := range c.SASLUsers {
		if err := ValidateSASL(user, password); err != nil {
			fail("SASLUsers: user %.60q: %w", user, err)
		}
	}
	for _, scheme := range c.RequireAuth {
		if err := c.CanRequire(scheme); err != nil {
			fail("RequireAuth: %w", err)
		}
	}
}

// CanRequire returns an error if no client can have an identity of the scheme.
func (c *Config) CanRequire(scheme string) error {
	_, own := c.AuthSchemes[scheme]
	switch {
	case scheme == SchemeSASL && !c.HasSASL():
		return errors.New("sasl, but there are no SASL users")
	case own || slices.Contains([]string{SchemeSASL, "digest", "x509", "ip"}, scheme):
		return nil
	}
	return fmt.Errorf("the scheme %.40q is not known", scheme)
}

// ValidateSASL checks a name and a password. The error repeats neither.
func ValidateSASL(user, password string) error {
	switch {
	case user == "":
		return errors.New("a SASL user without a name")
	case len(user) > saslNameBytesMax || len(password) > saslNameBytesMax:
		return fmt.Errorf("a name or password of more than %d bytes", saslNameBytesMax)
	case !utf8.ValidString(user) || !utf8.ValidString(password) || strings.ContainsRune(user, 0):
		return errors.New("a name or password that is not text")
	}
	return nil
}

func validateTLS(t *tls.Config) error {
	switch {
	case t == nil:
		return nil
	case !tlsrenew.CanServe(t):
		return errors.New("TLS without a certificate")
	case t.MinVersion != 0 && t.MinVersion < tls.VersionTLS12:
		return fmt.Errorf("%s is too old: TLS 1.2 at least", tls.VersionName(t.MinVersion))
	}
	return nil
}

// AuthenticatesClients reports whether t requires a client certificate.
func AuthenticatesClients(t *tls.Config) bool {
	return t != nil && t.ClientAuth == tls.RequireAndVerifyClientCert
}

// SchemeSASL is the scheme of clients that authenticate by SASL.
const SchemeSASL = "sasl"

// HasSASL reports whether clients can log in by SASL.
func (c *Config) HasSASL() bool { return len(c.SASLUsers) > 0 || c.SASLPassword != nil }

// SASLKeys returns the keys that the server derives from its users' passwords and keeps in memory.
func (c *Config) SASLKeys() map[string]digestmd5.Key {
	keys := make(map[string]digestmd5.Key, len(c.SASLUsers))
	for user, password := range c.SASLUsers {
		keys[user] = digestmd5.NewKey(user, digestmd5.Realm, password)
	}
	return keys
}

// SatisfiesRequireAuth reports whether these identities satisfy RequireAuth.
func (c *Config) SatisfiesRequireAuth(ids []jute.ID) bool {
	return len(c.RequireAuth) == 0 || slices.ContainsFunc(ids, func(id jute.ID) bool { return slices.Contains(c.RequireAuth, id.Scheme) })
}

// ClientsMustLogIn reports whether every client needs a login or a certificate.
func (c *Config) ClientsMustLogIn() bool {
	needsNoCertificate := func(e Endpoint) bool { return !AuthenticatesClients(e.TLS) }
	return len(c.RequireAuth) > 0 || (len(c.Clients) > 0 && !slices.ContainsFunc(c.Clients, needsNoCertificate))
}

// PeersProveSecret reports whether a server that joins has to know a secret.
func (c *Config) PeersProveSecret() bool {
	return len(c.PeerJoinSecret) > 0 || len(c.PeerSecret) > 0 || secret.IsUsedBy(c.PeerTLS)
}

// JoiningBypassesLogins reports whether a new server, which gets every znode, would have to prove less than a client.
func (c *Config) JoiningBypassesLogins() bool {
	certificatesOnBothPorts := len(c.RequireAuth) == 0 && c.PeerTLS != nil
	return c.ClientsMustLogIn() && !certificatesOnBothPorts && !c.PeersProveSecret()
}
