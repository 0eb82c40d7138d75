// Package digestid computes the identities of ZooKeeper's digest scheme: a user's name, a colon, and a hash of
// USER:PASSWORD in base64.
package digestid

import (
	"crypto"
	"crypto/fips140"
	_ "crypto/sha1"
	_ "crypto/sha256"
	_ "crypto/sha3"
	_ "crypto/sha512"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
)

// DefaultAlgorithm is ZooKeeper's default.
const DefaultAlgorithm = "SHA1"

// algorithms are the names of hash functions as zoo.cfg and Java spell them.
var algorithms = map[string]crypto.Hash{
	"SHA1": crypto.SHA1, "SHA-1": crypto.SHA1, "SHA-256": crypto.SHA256, "SHA-384": crypto.SHA384, "SHA-512": crypto.SHA512,
	"SHA3-256": crypto.SHA3_256, "SHA3-512": crypto.SHA3_512,
}

// Known reports whether algorithm names a hash function.
func Known(algorithm string) bool { return algorithms[algorithm] != 0 }

// Of returns the identity for the credential USER:PASSWORD. It fails if the process may not use the algorithm.
func Of(algorithm string, credential []byte) (string, error) {
	if !Known(algorithm) {
		return "", fmt.Errorf("DigestAlgorithm %q is not known", algorithm)
	}
	if algorithms[algorithm] == crypto.SHA1 && fips140.Enforced() {
		return "", errors.New("GODEBUG=fips140=only forbids SHA-1: set DigestAlgorithm to SHA-256 on all servers, or use client certificates")
	}

	h := algorithms[algorithm].New()
	_, _ = h.Write(credential) // a hash does not fail
	user, _, _ := strings.Cut(string(credential), ":")
	return user + ":" + base64.StdEncoding.EncodeToString(h.Sum(nil)), nil
}
