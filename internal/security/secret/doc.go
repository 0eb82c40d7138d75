// Package secret turns a cluster's shared secret into mutual TLS 1.3 (R30).
//
// HKDF derives the Ed25519 key of a certificate authority from the secret. Each process that has the secret issues a
// certificate to itself at its start, and crypto/tls verifies chains and host names as usual. The package adds no
// protocol, and no check of its own.
//
// Anyone who connects sees a signature of the authority, and could test guesses against it offline. So a secret is 32
// random bytes, and never a password.
//
// The text of a secret, the derivation and the authority's name are formats: releases must agree on them.
package secret
