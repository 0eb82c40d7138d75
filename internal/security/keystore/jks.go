package keystore

import (
	"crypto/sha1" //nolint:gosec // the format prescribes SHA-1
	"crypto/subtle"
	"crypto/x509"
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"unicode/utf16"

	"github.com/vivarium-go/vivarium/internal/base/binread"
)

const (
	jksMagic     = 0xfeedfeed
	jksKey       = 1 // tags of entries
	jksTrusted   = 2
	jksWhitening = "Mighty Aphrodite" // between password and file, in the digest
)

// oidJKSProtection is the algorithm by which JKS protects a private key.
var oidJKSProtection = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 42, 2, 17, 1, 1}

var errJKSDamaged = errors.New("the JKS store is damaged")

// readJKS reads
//
//	magic, version, count of entries      4 bytes each
//	entries: tag (4), alias, date (8), and
//	   a key:  size (4), key, count of certificates (4), certificates
//	   or one certificate
//	SHA-1 of password, whitening and all of the above
//
// where a certificate consists of its type (in version 2 only), its size (4) and its DER, and a string is preceded by
// its size (2). Passwords are hashed as UTF-16.
func readJKS(data []byte, p passwords) (*Store, error) {
	secret := utf16BE(p.store)
	const headerBytes = 12 // magic, version and count
	if len(data) < headerBytes+sha1.Size {
		return nil, errJKSDamaged
	}

	body := data[:len(data)-sha1.Size]
	digest := data[len(data)-sha1.Size:]
	if !p.unchecked && subtle.ConstantTimeCompare(sha1Of(secret, []byte(jksWhitening), body), digest) != 1 {
		return nil, ErrPassword
	}

	r := jksReader{Reader: binread.New(body[4:], errJKSDamaged)}
	r.version = r.Uint32()
	if r.version != 1 && r.version != 2 {
		return nil, fmt.Errorf("JKS of version %d is not supported", r.version)
	}

	s := new(Store)
	for range r.Uint32() {
		tag := r.Uint32()
		r.text()   // the alias
		r.Bytes(8) // the date
		switch {
		case r.Err() != nil:
			return nil, r.Err()
		case tag == jksTrusted:
			s.Trusted = append(s.Trusted, r.certificate())
		case tag == jksKey && len(s.Keys) == keysMax:
			return nil, errKeys
		case tag == jksKey:
			k, err := r.key(utf16BE(p.key))
			if err != nil {
				return nil, err
			}
			s.Keys = append(s.Keys, k)
		default:
			return nil, errJKSDamaged
		}
	}

	r.Require(r.Len() == 0)
	if r.Err() != nil {
		return nil, r.Err()
	}
	return s, nil
}

// jksReader decodes the fields of a JKS store.
type jksReader struct {
	binread.Reader
	version uint32
}

func (r *jksReader) text() string { return string(r.Bytes(int64(r.Uint16()))) }

func (r *jksReader) certificate() *x509.Certificate {
	if r.version == 2 {
		if kind := r.text(); kind != "X.509" {
			r.Fail(fmt.Errorf("a certificate of type %.20q, not X.509", kind))
		}
	}
	der := r.Bytes(int64(r.Uint32()))
	if r.Err() != nil {
		return nil
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		r.Fail(err)
	}
	return c
}

func (r *jksReader) key(secret []byte) (Key, error) {
	sealed := r.Bytes(int64(r.Uint32()))
	var chain []*x509.Certificate
	for range r.Uint32() {
		chain = append(chain, r.certificate())
		if r.Err() != nil {
			break
		}
	}

	if r.Err() != nil {
		return Key{}, r.Err()
	}
	der, err := openJKSKey(sealed, secret)
	if err != nil {
		return Key{}, err
	}

	private, err := parseKey(der)
	if err != nil {
		return Key{}, err
	}
	return newKey(private, chain)
}

// openJKSKey decrypts a protected key, which consists of a salt, the key XORed with a key stream, and a digest of the
// password and the key. Each block of the stream is the digest of the password and the previous block, starting with
// the salt.
func openJKSKey(sealed, secret []byte) ([]byte, error) {
	var e encryptedKey
	if rest, err := asn1.Unmarshal(sealed, &e); err != nil || len(rest) > 0 || len(e.Data) < 2*sha1.Size {
		return nil, errJKSDamaged
	}
	if !e.Algorithm.Algorithm.Equal(oidJKSProtection) {
		return nil, fmt.Errorf("a private key protected by %s, which is not supported", e.Algorithm.Algorithm)
	}

	block := e.Data[:sha1.Size]
	end := len(e.Data) - sha1.Size
	plain := slices.Clone(e.Data[sha1.Size:end])
	for rest := plain; len(rest) > 0; rest = rest[min(sha1.Size, len(rest)):] {
		block = sha1Of(secret, block)
		subtle.XORBytes(rest, rest, block)
	}

	if subtle.ConstantTimeCompare(sha1Of(secret, plain), e.Data[end:]) != 1 {
		return nil, errKeyPassword
	}
	return plain, nil
}

func sha1Of(parts ...[]byte) []byte {
	h := sha1.New() //nolint:gosec // the format prescribes SHA-1
	for _, p := range parts {
		h.Write(p)
	}
	return h.Sum(nil)
}

// utf16BE encodes s as big-endian UTF-16, the encoding of passwords in JKS and PKCS12.
func utf16BE(s string) (b []byte) {
	for _, u := range utf16.Encode([]rune(s)) {
		b = binary.BigEndian.AppendUint16(b, u)
	}
	return b
}
