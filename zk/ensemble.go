package zk

import (
	"context"
	"log/slog"
	"sync"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/server"
)

// EnsembleConfig configures a whole ensemble in this process. The zero value is
// three servers in memory.
type EnsembleConfig struct {
	Servers int // how many, with the ids 1, 2, …; 0: 3
	// Network carries everything. Nil: a new MemoryNetwork. On a MemoryNetwork
	// server N is the host zk-N, with clients on port 2181 and peers on 2888; on
	// any other network servers take free ports of 127.0.0.1.
	Network Network
	// DataDir holds a directory zk-N for each server, made if it is not there.
	// Empty: memory. It belongs to that number of Servers.
	DataDir string
	FS      vfs.FS // the disk that DataDir is on; nil: the operating system's
	// DiskHook is called before each operation on the disk of a server, memory or
	// not, by several goroutines at once. It may take its time; an error is the
	// operation's. It is for tests. Nil: disks are what they are.
	DiskHook func(id int64, op vfs.Op) error
	// Clients says where a server hears its clients. Nil: see Network.
	Clients func(id int64) []Endpoint
	// Server is what every server's configuration begins as: limits and times.
	// Its TickTime is 50 ms if zero, its SyncLimit 10.
	Server Config
	Seed   uint64       // what a killed server's memory disk had written; 0: random
	Logger *slog.Logger // nil: nothing is logged
}

// machinery is the configuration as package server takes it.
func (c EnsembleConfig) machinery() server.EnsembleConfig {
	out := server.EnsembleConfig{
		Servers: c.Servers, Network: c.Network, DataDir: c.DataDir, FS: c.FS, DiskHook: c.DiskHook,
		Server: c.Server.machinery(), Seed: c.Seed, Logger: c.Logger,
	}
	if memory, ok := c.Network.(*MemoryNetwork); ok {
		out.Network = memory.net
	}
	if clients := c.Clients; clients != nil {
		out.Clients = func(id int64) []server.Endpoint { return machineryEndpoints(clients(id)) }
	}
	return out
}

// Ensemble is a running ensemble of this process. Its methods are safe for
// concurrent use, but for several of Kill, Stop and Restart on one server.
type Ensemble struct {
	ensemble *server.Ensemble
	network  Network
	log      *slog.Logger

	mu sync.Mutex
	// servers are those that Server has returned, by id: the same one each time, until it is started anew.
	servers map[int64]*Server
}

// StartEnsemble starts an ensemble and returns when every server serves
// clients. The context bounds the start only; on an error nothing is left
// running. If every server's directory is empty the ensemble is taken to be new.
// Later starts want as many servers, or more if they had no vote before and it had one
// server; else see Client.Reconfig.
func StartEnsemble(ctx context.Context, cfg EnsembleConfig) (*Ensemble, error) {
	if cfg.Network == nil {
		cfg.Network = NewMemoryNetwork()
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	e, err := server.StartEnsemble(ctx, cfg.machinery())
	if err != nil {
		return nil, err
	}
	testwatch.Started("ensemble", e.Err, e.Close)
	return &Ensemble{ensemble: e, network: cfg.Network, log: cfg.Logger, servers: make(map[int64]*Server)}, nil
}

// Ready waits until every server that has not been stopped serves clients.
func (e *Ensemble) Ready(ctx context.Context) error { return e.ensemble.Ready(ctx) }

// Health is the Health of every server, stopped ones included, in one error; nil if
// all serve.
func (e *Ensemble) Health() error { return e.ensemble.Health() }

// IDs returns the servers' ids in order, running or not.
func (e *Ensemble) IDs() []int64 { return e.ensemble.IDs() }

// Server returns a server as it was started last, nil for an unknown id.
func (e *Ensemble) Server(id int64) *Server {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := e.ensemble.Server(id)
	if s == nil {
		return nil
	}
	if known := e.servers[id]; known == nil || known.server != s {
		e.servers[id] = &Server{s}
	}
	return e.servers[id]
}

// Leader returns the id of the running server that leads, 0 if there is none.
func (e *Ensemble) Leader() int64 { return e.ensemble.Leader() }

// Network returns the network that the ensemble is on.
func (e *Ensemble) Network() Network { return e.network }

// Addrs returns the address of each server for clients, in the order of IDs.
func (e *Ensemble) Addrs() []string { return e.ensemble.Addrs() }

// ClientConfig returns what a client of the ensemble needs: where it is, on the
// network of the first place where servers hear clients. TLS is the caller's.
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

// Kill stops a server without warning: what it had not synced is lost as in a
// loss of power if its disk is memory, and stays as it is on a real one.
func (e *Ensemble) Kill(id int64) error { return e.ensemble.Kill(id) }

// Stop shuts a server down in good order.
func (e *Ensemble) Stop(ctx context.Context, id int64) error { return e.ensemble.Stop(ctx, id) }

// Restart starts a server that was killed or stopped, on the disk it had, and
// waits until it serves clients.
func (e *Ensemble) Restart(ctx context.Context, id int64) error { return e.ensemble.Restart(ctx, id) }

// Shutdown stops every server in good order, the leader last. It returns when
// all have stopped; ctx bounds the waiting for requests.
func (e *Ensemble) Shutdown(ctx context.Context) error { return e.ensemble.Shutdown(ctx) }

// Close stops every server at once, and waits for those that stop already.
// Idempotent.
func (e *Ensemble) Close() error { return e.ensemble.Close() }
