package tlsrenew

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"time"
)

// Load (config.go) fills a tls.Config from files that may change while the program runs. Our listeners call Serving,
// and our dialers Dialing, so that each handshake uses renewed(c): a copy of c with what the files hold now.
//
// Other libraries call neither, so Load also installs callbacks for them. The program may replace each with its own.
// Serving and Dialing do the work of Load's callbacks themselves, and still call the program's:
//
//	field of tls.Config    Load's callback   purpose
//	GetConfigForClient     configForClient   renews a server's certificates
//	VerifyPeerCertificate  verifyPeer        with Files.SkipHostname, verifies the server's chain
//	VerifyConnection       verifyConnection  the same, in case the program replaces the other

// Serving returns the configuration that a listener passes to tls.Server, or nil if c is nil. Each handshake gets c's
// settings and the current certificates from the files that Load has read. If c requires a verified client certificate,
// a GetConfigForClient cannot waive that.
func Serving(c *tls.Config) *tls.Config {
	if c == nil || (c.GetConfigForClient == nil && originOf(c) == nil) {
		return c // without an origin, c is not from Load, and has nothing to renew
	}
	outer := c.Clone()
	outer.GetConfigForClient = func(hello *tls.ClientHelloInfo) (chosen *tls.Config, err error) {
		if hasCallersCallback(c) {
			if chosen, err = c.GetConfigForClient(hello); err != nil {
				return nil, err
			}
		}
		chosen = renewed(cmp.Or(chosen, c))
		if c.ClientAuth == tls.RequireAndVerifyClientCert && chosen.ClientAuth != c.ClientAuth {
			chosen.ClientAuth = c.ClientAuth
			chosen.ClientCAs = cmp.Or(chosen.ClientCAs, renewed(c).ClientCAs)
		}
		return chosen, nil
	}
	return outer
}

// hasCallersCallback reports whether c has a GetConfigForClient that the calling program has set, and not Load.
func hasCallersCallback(c *tls.Config) bool {
	return c.GetConfigForClient != nil && !hasLoadedCallback(c)
}

var errUnverified = errors.New("a certificate is required, and the client has shown none that was verified")

// CheckClient checks a finished handshake on a listener with the configuration c. It returns an error if c requires a
// verified certificate and the connection has none.
func CheckClient(c *tls.Config, state *tls.ConnectionState) error {
	if c.ClientAuth == tls.RequireAndVerifyClientCert && len(state.VerifiedChains) == 0 {
		return errUnverified
	}
	return nil
}

// Dialing returns the configuration that a dialer passes to tls.Client for nc, a new connection to address. The result
// has c's settings and the files' current content. ServerName defaults to the host of address.
//
// crypto/tls calls GetConfigForClient only on servers. If the program has set its own, Dialing calls it too, and takes
// certificates and authorities from it. It may not expect that, so its error is returned only if c has neither.
func Dialing(c *tls.Config, nc net.Conn, address string) (*tls.Config, error) {
	out := renewed(c)
	if out.ServerName == "" {
		out.ServerName, _, _ = net.SplitHostPort(address) // crypto/tls refuses an empty name
	}

	if hasCallersCallback(c) {
		err := applyCallersCallback(out, c, nc)
		noFallback := out.RootCAs == nil && len(out.Certificates) == 0 && out.GetClientCertificate == nil
		if err != nil && noFallback {
			return nil, err
		}
	}

	// For SkipHostname, Load has set InsecureSkipVerify: crypto/tls can skip the check of the host name only together
	// with that of the chain. So the chain is checked here.
	if o := originOf(out); o != nil && o.SkipHostname && out.InsecureSkipVerify {
		o.verifyWithoutHostname(out)
	}
	return out, nil
}

// applyCallersCallback calls c.GetConfigForClient, and copies the certificates and authorities of its result to out.
func applyCallersCallback(out, c *tls.Config, nc net.Conn) error {
	chosen, err := c.GetConfigForClient(&tls.ClientHelloInfo{ServerName: out.ServerName, Conn: configConn{nc, c}})
	if err != nil || chosen == nil {
		return err
	}
	chosen = renewed(chosen)
	out.RootCAs = cmp.Or(chosen.RootCAs, out.RootCAs)
	if len(chosen.Certificates) > 0 {
		out.Certificates = chosen.Certificates
	}
	return nil
}

// configConn is the Conn of a ClientHelloInfo that this package makes up. If the hello reaches Load's callback, perhaps
// through the program's, config tells it which configuration to renew.
type configConn struct {
	net.Conn
	config *tls.Config
}

// verifyWithoutHostname makes c verify the server's chain against c.RootCAs, and then run the program's checks. It
// drops Load's two checks: they trust the RootCAs of s.loaded, the configuration that Load has filled, whereas c is a
// copy that may have others.
func (s *source) verifyWithoutHostname(c *tls.Config) {
	if sameMethod(c.VerifyConnection, s.verifyConnection) {
		c.VerifyConnection = nil
	}
	callerVerify := c.VerifyPeerCertificate
	if sameMethod(callerVerify, s.verifyPeer) {
		callerVerify = nil
	}
	c.VerifyPeerCertificate = func(raw [][]byte, _ [][]*x509.Certificate) error {
		var now time.Time
		if c.Time != nil {
			now = c.Time()
		}
		chains, err := verifyChain(raw, c.RootCAs, now)
		if err != nil || callerVerify == nil {
			return err
		}
		return callerVerify(raw, chains)
	}
}

// verifyPeer verifies a server's chain against the authorities that the files hold now. A server with the same
// configuration calls it too. It does nothing there if the client's certificate is absent or already verified.
func (s *source) verifyPeer(raw [][]byte, verified [][]*x509.Certificate) error {
	if len(raw) == 0 || len(verified) > 0 {
		return nil
	}
	_, err := verifyChain(raw, renewed(s.loaded).RootCAs, time.Time{})
	return err
}

// verifyConnection is verifyPeer as a VerifyConnection.
func (s *source) verifyConnection(state tls.ConnectionState) error {
	var raw [][]byte
	for _, cert := range state.PeerCertificates {
		raw = append(raw, cert.Raw)
	}
	return s.verifyPeer(raw, state.VerifiedChains)
}

// verifyChain verifies a server's certificate as crypto/tls does, except for the host that it names.
func verifyChain(raw [][]byte, roots *x509.CertPool, now time.Time) ([][]*x509.Certificate, error) {
	chain, err := x509.ParseCertificates(slices.Concat(raw...))
	if err != nil || len(chain) == 0 {
		return nil, cmp.Or(err, errors.New("the server has shown no certificate"))
	}
	opts := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, c := range chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	chains, err := chain[0].Verify(opts)
	if err != nil {
		return nil, &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err}
	}
	return chains, nil
}
