package zk

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/starthook"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/ensemble"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// EnsembleConfig configures a whole ensemble in this process. The zero value is three servers in memory.
type EnsembleConfig struct {
	Servers int // how many, with the ids 1, 2, …; 0: 3
	// Network carries client and peer traffic. Nil: a new MemoryNetwork. On a MemoryNetwork server N is the host zk-N,
	// with clients on port 2181 and peers on 2888; on any other network servers take free ports of 127.0.0.1.
	Network Network
	// DataDir holds a directory zk-N for each server, created if it is missing. Empty: memory. A DataDir is tied to its
	// number of Servers; see StartEnsemble.
	DataDir string
	FS      vfs.FS // the disk that DataDir is on; nil: the operating system's
	// DiskHook, for tests, is called before each operation on a server's disk, in memory or not, by several goroutines
	// at once. It may block, and an error that it returns fails the operation. Nil: no hook.
	DiskHook func(id int64, op vfs.Op) error
	// Clients returns the endpoints on which a server listens for clients. Nil: see Network.
	Clients func(id int64) []Endpoint
	// Server is the template of every server's configuration: limits and timeouts. Its TickTime defaults to 50 ms, its
	// SyncLimit to 10, and its InitLimit to 100 if the server has that tick and runs on a disk. Its DataDir and FS are
	// used if EnsembleConfig.DataDir is empty. Otherwise a different Server.DataDir is ignored with a warning. Its
	// DataLogDir holds the log of server 1, and a directory zk-N for each other server.
	Server Config
	// Backup is a backup to start from, written by Server.WriteBackup or taken of a whole cluster; see Restore. DataDir
	// must be empty, or not set. Nil: the ensemble starts from what DataDir holds.
	Backup io.Reader
	Seed   uint64       // decides which unsynced writes survive a Kill in memory; 0: random
	Logger *slog.Logger // nil: only warnings and errors are logged, to slog.Default
	// ExpireSessions ends the sessions that DataDir holds, with their ephemerals, when the ensemble starts. Set it if
	// all clients live in this process, so that no client waits for the locks of an earlier run that was killed.
	// It also deletes the expired TTL znodes at once. Restart keeps sessions. False: clients can reconnect within their
	// session timeout, and have 10 s to refresh their TTL znodes.
	ExpireSessions bool
}

// internal converts the configuration for package ensemble.
func (c EnsembleConfig) internal() ensemble.Config {
	out := ensemble.Config{
		Servers:  c.Servers,
		Network:  c.Network,
		DataDir:  c.DataDir,
		FS:       c.FS,
		DiskHook: c.DiskHook,
		Server:   c.Server.internal(),
		Backup:   c.Backup,
		Seed:     c.Seed,
		Logger:   c.Logger,

		ExpireSessions: c.ExpireSessions,
	}
	if c.Clients != nil {
		out.Clients = func(id int64) []servercfg.Endpoint { return mapSlice(c.Clients(id), Endpoint.internal) }
	}
	if memory, ok := c.Network.(*MemoryNetwork); ok {
		out.Network = memory.net
	}
	return out
}

// Ensemble is a running ensemble in this process. Its methods are safe for concurrent use, except that Kill, Stop and
// Restart must not overlap for one server.
type Ensemble struct {
	ensemble ensembleImpl
	network  Network
	log      *slog.Logger

	mu sync.Mutex
	// servers caches the results of Server by id, so that it returns the same pointer until a server is restarted.
	servers map[int64]*Server
}

