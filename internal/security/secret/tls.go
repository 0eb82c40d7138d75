package secret

import (
	"crypto"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

const (
	derivationInfo = "vivarium certificate authority v1"

	// authorityName is the same for all secrets. So a client shows its certificate also to a server with another
	// secret, and the server can say what is wrong.
	authorityName = "vivarium secret"
	// holderName is the same for servers and clients, since each of them could issue any certificate.
	holderName = "vivarium"
)

// TLS returns a configuration for mutual TLS among the processes that share a secret in file. Each secret yields a
// certificate authority. The first one signs this process's certificate, and all are trusted, so that a secret can be
// rotated. With hosts, the process can also serve, under these names and on loopback.
func TLS(file string, hosts ...string) (*tls.Config, error) {
	authorities, err := readAuthorities(file)
	if err != nil {
		return nil, err
	}
	trusted := x509.NewCertPool()
	for _, a := range authorities {
		trusted.AddCert(a.cert)
	}

	own, err := authorities[0].issue(hosts)
	if err != nil {
		return nil, fmt.Errorf("making a certificate from the secret: %w", err)
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{own},
		RootCAs:                trusted,
		ClientCAs:              trusted,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		SessionTicketsDisabled: true,
	}, nil
}

type authority struct {
	cert *x509.Certificate
	key  ed25519.PrivateKey
}

// readAuthorities returns the authority of each secret in file.
func readAuthorities(file string) (authorities []authority, _ error) {
	secrets, err := read(file)
	if err != nil {
		return nil, err
	}
	for _, secret := range secrets {
		a, err := deriveAuthority(secret)
		if err != nil {
			return nil, fmt.Errorf("deriving an authority from the secret: %w", err)
		}
		authorities = append(authorities, a)
	}
	return authorities, nil
}

func deriveAuthority(secret []byte) (authority, error) {
	seed, err := hkdf.Key(sha256.New, secret, nil, derivationInfo, ed25519.SeedSize)
	if err != nil {
		return authority{}, err
	}

	template := newTemplate(authorityName, x509.KeyUsageCertSign)
	template.IsCA = true
	template.MaxPathLenZero = true
	a := authority{cert: template, key: ed25519.NewKeyFromSeed(seed)}
	a.cert, err = a.sign(template, a.key.Public())
	return a, err
}

// holderTemplate returns the certificate of a client. With hosts, it can also serve, under these names and on loopback.
func holderTemplate(hosts []string) *x509.Certificate {
	template := newTemplate(holderName, x509.KeyUsageDigitalSignature)
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if len(hosts) > 0 {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		hosts = slices.Concat(hosts, []string{"localhost", "127.0.0.1", "::1"})
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, strings.TrimSuffix(host, "."))
		}
	}
	return template
}

// issue makes a certificate with a new key.
func (a authority) issue(hosts []string) (tls.Certificate, error) {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := a.sign(holderTemplate(hosts), key.Public())
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key, Leaf: leaf}, nil
}

// sign returns a certificate for a public key.
func (a authority) sign(template *x509.Certificate, key crypto.PublicKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key, a.key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// newTemplate returns a certificate that is valid at any date from 1970 on. The holder of its key could read the
// secret, or was given all its rights. So a change of the secret ends a certificate, and no date does.
func newTemplate(name string, usage x509.KeyUsage) *x509.Certificate {
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Date(1970, 1, 1, 0, 0, 0, 0, time.UTC),      // rustls refuses an earlier date
		NotAfter:              time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // RFC 5280's "no expiration date"
		KeyUsage:              usage,
		BasicConstraintsValid: true,
	}
}
