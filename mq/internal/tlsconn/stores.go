package tlsconn

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/keystore"
	"github.com/vivarium-go/vivarium/internal/tlskeys"
)

// Stores is mq.TLSStores, where every field is documented.
type Stores struct {
	KeyStore                      string
	KeyFile                       string
	KeyStorePassword, KeyPassword string
	TrustStore                    string
	TrustStorePassword            string
	KeyStorePEM, TrustStorePEM    string
	ClientAuth                    tls.ClientAuthType
	SkipHostnameVerification      bool
	Protocols, CipherSuites       string
	Logger                        *slog.Logger
}

// lookInterval is the least time between two looks at the files.
const lookInterval = time.Second

// content is what the stores hold, as bytes. Times of modification would miss a file that was moved into place.
type content struct{ keys, trust string }

// loaded is what the stores hold.
type loaded struct {
	certs []tls.Certificate
	pool  *x509.CertPool
}

// watched are stores that are read again. It has no goroutine: a handshake does the looking, and others do not wait for it.
type watched struct {
	Stores
	now atomic.Pointer[loaded]

	// The handshake that sets looking owns the fields below.
	looking atomic.Bool
	looked  time.Time
	seen    content
}

// Load is mq.TLSStores.Load.
func Load(s Stores) (*tls.Config, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	c, err := tlskeys.Keys{"enabledProtocols": safeProtocols(s.Protocols), "ciphersuites": s.CipherSuites}.Either()
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	w := &watched{Stores: s, looked: time.Now()}
	if w.seen, err = s.read(); err != nil {
		return nil, err
	}
	first, err := s.parse(w.seen)
	if err != nil {
		return nil, err
	}
	w.now.Store(first)
	c.Certificates, c.RootCAs, c.ClientCAs, c.ClientAuth = first.certs, first.pool, first.pool, s.ClientAuth
	c.SessionTicketsDisabled = true // a ticket would outlive the trust that it was given in
	c.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		now, fresh := w.current(), c.Clone()
		fresh.Certificates, fresh.RootCAs, fresh.ClientCAs = now.certs, now.pool, now.pool
		if s.SkipHostnameVerification {
			fresh.VerifyPeerCertificate = nil // it is for dialing
		}
		return fresh, nil
	}
	if s.SkipHostnameVerification {
		c.InsecureSkipVerify, c.VerifyPeerCertificate = true, w.verifyChain
	}
	return c, nil
}

func (s *Stores) check() error {
	switch {
	case s.KeyStore != "" && s.KeyStorePEM != "":
		return errors.New("the key store is given both as a file and as text")
	case s.TrustStore != "" && s.TrustStorePEM != "":
		return errors.New("the trust store is given both as a file and as text")
	case s.ClientAuth == tls.NoClientCert:
		return nil
	case s.ClientAuth != tls.RequireAndVerifyClientCert && s.ClientAuth != tls.VerifyClientCertIfGiven:
		return fmt.Errorf("ClientAuth %v verifies no certificate, want RequireAndVerifyClientCert or VerifyClientCertIfGiven", s.ClientAuth)
	case s.TrustStore == "" && s.TrustStorePEM == "":
		return errors.New("clients are asked for certificates, but there is no trust store to verify them by")
	}
	return nil
}

// safeProtocols leaves TLS 1.0 and 1.1 out of a list that has others, too: old files name them, and Java has turned them off as well.
func safeProtocols(list string) string {
	safe := slices.DeleteFunc(strings.Split(list, ","), func(p string) bool {
		return slices.Contains([]string{"TLSv1", "TLSv1.1"}, strings.TrimSpace(p))
	})
	return cmp.Or(strings.Join(safe, ","), list)
}

// pemMark is the line that begins or ends a block of PEM.
var pemMark = regexp.MustCompile(`\s*(-----(BEGIN|END) [A-Z0-9 ]+-----)\s*`)

// read returns what the files hold now.
func (s *Stores) read() (content, error) {
	var errs []error
	file := func(path string) string {
		if path == "" {
			return ""
		}
		data, err := tlskeys.ReadFile(path)
		if err == nil && len(data) == 0 {
			err = fmt.Errorf("%s is empty", path)
		}
		errs = append(errs, err)
		return string(data)
	}
	c := content{
		keys:  file(s.KeyStore) + pemMark.ReplaceAllString(s.KeyStorePEM, "\n$1\n"),
		trust: file(s.TrustStore) + pemMark.ReplaceAllString(s.TrustStorePEM, "\n$1\n"),
	}
	if s.KeyFile != "" {
		c.keys += "\n" + file(s.KeyFile)
	}
	return c, errors.Join(errs...)
}

func (s *Stores) parse(c content) (l *loaded, err error) {
	l = &loaded{certs: []tls.Certificate{}}
	if c.keys != "" {
		l.certs, err = tlskeys.Certificates(keystore.ReadWith([]byte(c.keys), s.KeyStorePassword, cmp.Or(s.KeyPassword, s.KeyStorePassword)))
		if err != nil {
			return nil, fmt.Errorf("key store %s: %w", cmp.Or(s.KeyStore, s.KeyFile, "given as text"), err)
		}
	}
	if data := []byte(c.trust); len(data) > 0 {
		keyPassword := s.TrustStorePassword
		if c.trust == c.keys {
			keyPassword = cmp.Or(s.KeyPassword, s.KeyStorePassword)
		}
		l.pool, err = tlskeys.Pool(data, func() (*keystore.Store, error) { return keystore.ReadWith(data, s.TrustStorePassword, keyPassword) })
		if err != nil {
			return nil, fmt.Errorf("trust store %s: %w", cmp.Or(s.TrustStore, "given as text"), err)
		}
	}
	return l, nil
}

// current returns what the stores hold, after a look at the files if one is due.
func (w *watched) current() *loaded {
	if w.looking.CompareAndSwap(false, true) {
		if time.Since(w.looked) >= lookInterval {
			w.look()
			w.looked = time.Now()
		}
		w.looking.Store(false)
	}
	return w.now.Load()
}

func (w *watched) look() {
	c, err := w.read()
	if c == w.seen {
		return
	}
	w.seen = c
	var next *loaded
	if err == nil {
		next, err = w.parse(c)
	}
	log := cmp.Or(w.Logger, slog.New(slog.DiscardHandler))
	if err != nil {
		log.Warn("TLS stores have changed and cannot be read: the former ones stay in use", "err", err)
		return
	}
	w.now.Store(next)
	log.Info("TLS stores were read again", "key store", w.KeyStore, "trust store", w.TrustStore)
}

// verifyChain verifies a server's certificate as crypto/tls does, but for the host that it names.
func (w *watched) verifyChain(raw [][]byte, _ [][]*x509.Certificate) error {
	chain, err := x509.ParseCertificates(slices.Concat(raw...))
	if err != nil || len(chain) == 0 {
		return cmp.Or(err, errors.New("the server has shown no certificate"))
	}
	opts := x509.VerifyOptions{Roots: w.current().pool, Intermediates: x509.NewCertPool()}
	for _, c := range chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	if _, err := chain[0].Verify(opts); err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err}
	}
	return nil
}

// CanServe says that a configuration has a certificate, or a function that may give one. That of stores without a key gives none; Load marks them by an empty list.
func CanServe(c *tls.Config) bool {
	return len(c.Certificates) > 0 || c.GetCertificate != nil || c.GetConfigForClient != nil && c.Certificates == nil
}
