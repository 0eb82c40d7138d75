// Package peer connects the servers of an ensemble to each other.
//
// A Transport dials each peer through a Link, on which it only sends. It receives on the connection that the peer has
// dialed, and passes what arrives to its server as Events. Messages keep their order. They are lost only if a
// connection ends, which EventUnreachable reports.
//
// hello.go has the handshake, admit.go decides whom to accept, and codec.go has the frames. In the handshake each
// server describes its history by an Info.
package peer
