package configkeys

import (
	"crypto/tls"
	"fmt"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
)

// This file turns Kafka's ssl.* keys into TLS configurations: for listeners, for ZooKeeper and for an OAuth provider.

// scope looks up keys under several prefixes, in order of precedence.
type scope struct {
	*File
	prefixes []string
}

// listenerScope returns the scope in which a listener's own keys override the general ones.
func (f *File) listenerScope(l *Listener) scope {
	return scope{f, []string{listenerPrefix + strings.ToLower(l.Name) + ".", ""}}
}

// key returns the first combination of name and prefix that the file sets, or else the last combination.
func (s scope) key(names ...string) string {
	var all []string
	for _, name := range names {
		for _, prefix := range s.prefixes {
			all = append(all, prefix+name)
		}
	}
	return s.firstSet(all...)
}

func (s scope) value(name string) string { return s.Value(s.key(name)) }

// tls loads the key store and trust store that the ssl.* keys name. It detects a store's type from the content and
// ignores the *.type keys.
func (s scope) tls(clientAuth tls.ClientAuthType) *tls.Config {
	// The settings are added in steps, each with a load, so that an error can name the key that caused it.
	stores := tlsconn.Stores{Protocols: s.value("ssl.enabled.protocols")}
	if _, ok := s.loadTLS(stores, "ssl.enabled.protocols"); !ok {
		return nil
	}
	stores.CipherSuites = s.value("ssl.cipher.suites")
	if _, ok := s.loadTLS(stores, "ssl.cipher.suites"); !ok {
		return nil
	}

	stores.KeyStore = s.value("ssl.keystore.location")
	stores.KeyStorePassword = s.value("ssl.keystore.password")
	stores.KeyPassword = s.value("ssl.key.password")
	stores.KeyStorePEM = s.value("ssl.keystore.key") + s.value("ssl.keystore.certificate.chain")
	if _, ok := s.loadTLS(stores, "ssl.keystore.key", "ssl.keystore.location"); !ok {
		return nil
	}

	stores.TrustStore = s.value("ssl.truststore.location")
	stores.TrustStorePassword = s.value("ssl.truststore.password")
	stores.TrustStorePEM = s.value("ssl.truststore.certificates")
	stores.ClientAuth = clientAuth
	stores.Logger = s.Logger
	stores.SkipHostnameVerification = s.value("ssl.endpoint.identification.algorithm") == ""
	c, _ := s.loadTLS(stores, "ssl.truststore.certificates", "ssl.truststore.location")
	return c
}

// loadTLS loads the stores. If that fails, it records the error under one of the blamed keys, and returns nil.
func (s scope) loadTLS(stores tlsconn.Stores, blamed ...string) (_ *tls.Config, ok bool) {
	c, err := tlsconn.Load(stores)
	if err != nil {
		s.Fail(s.key(blamed...), "%w", err)
		return nil, false
	}
	return c, true
}

var clientAuths = map[string]tls.ClientAuthType{"none": tls.NoClientCert, "requested": tls.VerifyClientCertIfGiven, "required": tls.RequireAndVerifyClientCert}

// ListenerTLS returns a listener's TLS configuration, or nil if it has none, and the rules that map client certificates
// to principals.
func (f *File) ListenerTLS(l *Listener) (c *tls.Config, rules string) {
	if !strings.HasSuffix(l.Protocol, "SSL") {
		return nil, ""
	}
	s := f.listenerScope(l)
	key := s.key("ssl.client.auth")
	clientAuth, ok := clientAuths[strings.ToLower(f.Value(key))]
	if !ok {
		f.Fail(key, "%.60q is not none, requested or required", f.Value(key))
	}

	forAllListeners := key == "ssl.client.auth" // without this listener's prefix
	if l.Protocol == "SASL_SSL" && forAllListeners && clientAuth != tls.NoClientCert {
		f.warn(key, "does not hold for listener %s, which has SASL; %s would", l.Name, s.prefixes[0]+key)
		clientAuth = tls.NoClientCert
	}

	if c = s.tls(clientAuth); c != nil && len(c.Certificates) == 0 {
		f.Fail(s.key("ssl.keystore.location"), "is missing: listener %s needs a certificate and its key", l.Name)
	}
	rulesKey := s.key("ssl.principal.mapping.rules")
	if _, err := tlsconn.ParseRules(f.Value(rulesKey)); err != nil {
		f.Fail(rulesKey, "%w", err)
	}
	return c, f.Value(rulesKey)
}

// ZookeeperTLS returns the TLS configuration for connections to ZooKeeper, or nil.
func (f *File) ZookeeperTLS() *tls.Config {
	if f.Value("zookeeper.ssl.client.enable") != "true" {
		return nil
	}
	return scope{f, []string{"zookeeper."}}.tls(tls.NoClientCert)
}

// providerTLS returns the TLS configuration for the identity provider at url, from the ssl.* options of
// OAuthBearerLoginModule. It returns nil if there are none. As in Kafka, the file's own ssl.* keys do not apply.
func (f *File) providerTLS(modules *jaasConfig, url string) *tls.Config {
	values := map[string]string{}
	for name, value := range modules.prefixed("ssl.", moduleOf[sasl.OAuthBearer]) {
		values["ssl."+name] = value
		if Find("ssl."+name) == nil {
			f.warn(modules.place.Key, "the option ssl.%.60s is not known", name)
		}
	}

	if len(values) == 0 {
		return nil
	}
	if !sasl.IsHTTPS(url) {
		f.warn(modules.place.Key, "the options ssl.* do not count for a URL of the identity provider that is not https")
		return nil
	}

	options := OfClient(values)
	options.Logger = f.Logger
	c := scope{options, []string{""}}.tls(tls.NoClientCert)
	for _, e := range options.Errors {
		f.failAt(modules.place, fmt.Errorf("option %s: %w", e.Key, e.Err))
	}
	return c
}
