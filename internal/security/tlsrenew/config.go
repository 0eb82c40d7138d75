package tlsrenew

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
)

// Callers clone and edit the tls.Config that Load has filled, and each copy must still get renewed certificates. So
// Load marks the configuration with an origin, which survives Clone. At each handshake, renewed clones the
// configuration in use, and replaces only those values that are still the ones that Load read from the files.
//
// Load also sets GetConfigForClient (the "loaded callback"), so that servers of other libraries get renewed files too.
// callback.go has that part.

// origin marks a configuration as loaded, and says which of its values came from the files.
type origin struct {
	*source                    // watches the files; its method current returns their latest content
	atLoad      *content       // what Load has read
	callersPool *x509.CertPool // the copy of atLoad.pool that the caller has, and may add to
}

// originKey is where a configuration keeps its origin. tls.Config has no field for a caller's data, so the origin
// travels in NameToCertificate, which Clone copies. crypto/tls looks names up in lower case and never finds this one.
// A configuration loses the mark if the caller copies it field by field, or calls BuildNameToCertificate.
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
	if err := s.keys.load(f.Keys); err != nil {
		return err
	}
	if err := s.trust.load(f.Trust); err != nil {
		return err
	}

	o := &origin{source: s, atLoad: &content{cert: s.keys.value, pool: s.trust.value}}
	s.latest.Store(o.atLoad)
	if o.atLoad.cert.Leaf != nil {
		c.Certificates = []tls.Certificate{o.atLoad.cert}
	}

	if o.atLoad.pool != nil {
		o.callersPool = o.atLoad.pool.Clone()
	}
	c.RootCAs = o.callersPool
	c.ClientCAs = o.callersPool
	c.SessionTicketsDisabled = true // a ticket would stay valid after its issuer's trust is withdrawn
	c.GetConfigForClient = o.configForClient
	o.mark(c)
	if f.SkipHostname {
		// crypto/tls can skip the host name only by skipping all verification, so callbacks verify the chain instead.
		// Either is enough, in case the caller overwrites one. They serve other libraries: Dialing replaces them.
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
		// The callback knows its origin even if c has lost the mark. A configConn is a fake connection that only
		// carries c to the callback, which then never fails.
		c, _ = c.GetConfigForClient(&tls.ClientHelloInfo{Conn: configConn{config: c}})
		return c
	}
	if o := originOf(c); o != nil {
		return o.withCurrentFiles(c)
	}
	return c.Clone()
}

// withCurrentFiles returns a copy of c in which the values that came from the files of o are what those hold now.
func (o *origin) withCurrentFiles(c *tls.Config) *tls.Config {
	c = c.Clone()
	latest := o.current()
	if latest.cert.Leaf != o.atLoad.cert.Leaf {
		c.Certificates = slices.Clone(c.Certificates)
		for i := range c.Certificates {
			if c.Certificates[i].Leaf == o.atLoad.cert.Leaf {
				c.Certificates[i] = latest.cert
			}
		}
	}

	if latest.pool == o.atLoad.pool {
		return c
	}
	if callerHasAdded := !o.callersPool.Equal(o.atLoad.pool); callerHasAdded {
		return c // the new pool would lack the caller's certificates
	}
	if c.RootCAs == o.callersPool {
		c.RootCAs = latest.pool
	}
	if c.ClientCAs == o.callersPool {
		c.ClientCAs = latest.pool
	}
	return c
}

// CanServe reports whether c has a certificate, or a function of the caller that may give one.
func CanServe(c *tls.Config) bool {
	if len(c.Certificates) > 0 || c.GetCertificate != nil {
		return true
	}
	if hasLoadedCallback(c) { // Load sets it even without a key file, so see whether it gives a certificate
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
			cert, err := x509.ParseCertificate(der)
			if err != nil {
				continue
			}
			if !ok || cert.NotAfter.Before(end) {
				end = cert.NotAfter
				ok = true
			}
		}
	}
	return end, ok
}
