package mq

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/internal/address"
	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
)

// TLSStores names the files with a client's or broker's certificate and with the authorities that it trusts, as Kafka's
// keys ssl.* do. A store is PEM, JKS or PKCS12; its content says which.
type TLSStores struct {
	// KeyStore (ssl.keystore.location) holds a private key and its certificate chain. Empty: no certificate, which only
	// a client can do without.
	KeyStore string
	// KeyFile holds the private key as PEM, if KeyStore is PEM and has only certificates.
	KeyFile string
	// KeyStorePassword (ssl.keystore.password) opens the store, KeyPassword (ssl.key.password) the key in it. An empty
	// KeyPassword is the store's.
	KeyStorePassword, KeyPassword string
	// TrustStore (ssl.truststore.location) holds the authorities. Empty: a client trusts those of the operating system.
	TrustStore string
	// TrustStorePassword (ssl.truststore.password).
	TrustStorePassword string
	// KeyStorePEM (ssl.keystore.key and ssl.keystore.certificate.chain, one after the other) and TrustStorePEM
	// (ssl.truststore.certificates) are text in the place of files. Line ends may be missing, as in a properties file.
	KeyStorePEM, TrustStorePEM string
	// ClientAuth (ssl.client.auth) is what a broker asks of clients: tls.RequireAndVerifyClientCert (required) or
	// tls.VerifyClientCertIfGiven (requested). Both need a trust store. 0: no certificate.
	ClientAuth tls.ClientAuthType
	// SkipHostnameVerification (an empty ssl.endpoint.identification.algorithm) accepts a broker's trusted certificate
	// whatever host it names.
	SkipHostnameVerification bool
	// Protocols (ssl.enabled.protocols) and CipherSuites (ssl.cipher.suites) are lists with commas, by Java's names.
	// Empty: TLSv1.2 and TLSv1.3, with Go's suites.
	Protocols, CipherSuites string
	// Logger is told when the files were read again, or could not be. Nil: the log of a broker, server or client that
	// uses them.
	Logger *slog.Logger
}

// Load reads the stores and returns a configuration for any listener or dialer of mq and zk. The error names the file.
//
// The files are read again for new connections, at most once a second. While a store is unreadable, half written, or
// has a key that does not fit its certificate, its former content stays in use.
//
// The caller may change the result, or a Clone of it, before it is used: every setting takes effect, and the files are
// still reloaded. Certificates and pools that the caller replaces or adds to are the caller's, and are not renewed.
func (s TLSStores) Load() (*tls.Config, error) {
	c, err := tlsconn.Load(tlsconn.Stores(s))
	if err != nil {
		return nil, fmt.Errorf("mq: TLS: %w", escape.PathIn(err, s.KeyStore, s.KeyFile, s.TrustStore))
	}
	return c, nil
}

// SecretTLS returns the mutual TLS that secret-file=FILE gives to an address of [Open]. A client that has the secret
// may do everything; see [the page on secrets]. The file is read once, by this call.
//
// For NodeConfig.TLS, pass the node's own entry of Hosts, and any further names that clients dial. Without hosts the
// result is a client's: for ClientConfig.TLS, zk.ClientConfig.TLS, or another Go client. To an Authorizer, every holder
// of the secret is User:CN=vivarium.
//
// [the page on secrets]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/secure.md
func SecretTLS(file string, hosts ...string) (*tls.Config, error) {
	var names []string
	for i, entry := range hosts {
		host, err := address.ParseHost(entry)
		if err != nil {
			return nil, fmt.Errorf("mq: SecretTLS: host %d %w", i+1, err)
		}
		names = append(names, host.Name)
	}

	secure, err := secret.TLS(file, names...)
	if err != nil {
		return nil, fmt.Errorf("mq: %w", escape.PathIn(err, file))
	}
	return secure, nil
}

// SASLLogin is how a client, or a broker that connects to other brokers, logs in. It logs in again on the same
// connection before its session ends (KIP-368).
type SASLLogin struct {
	// Mechanism (sasl.mechanism) is PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, or the name of Custom. Empty:
	// OAUTHBEARER with Token or TokenURL, else SCRAM-SHA-512.
	Mechanism string
	// User and Password are for PLAIN and SCRAM; with TokenURL they are the client's id and secret. OAUTHBEARER with
	// nothing but User sends an unsigned token, as Kafka's default login does.
	User, Password string
	// NewPassword replaces the Password for PLAIN and SCRAM, unless it returns "". It is called for each login,
	// concurrently. Nil: the password never changes.
	NewPassword func() string
	// Token returns a bearer token. It is called for each login, concurrently.
	Token func(ctx context.Context) (string, error)
	// TokenURL (sasl.oauthbearer.token.endpoint.url) issues tokens for client credentials (RFC 6749 4.4), of Scope if
	// that is set. A file: URL holds the token itself.
	TokenURL, Scope string
	// TokenTLS (the options ssl.* of sasl.jaas.config) is for an https TokenURL with a private authority, or one that
	// asks for a certificate; TLSStores builds one from files. Nil: the authorities of the operating system.
	TokenTLS *tls.Config
	// Extensions are sent with the token (KIP-342).
	Extensions map[string]string
	// Custom logs in by a mechanism of the program's own: exchange sends a message and returns the broker's response.
	// It is called concurrently.
	Custom func(ctx context.Context, exchange func(message []byte) ([]byte, error)) error
}

