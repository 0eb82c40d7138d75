package brokercfg

import (
	"cmp"
	"crypto/tls"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
	"github.com/vivarium-go/vivarium/zk"
)

// defaultQuotaWindow matches Kafka's default of eleven one-second windows, the last of which is incomplete.
const defaultQuotaWindow = 10 * time.Second

// Protocol returns Kafka's name for the listener's security protocol.
func (l *Listener) Protocol() string {
	return sasl.Protocol(l.TLS != nil, l.SASL != nil)
}

// IsSecure reports whether a listener is safe to expose: it encrypts, and an unauthenticated client can do nothing.
func (c *Config) IsSecure(l *Listener) bool {
	deniesAnonymous := c.Authorizer != nil && !c.Authorizer.AllowEveryoneIfNoACLFound && !slices.Contains(c.Authorizer.SuperUsers, acl.Anonymous)
	return l.TLS != nil && (l.SASL != nil || l.TLS.ClientAuth == tls.RequireAndVerifyClientCert || deniesAnonymous)
}

// Credentials returns the TLS configuration and SASL login with which this broker connects to the named listener of
// another broker. Each is nil if this broker's listener of that name does not use it.
func (c *Config) Credentials(listener string) (secure *tls.Config, login *sasl.Login) {
	for _, l := range c.Listeners {
		if l.Name == listener && l.TLS != nil {
			secure = cmp.Or(c.InterBrokerTLS, l.TLS)
		}
		if l.Name == listener && l.SASL != nil && c.InterBrokerSASL != nil {
			login = c.InterBrokerSASL.Following(l.SASL) // the password changes when that user's on the listener does
		}
	}
	return secure, login
}

// Chroot returns the path below which the broker's znodes are, or "". An entry of Servers that is a connect string may
// name it.
func (c *Config) Chroot() string {
	for _, server := range c.Zookeeper.Servers {
		if _, chroot, err := zk.ParseConnectString(server); err == nil && chroot != "" {
			return chroot
		}
	}
	return strings.TrimSuffix(c.Zookeeper.Chroot, "/")
}

// validateSecurity checks TLS, SASL and the authorizer. c must have its defaults.
func (c *Config) validateSecurity(v *violations) {
	v.notNegative("MaxConnectionCreationRate", reflect.ValueOf(c.MaxConnectionCreationRate))
	v.notNegative("QuotaWindow", reflect.ValueOf(c.QuotaWindow))
	for i, l := range c.Listeners {
		if t := l.TLS; t != nil && !tlsrenew.CanServe(t) {
			v.addf("Listeners[%d].TLS has no certificate", i)
		}
		if _, err := tlsconn.ParseRules(l.PrincipalMappingRules); err != nil {
			v.addf("Listeners[%d].PrincipalMappingRules: %w", i, err)
		}
		if l.SASL != nil {
			if err := l.SASL.Validate(); err != nil {
				v.addf("Listeners[%d].SASL: %w", i, err)
			}
		}
		if l.Name == c.InterBrokerListenerName {
			c.validateInterBroker(v, &l)
		}
	}

	if c.Authorizer != nil {
		for _, p := range c.Authorizer.SuperUsers {
			if err := acl.CheckPrincipal(p); err != nil {
				v.addf("Authorizer.SuperUsers: %w", err)
			}
		}
	}
}

// validateInterBroker checks that the broker's credentials match l, the inter-broker listener.
func (c *Config) validateInterBroker(v *violations, l *Listener) {
	if c.InterBrokerTLS != nil && l.TLS == nil {
		v.addf("InterBrokerTLS is set, but the listener between brokers, %s, has no TLS", l.Name)
	}
	login := c.InterBrokerSASL
	if login == nil && l.SASL == nil {
		return
	}
	switch {
	case login == nil:
		v.addf("InterBrokerSASL is missing: the listener between brokers, %s, asks for a login", l.Name)
	case l.SASL == nil:
		v.addf("InterBrokerSASL is set, but the listener between brokers, %s, has no SASL", l.Name)
	case login.Validate() != nil:
		v.addf("InterBrokerSASL: %w", login.Validate())
	case !slices.Contains(l.SASL.Enabled(), login.Name()):
		v.addf("InterBrokerSASL uses %s, which listener %s has not enabled", login.Name(), l.Name)
	}
}
