package keystore

import (
	"bytes"
	"crypto/aes"
	"crypto/des" //nolint:gosec // Java 8 encrypts keys by it
	"crypto/pbkdf2"
	"crypto/sha1" //nolint:gosec // as above
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"hash"
)

// decrypter decrypts the password-protected parts of PKCS12 and PKCS8, within a budget of key derivation iterations.
// The file dictates the numbers of iterations, so without a budget it could take any amount of time.
type decrypter struct {
	password      string // for PBES2
	utf16Password []byte // for PKCS12: UTF-16 with a final zero
	iterations    int    // the remaining budget
}

func newDecrypter(password string, iterations int) *decrypter {
	return &decrypter{password: password, utf16Password: append(utf16BE(password), 0, 0), iterations: iterations}
}

func (dec *decrypter) spend(iterations int) error {
	if iterations < 1 || iterations > dec.iterations {
		return fmt.Errorf("%d iterations of a key derivation: none, or with others more than %d", iterations, iterationsMax)
	}
	dec.iterations -= iterations
	return nil
}

// digest is a hash function with its OIDs, plain and as an HMAC.
type digest struct {
	oid, hmac asn1.ObjectIdentifier
	hash      func() hash.Hash
}

var digests = []digest{
	{asn1.ObjectIdentifier{1, 3, 14, 3, 2, 26}, asn1.ObjectIdentifier{1, 2, 840, 113549, 2, 7}, sha1.New},
	{asn1.ObjectIdentifier{2, 16, 840, 1, 101, 3, 4, 2, 1}, asn1.ObjectIdentifier{1, 2, 840, 113549, 2, 9}, sha256.New},
	{asn1.ObjectIdentifier{2, 16, 840, 1, 101, 3, 4, 2, 3}, asn1.ObjectIdentifier{1, 2, 840, 113549, 2, 11}, sha512.New},
}

var sha1Digest = &digests[0]

// digestOf returns the hash function that an OID names, plain or as an HMAC, or nil if it is unknown.
func digestOf(oid asn1.ObjectIdentifier) *digest {
	for i, d := range digests {
		if oid.Equal(d.oid) || oid.Equal(d.hmac) {
			return &digests[i]
		}
	}
	return nil
}

// blockCipher is a cipher.Block that only decrypts.
type blockCipher interface {
	BlockSize() int
	Decrypt(dst, src []byte)
}

// encryption is a block cipher in CBC mode.
type encryption struct {
	oid      asn1.ObjectIdentifier
	keyBytes int
	cipher   func(key []byte) (blockCipher, error)
}

var (
	oidPBES2  = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 5, 13}
	oidPBKDF2 = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 5, 12}

	pbes2Encryptions = []encryption{
		{asn1.ObjectIdentifier{2, 16, 840, 1, 101, 3, 4, 1, 2}, 16, newAES},
		{asn1.ObjectIdentifier{2, 16, 840, 1, 101, 3, 4, 1, 22}, 24, newAES},
		{asn1.ObjectIdentifier{2, 16, 840, 1, 101, 3, 4, 1, 42}, 32, newAES},
		{asn1.ObjectIdentifier{1, 2, 840, 113549, 3, 7}, 24, newDES},
	}
	// pkcs12Encryptions are those of RFC 7292, appendix C, with SHA-1.
	pkcs12Encryptions = []encryption{
		{asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 12, 1, 3}, 24, newDES},
		{asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 12, 1, 6}, 5, newRC2},
	}
)

func newAES(key []byte) (blockCipher, error) { return aes.NewCipher(key) }
func newDES(key []byte) (blockCipher, error) { return des.NewTripleDESCipher(key) } //nolint:gosec // see above

func encryptionOf(list []encryption, oid asn1.ObjectIdentifier) *encryption {
	for i, e := range list {
		if oid.Equal(e.oid) {
			return &list[i]
		}
	}
	return nil
}

// encryptedKey is PKCS8's EncryptedPrivateKeyInfo (RFC 5958).
type encryptedKey struct {
	Algorithm pkix.AlgorithmIdentifier
	Data      []byte
}

// openKey decrypts an EncryptedPrivateKeyInfo.
func (dec *decrypter) openKey(der []byte) ([]byte, error) {
	var e encryptedKey
	if err := unmarshal(der, &e); err != nil {
		return nil, err
	}
	plain, err := dec.open(e.Algorithm, e.Data)
	if errors.Is(err, ErrPassword) {
		err = errKeyPassword
	}
	return plain, err
}

// open decrypts data whose plaintext must be one DER sequence. That check detects a wrong password if there is no MAC.
func (dec *decrypter) open(a pkix.AlgorithmIdentifier, data []byte) ([]byte, error) {
	var e *encryption
	var key, iv []byte
	var err error
	if a.Algorithm.Equal(oidPBES2) {
		e, key, iv, err = dec.pbes2Key(a.Parameters.FullBytes)
	} else {
		e, key, iv, err = dec.pkcs12Key(a)
	}
	if err != nil {
		return nil, err
	}

	block, err := e.cipher(key)
	if err != nil {
		return nil, err
	}

	plain := decryptCBC(block, iv, data)
	if _, err := sequence(plain); err != nil {
		return nil, ErrPassword
	}
	return plain, nil
}

