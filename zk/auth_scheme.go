package zk

import (
	"crypto/tls"
	"net"

	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// AuthScheme is a custom authentication scheme. It defines how clients prove who they are, and what the ids of the
// scheme mean in an ACL. It must be the same on every server of an ensemble. Its functions may run on several
// goroutines at once; Valid and Matches must be pure, because every server applies every write.
type AuthScheme struct {
	// Authenticate checks a credential (Client.AddAuth) and returns the ids that the client gains under this scheme.
	// An error refuses the credential and ends the connection. The function must not retain credential. It blocks
	// only that client's connection. Nil: no credential is accepted.
	Authenticate func(from AuthPeer, credential []byte) (ids []string, err error)
	// Valid reports whether an id may appear in an ACL. Nil: every id except the empty one is valid.
	Valid func(id string) bool
	// Matches reports whether a client's id matches the id of an ACL entry. Nil: the two must be equal.
	Matches func(clientID, entryID string) bool
}

// AuthPeer describes the remote end of a connection whose client presents a credential.
type AuthPeer struct {
	Addr net.Addr
	TLS  *tls.ConnectionState // nil without TLS
}

// validate says what is wrong with a name or a password, without repeating either.
func (l SASLLogin) validate() error { return servercfg.ValidateSASL(l.User, l.Password) }
