package testcert

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Authority signs certificates, and writes them into a directory.
type Authority struct {
	// File has its own certificate, as PEM.
	File string
	// NotBefore and NotAfter are the dates of the certificates that it issues next. Zero: 1999, and a century later.
	NotBefore, NotAfter time.Time

	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// New returns an authority whose certificate is ca.pem in dir.
func New(dir string) *Authority {
	a := &Authority{File: filepath.Join(dir, "ca.pem")}
	a.cert, a.key = a.sign(&x509.Certificate{Subject: pkix.Name{CommonName: "authority"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	check(os.WriteFile(a.File, block("CERTIFICATE", a.cert.Raw), 0o600))
	return a
}

// Issue writes NAME.pem, with a key and a certificate of CN=NAME,O=Example for some hosts, and returns its path.
func (a *Authority) Issue(name string, hosts ...string) string {
	c := &x509.Certificate{Subject: pkix.Name{CommonName: name, Organization: []string{"Example"}}}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, host)
		}
	}

	cert, key := a.sign(c)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	check(err)
	path := filepath.Join(filepath.Dir(a.File), name+".pem")
	check(os.WriteFile(path, append(block("PRIVATE KEY", private), block("CERTIFICATE", cert.Raw)...), 0o600))
	return path
}

// Join writes the contents of some files into the one at path, and returns path.
func Join(path string, files ...string) string {
	var all []byte
	for _, file := range files {
		data, err := os.ReadFile(file)
		check(err)
		all = append(all, data...)
	}
	check(os.WriteFile(path, all, 0o600))
	return path
}

func (a *Authority) sign(c *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(err)
	c.NotBefore = cmp.Or(a.NotBefore, time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC))
	c.NotAfter = cmp.Or(a.NotAfter, c.NotBefore.AddDate(100, 0, 0))

	parent, signer := a.cert, a.key
	if parent == nil { // the authority's own certificate is self-signed
		parent, signer = c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), signer)
	check(err)
	cert, err := x509.ParseCertificate(der)
	check(err)
	return cert, key
}

func block(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
