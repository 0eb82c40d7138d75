package tlsrenew

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"reflect"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
)

// Callers clone and edit the tls.Config that Load has filled, and each copy must still get renewed certificates. So
// Load marks the configuration with an origin, which survives Clone. At each handshake, renew clones the configuration
// in use, and replaces only those values that are still the ones that Load read from the files.

// origin marks a configuration as loaded, and says which of its values came from the files.
type origin struct {
	*source
	first *content       // what Load has read
	pool  *x509.CertPool // the copy of first.pool that the caller has, and may add to
}

// originKey is where a configuration keeps its origin. tls.Config has no field for a caller's data, so the origin
// travels in NameToCertificate, which Clone copies. crypto/tls looks names up in lower case and never finds this one.
// For a configuration that has lost the mark, see mergeUnmarked.
const originKey = "ORIGIN"

// originOf returns the origin of a configuration that Load has filled, or of a copy. Otherwise it returns nil.
func originOf(c *tls.Config) *origin {
	//lint:ignore SA1019 see originKey
	if holder := c.NameToCertificate[originKey]; holder != nil {
		o, _ := holder.PrivateKey.(*origin)
		return o
	}
	return nil
}

func (o *origin) mark(c *tls.Config) {
	//lint:ignore SA1019 see originKey
	c.NameToCertificate = map[string]*tls.Certificate{originKey: {PrivateKey: o}}
}

// Load reads the files and sets c's Certificates, RootCAs and ClientCAs. The errors are those of the stores' functions.
func Load(c *tls.Config, f Files) error {
	s := &source{Files: f, loaded: c}
	s.mu.checked = time.Now()
	if err := s.keys.first(f.Keys); err != nil {
		return err
	}
	if err := s.trust.first(f.Trust); err != nil {
		return err
	}

	o := &origin{source: s, first: &content{cert: s.keys.value, pool: s.trust.value}}
	s.now.Store(o.first)
	if o.first.cert.Leaf != nil {
		c.Certificates = []tls.Certificate{o.first.cert}
	}

	if o.first.pool != nil {
		o.pool = o.first.pool.Clone()
	}
	c.RootCAs = o.pool
	c.ClientCAs = o.pool
	c.SessionTicketsDisabled = true // a ticket would stay valid after its issuer's trust is withdrawn
	c.GetConfigForClient = o.configForClient
	o.mark(c)
	if f.SkipHostname {
		// These checks serve dialers of other libraries; Dialing replaces them. Each verifies the chain alone, so the
		// caller may overwrite one.
		c.InsecureSkipVerify = true
		c.VerifyPeerCertificate = s.verifyPeer
		c.VerifyConnection = s.verifyConnection
	}
	return nil
}

// LogTo gives a logger to a configuration that was loaded without one. c may be nil. A logger that discards its
// output, or is the default, does not replace one that another user of c has given.
func LogTo(c *tls.Config, log *slog.Logger) {
	if c == nil || originOf(c) == nil || log.Handler() == slog.DiscardHandler {
		return
	}
	if loglimit.IsDefault(log) {
		originOf(c).fallbackLog.CompareAndSwap(nil, log)
		return
	}
	originOf(c).fallbackLog.Store(log)
}

// renewed returns a copy of c in which the values that came from files are what the files hold now.
func renewed(c *tls.Config) *tls.Config {
	if hasLoadedCallback(c) {
		c, _ = c.GetConfigForClient(&tls.ClientHelloInfo{Conn: configConn{config: c}}) // never nil for an configConn
		return c
	}
	if o := originOf(c); o != nil {
		return o.renew(c)
	}
	return c.Clone()
}

// hasLoadedCallback reports whether c's GetConfigForClient is one that Load has set, and not a function of the caller.
func hasLoadedCallback(c *tls.Config) bool {
	return sameMethod(c.GetConfigForClient, (*origin)(nil).configForClient)
}

// renew is like renewed, for the values that came from o's files.
func (o *origin) renew(c *tls.Config) *tls.Config {
	c = c.Clone()
	now := o.current()
	if now.cert.Leaf != o.first.cert.Leaf {
		c.Certificates = slices.Clone(c.Certificates)
		for i := range c.Certificates {
			if c.Certificates[i].Leaf == o.first.cert.Leaf {
				c.Certificates[i] = now.cert
			}
		}
	}

	if now.pool != o.first.pool && o.pool.Equal(o.first.pool) {
		for _, pool := range []**x509.CertPool{&c.RootCAs, &c.ClientCAs} {
			if *pool == o.pool {
				*pool = now.pool
			}
		}
	}
	return c
}

