package brokercfg

import (
	"cmp"
	"crypto/tls"
	"reflect"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/tlsconn"
	"github.com/vivarium-go/vivarium/zk"
)

// defaultQuotaWindow is what Kafka's eleven windows of a second come to.
const defaultQuotaWindow = 10 * time.Second

// Protocol is the listener's security protocol, by Kafka's name.
func (l *Listener) Protocol() string {
	return sasl.Protocol(l.TLS != nil, l.SASL != nil)
}

// secures says that a listener is fit for a network: nobody can listen in, and a stranger can do nothing.
func (c *Config) secures(l *Listener) bool {
	closed := c.Authorizer != nil && !c.Authorizer.AllowEveryoneIfNoACLFound && !slices.Contains(c.Authorizer.SuperUsers, acl.Anonymous)
	return l.TLS != nil && (l.SASL != nil || l.TLS.ClientAuth == tls.RequireAndVerifyClientCert || closed)
}

// Credentials are what the broker shows to a listener like one of its own; nil for what that does not ask for.
func (c *Config) Credentials(listener string) (secure *tls.Config, login *sasl.Login) {
	for _, l := range c.Listeners {
		if l.Name == listener && l.TLS != nil {
			secure = cmp.Or(c.InterBrokerTLS, l.TLS)
		}
		if l.Name == listener && l.SASL != nil {
			login = c.InterBrokerSASL
		}
	}
	return secure, login
}

// chroot is where the broker's znodes begin. A connect string among the servers may name it.
func (c *Config) chroot() string {
	for _, server := range c.Zookeeper.Servers {
		if _, chroot, err := zk.ParseConnectString(server); err == nil && chroot != "" {
			return chroot
		}
	}
	return c.Zookeeper.Chroot
}

// validateSecurity checks TLS, SASL and the authorizer; defaults are filled in.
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
			c.validatePeers(v, &l)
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

// validatePeers checks that the broker can reach the others on the listener that is for them.
func (c *Config) validatePeers(v *violations, l *Listener) {
	if c.InterBrokerTLS != nil && l.TLS == nil {
		v.addf("InterBrokerTLS is set, but the listener between brokers, %s, has no TLS", l.Name)
	}
	switch login := c.InterBrokerSASL; {
	case login == nil && l.SASL != nil:
		v.addf("InterBrokerSASL is missing: the listener between brokers, %s, asks for a login", l.Name)
	case login == nil:
	case l.SASL == nil:
		v.addf("InterBrokerSASL is set, but the listener between brokers, %s, has no SASL", l.Name)
	case login.Validate() != nil:
		v.addf("InterBrokerSASL: %w", login.Validate())
	case !slices.Contains(l.SASL.Enabled(), login.Name()):
		v.addf("InterBrokerSASL uses %s, which listener %s has not enabled", login.Name(), l.Name)
	}
}
