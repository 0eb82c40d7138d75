package secret

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
)

// ClientPEM returns what a client in another language needs in place of the secrets in file: the authorities that it
// must trust, and a new key followed by its certificate. The key gives all rights that the secret gives a client.
//
// The key is of the curve P-256, because Kafka's Java client reads no Ed25519 key from PEM.
func ClientPEM(file string) (trusted, client []byte, _ error) {
	authorities, err := readAuthorities(file)
	if err != nil {
		return nil, nil, err
	}
	for _, a := range authorities {
		trusted = append(trusted, encodePEM("CERTIFICATE", a.cert.Raw)...)
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	cert, err := authorities[0].sign(holderTemplate(nil), key.Public())
	if err != nil {
		return nil, nil, fmt.Errorf("making a certificate from the secret: %w", err)
	}
	return trusted, append(encodePEM("PRIVATE KEY", keyDER), encodePEM("CERTIFICATE", cert.Raw)...), nil
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
