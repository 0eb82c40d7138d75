// Package intercept is how zktest reaches into the servers of an ensemble. It attaches a Hook to their network.
package intercept

import (
	"context"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Hook sees the requests of all clients. The goroutines of all connections call it.
type Hook interface {
	// Started hands over a server's way to end a session. expire reports whether the session still existed, and does
	// not wait for its end. Only the leader can end a session that is not local.
	Started(server int64, expire func(ctx context.Context, session int64) (existed bool))
	// Watching reports whether Intercept wants to see requests at the moment.
	Watching() bool
	// Intercept returns nil to leave a request alone. Otherwise the server calls decide once all earlier requests of
	// the connection have their replies. decide may block until ctx ends.
	Intercept(r *Request) (decide func(ctx context.Context) Verdict)
}

// Request is a client's request. A handshake has the type jute.OpCreateSession.
type Request struct {
	Server, Session int64
	Host            string // of the client
	Type            jute.OpCode
	// Ops has the operations of a multi, or else the request's own. Only Type, Path and Data are sure to be set.
	Ops []jute.Op
}

// Verdict is what a server does with a request. The zero value executes it.
type Verdict struct {
	// Drop closes the connection without executing the request. Lose executes it, and closes the connection without a
	// reply.
	Drop, Lose bool
	// Code, unless it is 0, is returned without executing the request. In a multi it is the result of the operation
	// with the index At, or of the whole request if At is negative.
	Code jute.Code
	At   int
}
