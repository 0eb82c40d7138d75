package keystore

import (
	"bytes"
	"crypto"
	"crypto/hmac"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
)

// This file reads a PKCS12 key store (RFC 7292). It checks the MAC, decrypts the "safe bags" that hold the keys and
// certificates, and joins each key with its certificate chain.

var (
	oidData          = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 7, 1}
	oidEncryptedData = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 7, 6}
	oidKeyBag        = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 12, 10, 1, 1}
	oidShroudedBag   = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 12, 10, 1, 2}
	oidCertBag       = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 12, 10, 1, 3}
	oidX509          = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 9, 22, 1}
	oidLocalKeyID    = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 9, 21}
	oidTrustedUsage  = asn1.ObjectIdentifier{2, 16, 840, 1, 113894, 746875, 1, 1} // Java's mark of a trusted certificate
)

// The structures of RFC 7292, section 4, without the trailing optional fields that are not needed here.
type (
	contentInfo struct {
		Type    asn1.ObjectIdentifier
		Content asn1.RawValue `asn1:"tag:0,explicit"`
	}
	encryptedData struct {
		Version int
		Content struct {
			Type      asn1.ObjectIdentifier
			Algorithm pkix.AlgorithmIdentifier
			Data      []byte `asn1:"tag:0"`
		}
	}
	macData struct {
		Mac struct {
			Algorithm pkix.AlgorithmIdentifier
			Digest    []byte
		}
		Salt       []byte
		Iterations int `asn1:"optional,default:1"`
	}
	safeBag struct {
		Type       asn1.ObjectIdentifier
		Value      asn1.RawValue  `asn1:"tag:0,explicit"`
		Attributes []bagAttribute `asn1:"set,optional"`
	}
	bagAttribute struct {
		Type   asn1.ObjectIdentifier
		Values asn1.RawValue
	}
	certBag struct {
		Type asn1.ObjectIdentifier
		Data []byte `asn1:"tag:0,explicit"`
	}
)

// readPKCS12 reads a store, whose keys may have a password of their own. The file dictates how costly its key
// derivations are, so each password's decrypter has a budget of iterations, from which spend deducts.
func readPKCS12(data []byte, p passwords, iterations int) (*Store, error) {
	dec := newDecrypter(p.store, iterations)
	keyDec := dec
	if p.key != p.store {
		keyDec = newDecrypter(p.key, iterations)
	}
	s, err := openPKCS12(data, dec, keyDec)
	if p.store == "" && errors.Is(err, ErrPassword) {
		dec.utf16Password = nil // some tools encode the empty password without the final zeros
		s, err = openPKCS12(data, dec, keyDec)
	}
	return s, err
}

// openPKCS12 parses a PFX, which consists of a version, the contents and an optional MAC of the contents.
func openPKCS12(data []byte, dec, keyDec *decrypter) (*Store, error) {
	pfx, err := sequence(data)
	if err != nil {
		return nil, err
	}
	if len(pfx) < 2 || len(pfx) > 3 || pfx[0].Tag != asn1.TagInteger {
		return nil, errors.New("DER, but no PKCS12 store; BCFKS is not supported: convert it with keytool -importkeystore -deststoretype PKCS12")
	}
	if !bytes.Equal(pfx[0].Bytes, []byte{3}) {
		return nil, errors.New("not version 3 of PKCS12")
	}

	safes, err := plainContent(pfx[1].FullBytes)
	if err != nil {
		return nil, err
	}

	if len(pfx) == 3 {
		if err := checkMAC(pfx[2].FullBytes, safes, dec); err != nil {
			return nil, err
		}
	}

	parts, err := sequence(safes)
	if err != nil {
		return nil, err
	}

	var c contents
	for _, p := range parts {
		bags, err := openContent(p.FullBytes, dec)
		if err != nil {
			return nil, err
		}
		if err := c.add(bags, keyDec); err != nil {
			return nil, err
		}
	}
	return c.store()
}

func checkMAC(der, safes []byte, dec *decrypter) error {
	var m macData
	if err := unmarshal(der, &m); err != nil {
		return err
	}

	algorithm := digestOf(m.Mac.Algorithm.Algorithm)
	if algorithm == nil {
		return fmt.Errorf("its MAC is %s, which is not supported", m.Mac.Algorithm.Algorithm)
	}
	if err := dec.spend(m.Iterations); err != nil {
		return err
	}

	h := hmac.New(algorithm.hash, derive(algorithm, deriveMAC, dec.utf16Password, m.Salt, m.Iterations, algorithm.hash().Size()))
	h.Write(safes)
	if !hmac.Equal(h.Sum(nil), m.Mac.Digest) {
		return ErrPassword
	}
	return nil
}

// plainContent returns the data of a ContentInfo that is not encrypted.
func plainContent(der []byte) (data []byte, err error) {
	var info contentInfo
	if err := unmarshal(der, &info); err != nil {
		return nil, err
	}
	if !info.Type.Equal(oidData) {
		return nil, fmt.Errorf("contents of type %s, which is not supported", info.Type)
	}
	err = unmarshal(info.Content.Bytes, &data)
	return data, err
}

// openContent returns the data of a ContentInfo, decrypted if need be.
func openContent(der []byte, dec *decrypter) ([]byte, error) {
	var info contentInfo
	if err := unmarshal(der, &info); err != nil {
		return nil, err
	}
	if !info.Type.Equal(oidEncryptedData) {
		return plainContent(der)
	}
	var e encryptedData
	if err := unmarshal(info.Content.Bytes, &e); err != nil {
		return nil, err
	}
	return dec.open(e.Content.Algorithm, e.Content.Data)
}

