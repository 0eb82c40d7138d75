package zk

import (
	"context"
	"io"
	"net"
	"net/http"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/starthook"
	"github.com/vivarium-go/vivarium/zk/internal/report"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Version is the version that a server reports to ZooKeeper's tools, which infer from it what behaviour to expect.
const Version = reportedVersion

const reportedVersion = report.Version // a name here keeps the internal package out of go doc

// ErrServerClosed is the error of a server after Close or Shutdown. It matches ErrClosed.
var ErrServerClosed = errServerClosed

// ErrNoState is returned by StartServer for an empty data directory when Config.Bootstrap is not set and no other
// configured server has a vote. No peer could supply the state, and if the server has lost its disk, the ensemble may
// have grown meanwhile.
var ErrNoState = errNoState

// ErrNotServing is wrapped by Health's error while a server runs but cannot serve all requests.
var ErrNotServing = errNotServing

// Server is one member of an ensemble, created by StartServer. Its methods are safe for concurrent use.
type Server struct{ server serverImpl }

// ServerStatus is a server's own view of its role and progress.
type ServerStatus struct {
	ID      int64
	State   string // looking, follower, observer, leader or standalone
	Leader  int64  // 0: none
	Epoch   uint32
	Zxid    int64 // last applied
	Serving bool  // clients are served
	MovedAt int64 // the zxid at which a majority last moved, see Config.Relocate; 0: never
}

// StartServer recovers a server from its data directory and starts it. It returns as soon as the server listens for
// peers and clients; Ready waits for a leader. The context bounds only the start.
//
// A full or failing disk is not an error: the server waits for the disk, and Health reports the problem. Damaged files
// are an error only if no other server has a vote.
func StartServer(ctx context.Context, cfg Config) (*Server, error) {
	return startServer(ctx, cfg.internal())
}

func startServer(ctx context.Context, cfg servercfg.Config) (*Server, error) {
	s, err := server.Start(ctx, cfg)
	if err != nil {
		return nil, escape.PathIn(err, cfg.DataDir, cfg.DataLogDir)
	}
	starthook.Started("server", s.Err, s.Close)
	return &Server{serverAdapter{s}}, nil
}

// ID returns the server's id.
func (s *Server) ID() int64 { return s.server.ID() }

// Addrs returns the addresses on which the server listens for clients, in the order of Config.Clients. A
// reconfiguration may change them.
func (s *Server) Addrs() []net.Addr { return s.server.Addrs() }

// Ready waits until the server serves clients, which requires a leader.
func (s *Server) Ready(ctx context.Context) error { return s.server.Ready(ctx) }

// Health returns nil while the server serves all requests. Otherwise it returns the error of Err, or one that wraps
// ErrNotServing if the server has no leader, is read-only or under repair, if its disk is stalled, full or failing, or
// if its Network has closed a listener. It does not block, so it suits a health check.
func (s *Server) Health() error { return s.server.Health() }

// Status returns the server's state as of its last change.
func (s *Server) Status() ServerStatus { return ServerStatus(s.server.Status()) }

// Membership returns this server's current configuration: the newest one known to be committed, or the one that the
// server was started with.
func (s *Server) Membership() Membership { return membershipOf(s.server.Membership()) }

// Stats returns the server's counters. It takes time in proportion to the number of connections, watches and quotas,
// and the result is not an atomic snapshot.
func (s *Server) Stats() Stats { return statsOf(s.server.Stats()) }

// ResetStats zeroes the latencies and packet counts, as the four-letter word srst does.
func (s *Server) ResetStats() { s.server.ResetStats() }

// AdminHandler serves the commands of ZooKeeper's AdminServer, in JSON, and a list of them. Mount it at both /commands
// and /commands/. It reveals much and authenticates only the command snapshot, so the caller must control who can reach
// it.
//
// The command snapshot streams the input of Restore. Its Authorization header must identify the super user, or a user
// to whom the ACL of / grants all permissions. There is no command restore: see Restore. The command disk, which
// ZooKeeper lacks, gives the state of the disk, its free space and the repairs, also while the server does not serve.
func (s *Server) AdminHandler() http.Handler { return s.server.adminHandler() }

// MetricsHandler serves the server's metrics in Prometheus' text format, under the names that ZooKeeper's own provider
// uses. ZooKeeper mounts them at /metrics.
func (s *Server) MetricsHandler() http.Handler { return s.server.metricsHandler() }

// WriteSnapshot writes the server's state to w, as input for Restore, and returns the zxid of that state. The server
// keeps running. WriteSnapshot stops at an error from w, or between two writes if ctx has ended.
func (s *Server) WriteSnapshot(ctx context.Context, w io.Writer) (zxid int64, err error) {
	return s.server.WriteSnapshot(ctx, w)
}

// WriteBackup is WriteSnapshot in the format of backups ([the page on backups]), which leaves out sessions and
// ephemerals. Restore and EnsembleConfig.Backup take it. A follower may lag: to include all acknowledged writes, call
// Client.Sync on a client of this server first.
//
// [the page on backups]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/backup-and-upgrade.md
func (s *Server) WriteBackup(ctx context.Context, w io.Writer) error {
	return s.server.WriteBackup(ctx, w)
}

// Done returns a channel that is closed when the server has stopped and released its resources.
func (s *Server) Done() <-chan struct{} { return s.server.Done() }

// Err returns why the server stopped: ErrServerClosed, or what made it fail. It is nil while the server runs.
func (s *Server) Err() error { return s.server.Err() }

// Shutdown stops accepting clients, waits until the responses to requests in flight are sent or ctx ends, and closes
// the server. Concurrent calls run one after another.
func (s *Server) Shutdown(ctx context.Context) error { return s.server.Shutdown(ctx) }

// Close stops the server at once and waits until it has stopped. Acknowledged writes are already durable. Close is
// idempotent.
func (s *Server) Close() error { return s.server.Close() }
