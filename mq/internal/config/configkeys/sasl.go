package configkeys

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
)

// This file turns Kafka's sasl.* keys and JAAS login modules into the SASL settings of a listener, and into the login
// of a broker or client. A key may be set for all listeners, for one, or for one of its mechanisms. A scope finds the
// most specific one.
//
// Errors are not returned: Fail and failAt collect them in the File.

// moduleOf maps each supported SASL mechanism to Kafka's login module for it.
var moduleOf = map[string]string{
	"PLAIN": "PlainLoginModule", "SCRAM-SHA-256": "ScramLoginModule", "SCRAM-SHA-512": "ScramLoginModule", "OAUTHBEARER": "OAuthBearerLoginModule",
}

// checkMechanism reports whether a mechanism is supported. If not, it records an error under key.
func (f *File) checkMechanism(key, mechanism string) bool {
	if moduleOf[mechanism] == "" {
		f.Fail(key, "%.60q is not supported: name PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER", mechanism)
	}
	return moduleOf[mechanism] != ""
}

// mechanismScope returns the scope of a listener's keys for one mechanism, and the mechanism's JAAS modules.
func (f *File) mechanismScope(l *Listener, mechanism string) (scope, *jaasConfig) {
	s := f.listenerScope(l)
	listenerOnly := s.prefixes[0] // listener.name.NAME.
	mechanismOnly := listenerOnly + strings.ToLower(mechanism) + "."
	s.prefixes = slices.Insert(s.prefixes, 0, mechanismOnly) // the first prefix takes precedence
	key := mechanismOnly + "sasl.jaas.config"
	modules := f.findJAAS(key, strings.ToLower(l.Name)+".KafkaServer", "KafkaServer")
	if modules == nil {
		f.Fail(key, "is missing, and so is a JAAS file with the section KafkaServer")
	}
	return s, modules
}

func (s scope) duration(name string) time.Duration { return Find(name).Duration(number(s.value(name))) }

// ListenerSASL returns a listener's SASL configuration, or nil if the listener does not use SASL.
func (f *File) ListenerSASL(l *Listener) *sasl.Config {
	if !strings.HasPrefix(l.Protocol, "SASL") {
		return nil
	}
	key := f.listenerScope(l).key("sasl.enabled.mechanisms")
	c := &sasl.Config{Mechanisms: split(f.Value(key), ",")}
	if len(c.Mechanisms) == 0 {
		f.Fail(key, "names no mechanism")
	}

	for _, mechanism := range c.Mechanisms {
		if !f.checkMechanism(key, mechanism) {
			continue
		}
		s, modules := f.mechanismScope(l, mechanism)
		if most := s.duration("connections.max.reauth.ms"); most > 0 { // the shortest applies to all mechanisms
			c.SessionMax = min(most, cmp.Or(c.SessionMax, most))
		}
		if modules == nil {
			continue
		}
		switch mechanism {
		case "PLAIN":
			c.PlainUsers, c.PlainPassword = f.users(modules, moduleOf[mechanism])
			if len(c.PlainUsers) == 0 {
				f.failAt(modules.place, errors.New(`there is no PlainLoginModule with user_NAME="PASSWORD"`))
			}
		case "OAUTHBEARER":
			c.OAuth = s.oauth(modules)
			if c.OAuth.Unsigned {
				f.warn(key, "without sasl.oauthbearer.jwks.endpoint.url tokens need no signature: any client can be any user")
			}
		}
	}
	return c
}