// pbes2Key derives a key as RFC 8018 says in section 6.2.
func (dec *decrypter) pbes2Key(parameters []byte) (e *encryption, key, iv []byte, err error) {
	var p struct {
		Derivation struct {
			Algorithm  asn1.ObjectIdentifier
			Parameters struct {
				Salt       []byte
				Iterations int
				KeyBytes   int                      `asn1:"optional"`
				HMAC       pkix.AlgorithmIdentifier `asn1:"optional"`
			}
		}
		Encryption struct {
			Algorithm asn1.ObjectIdentifier
			IV        []byte
		}
	}

	if err := unmarshal(parameters, &p); err != nil {
		return nil, nil, nil, err
	}
	d := p.Derivation.Parameters
	h := sha1Digest // the default
	if d.HMAC.Algorithm != nil {
		h = digestOf(d.HMAC.Algorithm)
	}

	e = encryptionOf(pbes2Encryptions, p.Encryption.Algorithm)
	unknownAlgorithm := !p.Derivation.Algorithm.Equal(oidPBKDF2) || h == nil || e == nil
	if unknownAlgorithm || (d.KeyBytes != 0 && d.KeyBytes != e.keyBytes) {
		return nil, nil, nil, fmt.Errorf("encrypted by %s with a key of %s and %s, which is not supported", p.Encryption.Algorithm, p.Derivation.Algorithm, d.HMAC.Algorithm)
	}
	if err := dec.spend(d.Iterations); err != nil {
		return nil, nil, nil, err
	}
	key, err = pbkdf2.Key(h.hash, dec.password, d.Salt, d.Iterations, e.keyBytes)
	return e, key, p.Encryption.IV, err
}

// pkcs12Key derives a key as RFC 7292 says in appendix C.
func (dec *decrypter) pkcs12Key(a pkix.AlgorithmIdentifier) (e *encryption, key, iv []byte, err error) {
	if e = encryptionOf(pkcs12Encryptions, a.Algorithm); e == nil {
		return nil, nil, nil, fmt.Errorf("encrypted by %s, which is not supported", a.Algorithm)
	}
	var p struct {
		Salt       []byte
		Iterations int
	}
	if err := unmarshal(a.Parameters.FullBytes, &p); err != nil {
		return nil, nil, nil, err
	}
	if err := dec.spend(p.Iterations); err != nil {
		return nil, nil, nil, err
	}
	const ivBytes = 8 // the block size of both DES and RC2
	key = derive(sha1Digest, deriveKey, dec.utf16Password, p.Salt, p.Iterations, e.keyBytes)
	return e, key, derive(sha1Digest, deriveIV, dec.utf16Password, p.Salt, p.Iterations, ivBytes), nil
}

// The purposes that derive accepts.
const (
	deriveKey = 1
	deriveIV  = 2
	deriveMAC = 3
)

// derive implements the key derivation of RFC 7292, appendix B.2. The comments give the RFC's names for the values.
func derive(d *digest, purpose byte, password, salt []byte, iterations, size int) (key []byte) {
	h := d.hash()
	v := h.BlockSize()
	input := append(fill(salt, v), fill(password, v)...) // I
	for len(key) < size {
		h.Reset()
		h.Write(bytes.Repeat([]byte{purpose}, v)) // D
		h.Write(input)
		sum := h.Sum(nil) // A
		for range iterations - 1 {
			h.Reset()
			h.Write(sum)
			sum = h.Sum(sum[:0])
		}
		key = append(key, sum...)
		add := fill(sum, v)[:v] // B
		// Add B+1 to each block of I, as big-endian numbers.
		for block := input; len(block) > 0; block = block[v:] {
			carry := 1
			for i := v - 1; i >= 0; i-- {
				carry += int(block[i]) + int(add[i])
				block[i] = byte(carry)
				carry >>= 8
			}
		}
	}
	return key[:size]
}

// fill repeats b up to a multiple of size.
func fill(b []byte, size int) []byte {
	if len(b) == 0 {
		return nil
	}
	n := (len(b) + size - 1) / size * size
	return bytes.Repeat(b, n/len(b)+1)[:n]
}

// decryptCBC decrypts data and removes the padding. It returns nil if the lengths or the padding are invalid.
func decryptCBC(b blockCipher, iv, data []byte) []byte {
	size := b.BlockSize()
	if len(iv) != size || len(data) == 0 || len(data)%size != 0 {
		return nil
	}

	plain := make([]byte, len(data))
	for i := 0; i < len(data); i += size {
		b.Decrypt(plain[i:i+size], data[i:i+size])
		subtle.XORBytes(plain[i:i+size], plain[i:i+size], iv)
		iv = data[i : i+size]
	}

	pad := int(plain[len(plain)-1])
	if pad < 1 || pad > size || !bytes.HasSuffix(plain, bytes.Repeat([]byte{byte(pad)}, pad)) {
		return nil
	}
	return plain[:len(plain)-pad]
}