// configForClient is GetConfigForClient of a loaded configuration and of its copies. Its result replaces the whole
// configuration of a handshake, so it has to start from the copy that is in use.
func (o *origin) configForClient(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	inUse, known := handshakeConfig(hello)
	switch {
	case !known:
		return nil, nil // the handshake keeps its configuration, which Serving renews
	case inUse != nil && originOf(inUse) == o:
		return o.renew(inUse), nil
	case inUse != nil && hasLoadedCallback(inUse):
		return o.mergeUnmarked(inUse), nil
	}
	return o.renew(o.loaded), nil // the caller's own callback has chosen these files
}

// mergeUnmarked serves a configuration that has o's callback without o's mark: the caller has built it field by field,
// or has called BuildNameToCertificate on a copy. The result has the settings of c, the loaded configuration's where c
// has none, and the checks of both.
func (o *origin) mergeUnmarked(c *tls.Config) *tls.Config {
	c, loaded := o.renew(c), o.renew(o.loaded)
	//lint:ignore SA1019 see originKey
	if c.NameToCertificate == nil && len(loaded.Certificates) > 0 { // beside a callback, c's own are placeholders
		c.Certificates = loaded.Certificates
	}

	if c.GetCertificate == nil {
		c.GetCertificate = loaded.GetCertificate
	}
	o.mark(c)
	if c.CipherSuites == nil {
		c.CipherSuites = loaded.CipherSuites
	}

	if c.CurvePreferences == nil {
		c.CurvePreferences = loaded.CurvePreferences
	}
	if c.NextProtos == nil {
		c.NextProtos = loaded.NextProtos
	}

	c.RootCAs = cmp.Or(c.RootCAs, loaded.RootCAs)
	c.ClientCAs = cmp.Or(c.ClientCAs, loaded.ClientCAs)
	c.MinVersion = max(c.MinVersion, loaded.MinVersion)
	c.MaxVersion = cmp.Or(c.MaxVersion, loaded.MaxVersion)
	c.ClientAuth = max(c.ClientAuth, loaded.ClientAuth)
	c.SessionTicketsDisabled = c.SessionTicketsDisabled || loaded.SessionTicketsDisabled
	if own, base := c.VerifyConnection, loaded.VerifyConnection; own == nil {
		c.VerifyConnection = base
	} else if base != nil {
		c.VerifyConnection = func(state tls.ConnectionState) error { return cmp.Or(own(state), base(state)) }
	}

	if own, base := c.VerifyPeerCertificate, loaded.VerifyPeerCertificate; own == nil {
		c.VerifyPeerCertificate = base
	} else if base != nil {
		c.VerifyPeerCertificate = func(raw [][]byte, chains [][]*x509.Certificate) error {
			return cmp.Or(own(raw, chains), base(raw, chains))
		}
	}
	return c
}

// handshakeConfig returns the configuration of the handshake that hello belongs to; nil for a hello that a caller made
// up.
//
// crypto/tls has no accessor for that configuration, so the field is read by reflection. A server of another library,
// such as net/http, needs this to get both a clone's settings and renewed files. If Go removes the field, known is
// false: such a server then keeps its settings but loses renewal, and TestOtherServersKeepSettingsAndRenew fails.
func handshakeConfig(hello *tls.ClientHelloInfo) (c *tls.Config, known bool) {
	if hello == nil {
		return nil, true
	}
	if d, ok := hello.Conn.(configConn); ok {
		return d.config, true
	}
	field := reflect.ValueOf(hello).Elem().FieldByName("config")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*tls.Config]() {
		return nil, false
	}
	return (*tls.Config)(field.UnsafePointer()), true
}

// sameMethod reports whether two method values are of one method, whatever their receivers.
func sameMethod[F any](a, b F) bool {
	return reflect.ValueOf(a).Pointer() == reflect.ValueOf(b).Pointer()
}

// CanServe reports whether c has a certificate, or a function of the caller that may give one.
func CanServe(c *tls.Config) bool {
	if len(c.Certificates) > 0 || c.GetCertificate != nil {
		return true
	}
	if hasLoadedCallback(c) {
		c = renewed(c)
		return len(c.Certificates) > 0 || c.GetCertificate != nil
	}
	return c.GetConfigForClient != nil
}

// Expiry returns the earliest expiry of the certificates that c presents on a new connection, including intermediates.
// It returns false if c is nil or has no Certificates.
func Expiry(c *tls.Config) (end time.Time, ok bool) {
	if c == nil {
		return end, false
	}
	for _, chain := range renewed(c).Certificates {
		for _, der := range chain.Certificate {
			if cert, err := x509.ParseCertificate(der); err == nil && (!ok || cert.NotAfter.Before(end)) {
				end, ok = cert.NotAfter, true
			}
		}
	}
	return end, ok
}
