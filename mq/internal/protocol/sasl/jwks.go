package sasl

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// With OAUTHBEARER, a broker verifies a token's signature with the public keys that the token's issuer publishes at a
// URL.

// reloadInterval is the minimum time between two reads of the keys, however many tokens name unknown keys.
const reloadInterval = 10 * time.Second

// keySet caches an issuer's public keys (RFC 7517). A login reloads them if they are stale or lack its token's key. If
// reloading fails, the previous keys stay in use.
type keySet struct {
	url       *url.URL
	secure    *tls.Config
	refresh   time.Duration
	current   atomic.Pointer[loadedKeys]
	reloading chan struct{} // a semaphore, held while a login reloads the keys
}

// loadedKeys is one version of a key set. byID also lists all keys under the empty id, for tokens that name no key.
type loadedKeys struct {
	byID              map[string][]issuerKey
	loadedAt, triedAt time.Time
	err               error // of the last try
}

func newKeySet(ctx context.Context, address string, secure *tls.Config, refresh time.Duration) (*keySet, error) {
	u, err := parseURL(address)
	if err != nil {
		return nil, err
	}
	s := &keySet{url: u, secure: secure, refresh: refresh, reloading: make(chan struct{}, 1)}
	s.current.Store(&loadedKeys{})
	s.reload(ctx)
	return s, s.current.Load().err
}

// reload reloads the keys, unless the last attempt was too recent.
func (s *keySet) reload(ctx context.Context) {
	next := *s.current.Load()
	if time.Since(next.triedAt) < min(reloadInterval, s.refresh) {
		return
	}

	keys, err := s.fetch(ctx)
	next.triedAt = time.Now()
	if err != nil {
		next.err = fmt.Errorf("keys of tokens at %s: %w", s.url.Redacted(), err)
	} else {
		next.byID = keys
		next.loadedAt = next.triedAt
		next.err = nil
	}
	s.current.Store(&next)
}

func (s *keySet) fetch(ctx context.Context) (map[string][]issuerKey, error) {
	data, err := load(ctx, s.url, s.secure, nil)
	if err != nil {
		return nil, err
	}
	return parseKeys(data)
}

// find returns the keys that may have signed a token with this key id and algorithm.
func (s *keySet) find(ctx context.Context, id, alg string) (set jwt.VerificationKeySet, err error) {
	keys := s.current.Load()
	stale := time.Since(keys.loadedAt) >= s.refresh
	otherLoginReloads := len(s.reloading) > 0 // stale keys serve meanwhile
	if keys.byID[id] == nil || (stale && !otherLoginReloads) {
		select {
		case s.reloading <- struct{}{}:
			s.reload(ctx)
			<-s.reloading
		case <-ctx.Done():
		}
		keys = s.current.Load()
	}

	if keys.byID[id] == nil {
		return set, errors.Join(fmt.Errorf("the issuer has no key %.60q", id), keys.err)
	}
	for _, k := range keys.byID[id] {
		if k.verifies && (k.alg == "" || k.alg == alg) {
			set.Keys = append(set.Keys, k.public)
		}
	}

	if set.Keys == nil {
		return set, fmt.Errorf("alg or key_ops of the issuer's key %.60q forbid signatures by %s", id, alg)
	}
	return set, nil
}

// webKey is a JSON Web Key.
type webKey struct {
	Kty, Kid, Use, Alg, Crv, N, E, X, Y string
	KeyOps                              []string `json:"key_ops"`
}

// issuerKey is a public key with the uses that its issuer permits (RFC 7517 4.3 and 4.4, RFC 8725 3.1).
type issuerKey struct {
	public   jwt.VerificationKey
	alg      string // empty: any that fits the key
	verifies bool
}

// parseKeys parses a JSON Web Key Set. It skips keys that are malformed, of an unknown type, or not for signatures.
func parseKeys(data []byte) (map[string][]issuerKey, error) {
	var set struct{ Keys []json.RawMessage }
	if err := json.Unmarshal(data, &set); err != nil {
		return nil, err
	}
	byID := map[string][]issuerKey{}
	for _, text := range set.Keys {
		var k webKey
		if json.Unmarshal(text, &k) != nil {
			continue
		}
		public := k.public()
		forSignatures := k.Use == "" || k.Use == "sig"
		if public == nil || !forSignatures {
			continue
		}

		key := issuerKey{public: public, alg: k.Alg, verifies: k.KeyOps == nil || slices.Contains(k.KeyOps, "verify")}
		byID[""] = append(byID[""], key)
		if k.Kid != "" {
			byID[k.Kid] = append(byID[k.Kid], key)
		}
	}

	if len(byID) == 0 {
		return nil, errors.New("no key for signatures: RSA of 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519")
	}
	return byID, nil
}

// public returns the key, or nil if it is invalid or of an unsupported type or size.
func (k *webKey) public() jwt.VerificationKey {
	switch {
	case k.Kty == "RSA":
		return k.publicRSA()
	case k.Kty == "OKP" && k.Crv == "Ed25519":
		return k.publicEd25519()
	case k.Kty == "EC":
		return k.publicECDSA()
	}
	return nil
}

func (k *webKey) publicRSA() jwt.VerificationKey {
	modulus := decodeNumber(k.N)
	exponent := decodeNumber(k.E)
	if modulus.BitLen() < 2048 || modulus.BitLen() > 8192 || exponent.BitLen() >= 32 {
		return nil
	}
	return &rsa.PublicKey{N: modulus, E: int(exponent.Int64())}
}

func (k *webKey) publicEd25519() jwt.VerificationKey {
	x := decodeNumber(k.X)
	if x.Sign() == 0 || x.BitLen() > 8*ed25519.PublicKeySize {
		return nil
	}
	return ed25519.PublicKey(x.FillBytes(make([]byte, ed25519.PublicKeySize)))
}

func (k *webKey) publicECDSA() jwt.VerificationKey {
	curve := map[string]elliptic.Curve{"P-256": elliptic.P256(), "P-384": elliptic.P384(), "P-521": elliptic.P521()}[k.Crv]
	x := decodeNumber(k.X)
	y := decodeNumber(k.Y)
	if curve == nil || max(x.BitLen(), y.BitLen()) > curve.Params().BitSize {
		return nil
	}

	const uncompressed = 4 // the first byte of a point with both coordinates
	size := (curve.Params().BitSize + 7) / 8
	point := slices.Concat([]byte{uncompressed}, x.FillBytes(make([]byte, size)), y.FillBytes(make([]byte, size)))
	key, err := ecdsa.ParseUncompressedPublicKey(curve, point)
	if err != nil {
		return nil
	}
	return key
}

// decodeNumber decodes an unsigned big-endian number in base64url, with or without padding.
func decodeNumber(text string) *big.Int {
	b, _ := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	return new(big.Int).SetBytes(b)
}