// contents collects keys and certificates, which PKCS12 stores in any order.
type contents struct {
	keys  []privateKey
	certs []*certificate
}

type privateKey struct {
	crypto.Signer
	id []byte // the local key id, shared with its certificate
}

type certificate struct {
	*x509.Certificate
	id      []byte // the local key id, if any
	trusted bool   // by Java's mark
}

// add parses a sequence of safe bags. It skips bags that hold neither a key nor a certificate, such as secrets and
// CRLs.
func (c *contents) add(der []byte, dec *decrypter) error {
	bags, err := sequence(der)
	if err != nil {
		return err
	}

	for _, raw := range bags {
		var b safeBag
		if err := unmarshal(raw.FullBytes, &b); err != nil {
			return err
		}
		if err := c.addBag(&b, dec); err != nil {
			return err
		}
	}
	return nil
}

func (c *contents) addBag(b *safeBag, dec *decrypter) error {
	switch {
	case b.Type.Equal(oidShroudedBag): // an encrypted key
		der, err := dec.openKey(b.Value.Bytes)
		if err != nil {
			return err
		}
		return c.addKey(der, b.attribute(oidLocalKeyID))
	case b.Type.Equal(oidKeyBag):
		return c.addKey(b.Value.Bytes, b.attribute(oidLocalKeyID))
	case b.Type.Equal(oidCertBag):
		return c.addCertificate(b)
	}
	return nil
}

func (c *contents) addKey(der, id []byte) error {
	private, err := parseKey(der)
	if err != nil {
		return err
	}
	if len(c.keys) == keysMax {
		return errKeys
	}
	c.keys = append(c.keys, privateKey{private, id})
	return nil
}

func (c *contents) addCertificate(b *safeBag) error {
	var bag certBag
	if err := unmarshal(b.Value.Bytes, &bag); err != nil {
		return err
	}
	if !bag.Type.Equal(oidX509) {
		return nil
	}
	cert, err := x509.ParseCertificate(bag.Data)
	if err != nil {
		return err
	}
	c.certs = append(c.certs, &certificate{Certificate: cert, id: b.attribute(oidLocalKeyID), trusted: b.attribute(oidTrustedUsage) != nil})
	return nil
}

// attribute returns the encoded values of an attribute, or nil if the bag lacks it.
func (b *safeBag) attribute(oid asn1.ObjectIdentifier) []byte {
	for _, a := range b.Attributes {
		if a.Type.Equal(oid) {
			return a.Values.FullBytes
		}
	}
	return nil
}

// store assembles the chain of each key. The trusted certificates are those that Java marks, to tell them from chains.
// OpenSSL marks none, so in a store without keys every certificate is trusted.
func (c *contents) store() (*Store, error) {
	s := new(Store)
	for _, k := range c.keys {
		var chain []*x509.Certificate
		if leaf := c.leafOf(k); leaf != nil {
			chain = c.chain(leaf.Certificate)
		}
		key, err := newKey(k.Signer, chain)
		if err != nil {
			return nil, err
		}
		s.Keys = append(s.Keys, key)
	}

	for _, cert := range c.certs {
		if cert.trusted || len(c.keys) == 0 {
			s.Trusted = append(s.Trusted, cert.Certificate)
		}
	}
	return s, nil
}

// leafOf returns the certificate of a key, or nil. If several match the key, it prefers the one with the key's id.
func (c *contents) leafOf(k privateKey) *certificate {
	var first *certificate
	for _, cert := range c.certs {
		if !matchesCertificate(k, cert.Certificate) {
			continue
		}
		if bytes.Equal(cert.id, k.id) {
			return cert
		}
		if first == nil {
			first = cert
		}
	}
	return first
}

// chain follows the issuers of a certificate as far as the store has them, or up to a root, which is its own issuer.
func (c *contents) chain(leaf *x509.Certificate) []*x509.Certificate {
	const longest = 20 // issuers may form a cycle
	chain := []*x509.Certificate{leaf}
	for last := leaf; len(chain) < longest && !bytes.Equal(last.RawIssuer, last.RawSubject); {
		issuer := c.issuerOf(last)
		if issuer == nil {
			break
		}
		chain = append(chain, issuer)
		last = issuer
	}
	return chain
}

// issuerOf returns the certificate with the name of child's issuer, or nil. If several have that name and key ids, it
// prefers the one whose key id child names.
func (c *contents) issuerOf(child *x509.Certificate) (issuer *x509.Certificate) {
	for _, cert := range c.certs {
		if !bytes.Equal(cert.RawSubject, child.RawIssuer) {
			continue
		}
		namedByKeyID := bytes.Equal(cert.SubjectKeyId, child.AuthorityKeyId)
		if issuer == nil || (issuer.SubjectKeyId != nil && namedByKeyID) {
			issuer = cert.Certificate
		}
	}
	return issuer
}

// sequence splits a DER sequence into its elements. Trailing bytes are an error.
func sequence(der []byte) (parts []asn1.RawValue, err error) {
	err = unmarshal(der, &parts)
	return parts, err
}

func unmarshal(der []byte, v any) error {
	const prefix = "damaged, or not DER: "
	if bytes.HasPrefix(der, []byte{0x30, 0x80}) { // a SEQUENCE of indefinite length
		return errors.New(prefix + "BER with indefinite lengths is not supported: rewrite it with keytool -importkeystore -deststoretype PKCS12")
	}
	rest, err := asn1.Unmarshal(der, v)
	if err != nil {
		return fmt.Errorf(prefix+"%w", err)
	}
	if len(rest) > 0 {
		return errors.New(prefix + "there are bytes after its end")
	}
	return nil
}