// SASLConfig is how the clients of a listener log in. The zero value accepts the users that the cluster stores
// (Client.SetSCRAMPassword), by SCRAM. The functions are called concurrently, and must return when their context ends.
// Their errors go to the log, not to the client.
type SASLConfig struct {
	// Mechanisms (sasl.enabled.mechanisms) are those that clients may use. Empty: SCRAM-SHA-256, SCRAM-SHA-512, and
	// each one that a field below sets up.
	Mechanisms []string
	// PlainUsers (user_NAME in sasl.jaas.config) are the passwords for PLAIN, by user.
	PlainUsers map[string]string
	// PlainPassword changes those passwords while the broker runs. If ok is true, its password overrides the one in
	// PlainUsers, and an empty password revokes the user's login. The broker asks at each login and every second, and
	// closes the connections whose password has changed. It must not block. FileConfig sets one that follows their
	// file.
	PlainPassword func(user string) (password string, ok bool)
	// CheckPassword checks the PLAIN logins of all other users.
	CheckPassword func(ctx context.Context, user, password string) error
	// SCRAMUsers are passwords for SCRAM, by user. A password that the cluster stores for a user overrides the one
	// here.
	SCRAMUsers map[string]string
	// SCRAMPassword changes or revokes those passwords while the broker runs, as PlainPassword does for PlainUsers.
	SCRAMPassword func(user string) (password string, ok bool)
	// OAuth sets up OAUTHBEARER.
	OAuth *OAuthConfig
	// Custom are mechanisms of the program's own, by name; they override the built-in ones. The function is called for
	// each login, and the SASLStep that it returns is called for each message of the client, until the step returns a
	// user or an error.
	Custom map[string]func() SASLStep
	// SessionMax (connections.max.reauth.ms) is how long a login lasts; a login by token ends when the token expires,
	// if that is sooner. A connection that is used after that without a new login is closed. 0: as long as the
	// connection, or the token.
	SessionMax time.Duration
}

// SASLStep responds to one message of a client that logs in. With the last response it returns the user. The message is
// valid during the call only.
type SASLStep = func(ctx context.Context, message []byte) (answer []byte, user string, err error)

// OAuthConfig says which bearer tokens a broker accepts. One of JWKSURL, CheckToken and Unsigned must be set.
type OAuthConfig struct {
	// JWKSURL (sasl.oauthbearer.jwks.endpoint.url; https:, http: or file:) has the public keys that sign tokens.
	JWKSURL string
	// JWKSTLS (the options ssl.* of sasl.jaas.config) is for an https JWKSURL with a private authority, or one that
	// asks for a certificate; TLSStores builds one from files. Nil: the authorities of the operating system.
	JWKSTLS *tls.Config
	// JWKSRefresh (sasl.oauthbearer.jwks.endpoint.refresh.ms) is how long keys are used before they are read again. 0:
	// an hour.
	JWKSRefresh time.Duration
	// Issuer (sasl.oauthbearer.expected.issuer) must be the token's. JWKSURL needs it, since a provider may sign the
	// tokens of all its tenants with the same keys.
	Issuer string
	// Audiences (sasl.oauthbearer.expected.audience): a token must be for one of them. JWKSURL needs them.
	Audiences []string
	// AllowUnverifiedIssuer (sasl.oauthbearer.allow.unverified.issuer) permits an empty Issuer, which accepts any.
	AllowUnverifiedIssuer bool
	// AllowUnverifiedAudience (sasl.oauthbearer.allow.unverified.audience) permits empty Audiences, which accept any.
	AllowUnverifiedAudience bool
	// SubjectClaim (sasl.oauthbearer.sub.claim.name) names the user. Empty: sub.
	SubjectClaim string
	// ClockSkew (sasl.oauthbearer.clock.skew.seconds) is how far the issuer's clock may be off. 0: 30 s; negative: not
	// at all.
	ClockSkew time.Duration
	// CheckToken validates tokens instead of the fields above. A zero expiry means never.
	CheckToken func(ctx context.Context, token string, extensions map[string]string) (user string, expiry time.Time, err error)
	// Unsigned accepts tokens without a signature, as Kafka's default validator does: any client can be any user. It is
	// for tests, and a listener that other machines reach refuses it.
	Unsigned bool
}

// AuthorizerConfig (authorizer.class.name) has a broker check every request against the cluster's ACLs. A principal is
// "User:" and the name of a SASL login, or else of a client certificate, or else ANONYMOUS.
type AuthorizerConfig struct {
	// SuperUsers (super.users) are principals that may do everything. The brokers' own principals belong here, unless
	// an ACL allows them ACLClusterAction.
	SuperUsers []string
	// AllowEveryoneIfNoACLFound (allow.everyone.if.no.acl.found) opens the resources that no ACL matches. False: they
	// are for super users only.
	AllowEveryoneIfNoACLFound bool
}

// internal converts the configuration for package sasl.
func (c *SASLConfig) internal() *sasl.Config {
	if c == nil {
		return nil
	}
	return &sasl.Config{
		Mechanisms: c.Mechanisms, PlainUsers: c.PlainUsers, CheckPassword: c.CheckPassword, SCRAMUsers: c.SCRAMUsers,
		OAuth: (*sasl.OAuthConfig)(c.OAuth), Custom: c.Custom, SessionMax: c.SessionMax,
		PlainPassword: c.PlainPassword, SCRAMPassword: c.SCRAMPassword,
	}
}
