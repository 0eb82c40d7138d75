package zk

import (
	"context"
	"io"
	"net"
	"net/http"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/zk/internal/server"
)

// Version is what a server says it is when ZooKeeper's tools ask: they take from it which
// release's behaviour they may expect.
const Version = server.Version

// ErrServerClosed is why a server that was closed or shut down does nothing. It is an
// ErrClosed.
var ErrServerClosed = server.ErrServerClosed

// ErrNoState is why a server does not start without Config.Bootstrap on an empty
// data directory when no other server of its configuration has a vote. Nobody could
// give it a state, and if it has lost its disk the ensemble may have grown meanwhile.
var ErrNoState = server.ErrNoState

// ErrNotServing is what Health's error wraps while a server runs and cannot do all
// that clients may ask.
var ErrNotServing = server.ErrNotServing

// Server is one member of an ensemble. Make it with StartServer; its methods
// are safe for concurrent use.
type Server struct{ server *server.Server }

// ServerStatus is what a server says of itself.
type ServerStatus struct {
	ID      int64
	State   string // looking, follower, observer, leader or standalone
	Leader  int64  // 0: none
	Epoch   uint32
	Zxid    int64 // last applied
	Serving bool  // clients are served
}

// StartServer recovers a server from its data directory and starts it. It
// returns as soon as peers and clients are heard; Ready waits for a leader. The
// context bounds the start only.
func StartServer(ctx context.Context, cfg Config) (*Server, error) {
	s, err := server.Start(ctx, cfg.machinery())
	if err != nil {
		return nil, err
	}
	testwatch.Started("server", s.Err, s.Close)
	return &Server{s}, nil
}

// ID returns the server's id.
func (s *Server) ID() int64 { return s.server.ID() }

// Addrs returns where clients are heard, in the order of Config.Clients. A
// reconfiguration may change it.
func (s *Server) Addrs() []net.Addr { return s.server.Addrs() }

// Ready waits until the server serves clients, which takes a leader.
func (s *Server) Ready(ctx context.Context) error { return s.server.Ready(ctx) }

// Health is nil while the server serves clients in full. Else it says why not:
// what Err says, or an ErrNotServing without a leader or with reads only. It does not
// wait, and is what a host program's health check wants.
func (s *Server) Health() error { return s.server.Health() }

// Status returns the server's state as of its last change.
func (s *Server) Status() ServerStatus { return ServerStatus(s.server.Status()) }

// Membership returns the configuration that is in force at this server: that of
// the newest reconfiguration known to be committed, or the one it was started with.
func (s *Server) Membership() Membership { return membershipOf(s.server.Membership()) }

// Stats returns the server's counters. It takes time in proportion to the
// number of connections, watches and quotas; the numbers are not of one instant.
func (s *Server) Stats() Stats {
	st := s.server.Stats()
	return statsOf(&st)
}

// ResetStats sets latencies and the counts of packets to zero, as the
// four-letter word srst does.
func (s *Server) ResetStats() { s.server.ResetStats() }

// AdminHandler serves the commands of ZooKeeper's AdminServer, in JSON, and a
// list of them: mount it at /commands, with a slash behind it too. It asks for no
// password, but for snapshot, and tells much: where it listens, and who may reach
// it, is the caller's. The command snapshot streams what Restore takes, to who
// shows in an Authorization header that it is the super user, or named in the ACL
// of / with all permissions. There is no command restore: see Restore.
func (s *Server) AdminHandler() http.Handler { return s.server.AdminHandler() }

// MetricsHandler serves the server's metrics in Prometheus' text format, under
// the names that ZooKeeper's own provider gives them. Mount it where they are to
// be scraped: /metrics there.
func (s *Server) MetricsHandler() http.Handler { return s.server.MetricsHandler() }

// WriteSnapshot writes the server's state to w and returns the zxid that it is
// as of, while the server goes on. What it writes is for Restore. An error of w
// ends it; so does ctx, between two writes.
func (s *Server) WriteSnapshot(ctx context.Context, w io.Writer) (zxid int64, err error) {
	return s.server.WriteSnapshot(ctx, w)
}

// Done is closed when the server has stopped and released all it held.
func (s *Server) Done() <-chan struct{} { return s.server.Done() }

// Err returns why the server stopped: ErrServerClosed, or what made it fail. It
// is nil while the server runs.
func (s *Server) Err() error { return s.server.Err() }

// Shutdown stops hearing new clients, waits until the requests under way are
// answered and the answers sent, or ctx ends, and closes the server. Several calls
// at a time are one after the other.
func (s *Server) Shutdown(ctx context.Context) error { return s.server.Shutdown(ctx) }

// Close stops the server at once and waits until it has. What was acknowledged
// is durable already. Idempotent.
func (s *Server) Close() error { return s.server.Close() }