// oauth returns the settings with which the broker validates OAUTHBEARER tokens.
func (s scope) oauth(modules *jaasConfig) *sasl.OAuthConfig {
	const url, handler = "sasl.oauthbearer.jwks.endpoint.url", "sasl.server.callback.handler.class"
	const noSkew = -1 // OAuthConfig takes 0 for its default
	if s.value(url) != "" {
		return &sasl.OAuthConfig{
			JWKSURL: s.value(url), JWKSTLS: s.providerTLS(modules, s.value(url)),
			JWKSRefresh: s.duration("sasl.oauthbearer.jwks.endpoint.refresh.ms"),
			Issuer:      s.value("sasl.oauthbearer.expected.issuer"), Audiences: split(s.value("sasl.oauthbearer.expected.audience"), ","),
			AllowUnverifiedIssuer:   s.value("sasl.oauthbearer.allow.unverified.issuer") == "true",
			AllowUnverifiedAudience: s.value("sasl.oauthbearer.allow.unverified.audience") == "true",
			SubjectClaim:            s.value("sasl.oauthbearer.sub.claim.name"), ClockSkew: cmp.Or(s.duration("sasl.oauthbearer.clock.skew.seconds"), noSkew),
		}
	}
	if apacheClass(s.value(handler)) == "OAuthBearerValidatorCallbackHandler" {
		s.Fail(s.key(handler), "needs %s", url)
	}
	if modules.option(anyClass, "unsecuredValidatorRequiredScope") != "" {
		s.warn(s.key("sasl.enabled.mechanisms"), "unsecuredValidatorRequiredScope is not checked: a client that signs nothing can claim any scope")
	}
	// Without the issuer's keys, the broker takes Kafka's unsecured tokens.
	return &sasl.OAuthConfig{Unsigned: true, SubjectClaim: modules.option(anyClass, "unsecuredValidatorPrincipalClaimName")}
}

// InterBrokerSASL returns the login with which the broker authenticates at listener l of other brokers, or nil if l
// does not use SASL.
func (f *File) InterBrokerSASL(l *Listener) *sasl.Login {
	const key = "sasl.mechanism.inter.broker.protocol"
	mechanism := f.Value(key)
	if !strings.HasPrefix(l.Protocol, "SASL") || !f.checkMechanism(key, mechanism) {
		return nil
	}
	if !slices.Contains(split(f.listenerScope(l).value("sasl.enabled.mechanisms"), ","), mechanism) {
		f.Fail(key, "%s is not among the sasl.enabled.mechanisms of listener %s", mechanism, l.Name)
		return nil
	}
	s, modules := f.mechanismScope(l, mechanism)
	return s.credentials(mechanism, modules)
}

// credentials builds a mechanism's login from JAAS modules. It returns nil if modules is nil.
func (s scope) credentials(mechanism string, modules *jaasConfig) *sasl.Login {
	if modules == nil {
		return nil
	}
	option := func(name string) string { return modules.option(moduleOf[mechanism], name) }
	l := &sasl.Login{Mechanism: mechanism}
	switch url := s.value("sasl.oauthbearer.token.endpoint.url"); {
	case mechanism != "OAUTHBEARER":
		l.User = option("username")
		l.Password = option("password")
	case url == "": // the client makes an unsigned token itself
		l.User = option("unsecuredLoginStringClaim_sub")
		l.Extensions = modules.prefixed("unsecuredLoginExtension_", moduleOf[mechanism])
	default:
		l.User = cmp.Or(s.value("sasl.oauthbearer.client.credentials.client.id"), option("clientId"))
		l.Password = cmp.Or(s.value("sasl.oauthbearer.client.credentials.client.secret"), option("clientSecret"))
		l.TokenTLS = s.providerTLS(modules, url)
		l.TokenURL = url
		l.Scope = cmp.Or(s.value("sasl.oauthbearer.scope"), option("scope"))
		l.Extensions = modules.prefixed("extension_", moduleOf[mechanism])
	}

	if option("tokenauth") == "true" { // a login by delegation token
		s.failAt(modules.place, errors.New(noTokens))
	}
	if err := l.Validate(); err != nil && len(s.Errors) == 0 {
		s.failAt(modules.place, err)
	}
	return l
}

// SuperUsers returns the principals that may do everything.
func (f *File) SuperUsers() []string {
	const key = "super.users"
	all := split(f.Value(key), ";")
	for _, principal := range all {
		if kind, name, _ := strings.Cut(principal, ":"); kind == "" || name == "" {
			f.Fail(key, "%.100q is not a principal such as User:alice", principal)
		} else if strings.Contains(name, "User:") {
			f.warn(key, "%.100q is one principal: separate principals with semicolons", principal)
		}
	}
	return all
}

// QuotaWindow returns the period over which rates are measured for quotas. It counts only Kafka's complete windows,
// which are all but the current one.
func (f *File) QuotaWindow() time.Duration {
	const size = "quota.window.size.seconds"
	return Find(size).Duration(max(number(f.Value("quota.window.num"))-1, 1) * number(f.Value(size)))
}
