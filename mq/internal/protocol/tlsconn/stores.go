package tlsconn

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/security/keystore"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
)

// Stores is the internal form of mq.TLSStores, which documents the fields.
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

// Load implements mq.TLSStores.Load.
func Load(s Stores) (*tls.Config, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	c, err := tlskeys.Keys{"enabledProtocols": safeProtocols(s.Protocols), "ciphersuites": s.CipherSuites}.Protocols()
	if err != nil {
		return nil, errors.Unwrap(err) // drops the key's name, which is ZooKeeper's and not the caller's
	}
	c.ClientAuth = s.ClientAuth

	s.KeyStore = abspath.Of(s.KeyStore)
	s.KeyFile = abspath.Of(s.KeyFile)
	s.TrustStore = abspath.Of(s.TrustStore)
	err = tlsrenew.Load(c, tlsrenew.Files{
		Keys:         tlsrenew.Store[tls.Certificate]{Name: s.KeyStore, Read: s.readKeys, Parse: s.parseKeys},
		Trust:        tlsrenew.Store[*x509.CertPool]{Name: s.TrustStore, Read: s.readTrust, Parse: s.parseTrust},
		SkipHostname: s.SkipHostnameVerification,
		Logger:       s.Logger,
	})
	if err != nil {
		return nil, err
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

// safeProtocols removes TLS 1.0 and 1.1 from a list that also has other versions. Old files still name them, and Java
// disables them too.
func safeProtocols(list string) string {
	safe := slices.DeleteFunc(strings.Split(list, ","), func(p string) bool {
		return slices.Contains([]string{"TLSv1", "TLSv1.1"}, strings.TrimSpace(p))
	})
	return cmp.Or(strings.Join(safe, ","), list)
}

// pemMark matches the line that begins or ends a PEM block.
var pemMark = lazy.Regexp{Expr: `\s*(-----(BEGIN|END) [A-Z0-9 ]+-----)\s*`}

// readStore returns the contents of a store that is given as a file or as text, or "" if both are empty.
func readStore(path, text string) (string, error) {
	if path == "" {
		return pemMark.Get().ReplaceAllString(text, "\n$1\n"), nil // a properties file may have joined the lines
	}
	data, err := tlskeys.ReadFile(path)
	if err != nil {
		return "", err
	}
	if len(data) == 0 {
		return "", fmt.Errorf("%s is empty", path)
	}
	return string(data), nil
}

func (s *Stores) readKeys() (tlsrenew.Raw, error) {
	data, err := readStore(s.KeyStore, s.KeyStorePEM)
	raw := tlsrenew.Raw{Data: data, Password: s.KeyStorePassword}
	if err != nil || s.KeyFile == "" {
		return raw, err
	}
	key, err := readStore(s.KeyFile, "")
	raw.Data += "\n" + key
	return raw, err
}

func (s *Stores) readTrust() (tlsrenew.Raw, error) {
	data, err := readStore(s.TrustStore, s.TrustStorePEM)
	return tlsrenew.Raw{Data: data, Password: s.TrustStorePassword}, err
}

func (s *Stores) parseKeys(raw tlsrenew.Raw) (tls.Certificate, error) {
	cert, err := tlskeys.Certificate(keystore.ReadWith([]byte(raw.Data), raw.Password, cmp.Or(s.KeyPassword, raw.Password)))
	if err != nil {
		return cert, fmt.Errorf("key store %s: %w", cmp.Or(s.KeyStore, s.KeyFile, "given as text"), err)
	}
	return cert, nil
}

func (s *Stores) parseTrust(raw tlsrenew.Raw) (*x509.CertPool, error) {
	data := []byte(raw.Data)
	pool, err := tlskeys.Pool(data, func() (*keystore.Store, error) {
		// Reading a store decrypts its private keys too. So a file that serves as both stores needs the key's password.
		keyPassword := raw.Password
		keys, err := s.readKeys()
		isAlsoKeyStore := err == nil && keys.Data == raw.Data
		if isAlsoKeyStore {
			keyPassword = cmp.Or(s.KeyPassword, s.KeyStorePassword)
		}
		return keystore.ReadWith(data, raw.Password, keyPassword)
	})
	if err != nil {
		return nil, fmt.Errorf("trust store %s: %w", cmp.Or(s.TrustStore, "given as text"), err)
	}
	return pool, nil
}
