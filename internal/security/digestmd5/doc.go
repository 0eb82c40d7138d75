// Package digestmd5 implements the SASL mechanism DIGEST-MD5 (RFC 2831) as Apache ZooKeeper's clients and servers use
// it: initial authentication only, with the quality of protection "auth" and a fixed realm and URI.
//
//	client                         server
//	empty token                →
//	                           ←   Challenge(nonce)
//	Respond(challenge, …)      →
//	                           ←   Verify's proof that it knows the password, too
//	CheckProof
//
// The caller generates a new nonce for each attempt and never reuses one.
//
// The mechanism is weak, and RFC 6331 has retired it. An eavesdropper can test passwords at the speed of MD5, a man in
// the middle can take over the authenticated session, and the Key that servers store is as good as the password. Use it
// over TLS.
//
// The package is pure: tokens in, tokens out.
package digestmd5
