// Package digestmd5 is the SASL mechanism DIGEST-MD5 (RFC 2831) as clients and
// servers of Apache ZooKeeper speak it: initial authentication with the quality of
// protection auth, in one realm and for one URI that all of them share.
//
//	client                         server
//	empty token                →
//	                           ←   Challenge(nonce)
//	Respond(challenge, …)      →
//	                           ←   Verify's proof that it knows the password, too
//	CheckProof
//
// A nonce is drawn by the caller, for one attempt, and never used again.
//
// The mechanism is weak: who listens can try out passwords at the speed of MD5, who
// sits in between can take the session over once it is authenticated, and what
// servers keep (Key) is as good as the password. RFC 6331 has retired it. Let TLS
// carry it.
//
// The package is pure: tokens in, tokens out.
package digestmd5