// StartEnsemble starts an ensemble and returns when every server serves clients. The context bounds only the start;
// after an error nothing is left running. If every server's directory is empty, the ensemble is new. A later start
// needs the same number of servers, except that an ensemble of one may grow by servers that never had a vote. For other
// changes see Client.Reconfig. It does not wait for a minority whose disks are full or failing, and it returns an error
// if no majority has intact files.
func StartEnsemble(ctx context.Context, cfg EnsembleConfig) (*Ensemble, error) {
	if cfg.Network == nil {
		cfg.Network = NewMemoryNetwork()
	}
	cfg.Logger = loglimit.OrDefault(cfg.Logger)
	nested := cfg.Server.DataDir
	if nested != "" && cfg.DataDir == "" {
		cfg.DataDir = nested
		cfg.FS = cmp.Or(cfg.FS, cfg.Server.FS)
	}
	if nested != "" && nested != cfg.DataDir {
		cfg.Logger.Warn("Server.DataDir has no effect, since EnsembleConfig.DataDir is set", "directory", cfg.DataDir)
	}
	if err := abspath.CheckExpanded(cfg.DataDir); err != nil {
		return nil, fmt.Errorf("zk: %w", err)
	}
	e, err := ensemble.Start(ctx, cfg.internal())
	if err != nil {
		return nil, escape.PathIn(err, cfg.DataDir)
	}
	starthook.Started("ensemble", e.Err, e.Close)
	return &Ensemble{ensemble: ensembleAdapter{e}, network: cfg.Network, log: cfg.Logger, servers: make(map[int64]*Server)}, nil
}

// Ready waits until every server that has not been stopped serves clients.
func (e *Ensemble) Ready(ctx context.Context) error { return e.ensemble.Ready(ctx) }

// Health joins the Health errors of all servers, stopped ones included. It returns nil if all serve clients.
func (e *Ensemble) Health() error { return e.ensemble.Health() }

// IDs returns the servers' ids in order, running or not.
func (e *Ensemble) IDs() []int64 { return e.ensemble.IDs() }

// Server returns the most recently started instance of a server, or nil for an unknown id.
func (e *Ensemble) Server(id int64) *Server {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := e.ensemble.latestServer(id)
	if s == nil {
		return nil
	}
	if known := e.servers[id]; known == nil || known.server != s {
		e.servers[id] = &Server{s}
	}
	return e.servers[id]
}

// Disk returns a server's disk, for a test to fill it, make it hang or change its files. It returns nil if the ensemble
// has a DataDir, or no such server. Kill replaces the disk with a crash clone of the same capacity. Stopping, killing
// or restarting the server ends a hang.
func (e *Ensemble) Disk(id int64) *vfs.Mem { return e.ensemble.Disk(id) }

// Leader returns the id of the running server that is the leader, or 0 if there is none.
func (e *Ensemble) Leader() int64 { return e.ensemble.Leader() }

// Network returns the network that the ensemble is on.
func (e *Ensemble) Network() Network { return e.network }

// Addrs returns each server's client address, in the order of IDs.
func (e *Ensemble) Addrs() []string { return e.ensemble.Addrs() }

// ClientConfig returns a configuration for a client of the ensemble: the addresses and the network of the servers'
// first client endpoints. The caller adds TLS.
func (e *Ensemble) ClientConfig() ClientConfig {
	cfg := ClientConfig{Servers: e.Addrs(), Network: e.network, Logger: e.log}
	if n, other := e.ensemble.OtherNetwork(); other {
		cfg.Network = n
	}
	return cfg
}

// Connect opens a client of the ensemble. Close it before the ensemble.
func (e *Ensemble) Connect(ctx context.Context) (*Client, error) {
	if err := e.ensemble.Err(); err != nil {
		return nil, err
	}
	return Connect(ctx, e.ClientConfig())
}

// Kill stops a server abruptly. Without a DataDir unsynced writes are lost, as in a power loss; the disk of a DataDir
// is left as it is.
func (e *Ensemble) Kill(id int64) error { return e.ensemble.Kill(id) }

// Stop shuts a server down gracefully.
func (e *Ensemble) Stop(ctx context.Context, id int64) error { return e.ensemble.Stop(ctx, id) }

// Restart starts a killed or stopped server on its old disk, and waits until it serves clients.
func (e *Ensemble) Restart(ctx context.Context, id int64) error { return e.ensemble.Restart(ctx, id) }

// Shutdown stops every server gracefully, the leader last, and returns when all have stopped. ctx bounds the wait for
// requests in flight.
func (e *Ensemble) Shutdown(ctx context.Context) error { return e.ensemble.Shutdown(ctx) }

// Close stops every server at once, and also waits for those that are already stopping. It is idempotent.
func (e *Ensemble) Close() error { return e.ensemble.Close() }
