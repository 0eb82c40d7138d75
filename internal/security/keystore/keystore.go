package keystore

import (
	"crypto"
	"crypto/fips140"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
)

// The types of stores that Read takes, as TypeOf returns them.
const (
	JKS    = "JKS"
	PKCS12 = "PKCS12"
	PEM    = "PEM"
)

const (
	iterationsMax = 10_000_000 // for all key derivations of a file together; takes a few seconds
	keysMax       = 100
	keyBytesMax   = 8 << 10 // more than an RSA key of 8,192 bits, the longest that TLS takes
)

// ErrPassword is returned when the password is wrong or the file is corrupt.
var ErrPassword = errors.New("the password is wrong or missing, or the file is damaged")

var (
	errKeyPassword = fmt.Errorf("a private key: %w; unless its own is given, it must have the password of the store (keytool -keypasswd)", ErrPassword)
	errKeys        = fmt.Errorf("more than %d private keys", keysMax)
)

// Store holds the contents of a key store.
type Store struct {
	Keys    []Key               // private keys with their chains, in the file's order
	Trusted []*x509.Certificate // certificates that belong to no key
}

// Key is a private key with its certificate chain.
type Key struct {
	Private crypto.Signer
	Chain   []*x509.Certificate // leaf first; never empty
}

// TypeOf detects whether a store is JKS, PKCS12 or PEM. It returns an error for any other format.
func TypeOf(data []byte) (string, error) {
	if len(data) >= 4 {
		switch magic := binary.BigEndian.Uint32(data); {
		case magic == jksMagic:
			return JKS, nil
		case magic == 0xcececece:
			return "", errors.New("a JCEKS store is not supported: convert it with keytool -importkeystore -srcstoretype JCEKS -srckeystore FILE -deststoretype PKCS12 -destkeystore NEW.p12")
		case magic>>24 == 0x30 && data[1] >= 0x80: // a DER sequence whose length byte is not ASCII
			return PKCS12, nil
		}
	}
	if block, _ := pem.Decode(data); block != nil {
		return PEM, nil
	}
	return "", errors.New("neither a JKS nor a PKCS12 store, nor PEM")
}

// Read parses a store in any format that TypeOf detects. The password also decrypts the keys. If it is wrong, the error
// wraps ErrPassword.
func Read(data []byte, password string) (*Store, error) {
	return read(data, password, iterationsMax)
}

// ReadWith is like Read for a store whose keys have their own password. As in Java, the integrity of a JKS store is not
// checked if password is empty.
func ReadWith(data []byte, password, keyPassword string) (*Store, error) {
	return readStore(data, passwords{store: password, key: keyPassword, unchecked: password == ""}, iterationsMax)
}

// passwords holds the passwords of a store and of its keys.
type passwords struct {
	store, key string
	unchecked  bool // skip the integrity check of a JKS store
}

func read(data []byte, password string, iterations int) (*Store, error) {
	return readStore(data, passwords{store: password, key: password}, iterations)
}

func readStore(data []byte, p passwords, iterations int) (_ *Store, err error) {
	if fips140.Enforced() { // SHA-1 then panics, and any part of a store may name it
		defer func() {
			if cause := recover(); cause != nil {
				err = fmt.Errorf("under GODEBUG=fips140=only the store cannot be read (%v): convert it to unencrypted PEM", cause)
			}
		}()
	}

	kind, err := TypeOf(data)
	if err != nil {
		return nil, err
	}
	switch kind {
	case JKS:
		return readJKS(data, p)
	case PKCS12:
		return readPKCS12(data, p, iterations)
	}
	return readPEM(data, newDecrypter(p.key, iterations))
}

// readPEM parses PEM text. As in crypto/tls, only the first private key is used. If there is a key, all certificates
// form its chain, leaf first.
func readPEM(data []byte, dec *decrypter) (*Store, error) {
	var certs []*x509.Certificate
	var private crypto.Signer
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		switch {
		case block.Type == "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, err
			}
			certs = append(certs, c)
		case private == nil && strings.HasSuffix(block.Type, "PRIVATE KEY"):
			key, err := parsePEMKey(block, dec)
			if err != nil {
				return nil, err
			}
			private = key
		}
	}

	if private == nil {
		return &Store{Trusted: certs}, nil
	}
	k, err := newKey(private, certs)
	if err != nil {
		return nil, err
	}
	return &Store{Keys: []Key{k}}, nil
}

// parsePEMKey returns the private key in a block, decrypted if need be.
func parsePEMKey(block *pem.Block, dec *decrypter) (crypto.Signer, error) {
	if block.Headers["DEK-Info"] != "" {
		return nil, errors.New("the private key is encrypted in the old form of PEM, which is not supported: convert it with openssl pkcs8 -topk8")
	}
	if block.Type != "ENCRYPTED PRIVATE KEY" {
		return parseKey(block.Bytes)
	}
	der, err := dec.openKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	return parseKey(der)
}

// parseKey reads a private key in PKCS8, PKCS1 or SEC 1.
func parseKey(der []byte) (crypto.Signer, error) {
	if len(der) > keyBytesMax {
		return nil, fmt.Errorf("a private key of more than %d bytes", keyBytesMax) // validation takes time cubic in the length
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		if k, err := x509.ParsePKCS1PrivateKey(der); err == nil {
			return k, nil
		}
		if k, err := x509.ParseECPrivateKey(der); err == nil {
			return k, nil
		}
		return nil, fmt.Errorf("a private key: %w", err)
	}
	s, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("a private key of type %T, which cannot sign", key)
	}
	return s, nil
}

// newKey joins a key and its chain, whose first certificate must be the key's.
func newKey(private crypto.Signer, chain []*x509.Certificate) (Key, error) {
	if len(chain) == 0 || !matchesCertificate(private, chain[0]) {
		return Key{}, errors.New("a private key has no certificate, or another key's")
	}
	return Key{Private: private, Chain: chain}, nil
}

func matchesCertificate(private crypto.Signer, c *x509.Certificate) bool {
	public, ok := private.Public().(interface{ Equal(crypto.PublicKey) bool })
	return ok && public.Equal(c.PublicKey)
}
