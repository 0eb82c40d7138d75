package ensemble

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Config is zk.EnsembleConfig, where every field is documented. A network in memory is a *memnet.Network here.
type Config struct {
	Servers  int
	Network  servercfg.Network
	DataDir  string
	FS       vfs.FS
	DiskHook func(id int64, op vfs.Op) error
	Clients  func(id int64) []servercfg.Endpoint
	Server   servercfg.Config
	Backup   io.Reader
	Seed     uint64
	Logger   *slog.Logger

	ExpireSessions bool
}

// Ensemble is a running ensemble. Its methods are safe for concurrent use, except that Kill, Stop and Restart must not
// overlap for one server.
type Ensemble struct {
	network    servercfg.Network
	log        *slog.Logger
	diskHook   func(id int64, op vfs.Op) error // may be nil
	hasDataDir bool

	mu      sync.Mutex
	members map[int64]*member
	rng     *rand.Rand
	held    []*heldNetwork // with listeners that no server has taken yet
	closed  bool
}

// member is one server and the state that survives its restarts. Ensemble.mu guards it.
type member struct {
	cfg    servercfg.Config
	fs     vfs.FS       // the disk, without the wrapper that Kill uses
	killed *atomic.Bool // set by Kill; the server's writes fail from then on
	server *server.Server
}

// These are the defaults of an ensemble in one process.
const (
	TickTime   = 50 * time.Millisecond
	SyncLimit  = 10 // ticks until a silent peer counts as down; a crash is noticed at once
	clientPort = 2181
	peerPort   = 2888

	// diskInitLimit is the InitLimit with a DataDir, where one step of a synchronization takes several syncs.
	diskInitLimit = 100
)

// Start starts an ensemble and returns when every server serves clients. The context bounds only the start.
// After an error nothing is left running. The ensemble is new if every server's directory is empty. A later start needs
// the same number of servers, except that an ensemble of one may add servers that never had a vote. For other changes
// see Client.Reconfig.
func Start(ctx context.Context, cfg Config) (*Ensemble, error) {
	cfg.Servers = cmp.Or(cfg.Servers, 3)
	if cfg.Servers < 0 || cfg.Servers > membership.ServerIDMax {
		return nil, fmt.Errorf("zk: an ensemble of %d servers", cfg.Servers)
	}
	if cfg.Network == nil {
		cfg.Network = memnet.New()
	}
	cfg.Logger = loglimit.OrDefault(cfg.Logger)
	if cfg.Seed == 0 {
		cfg.Seed = rand.Uint64()
	}
	if cfg.DataDir != "" {
		cfg.DataDir = vfs.Abs(cfg.FS, cfg.DataDir)
		cfg.Server.DataLogDir = vfs.Abs(cfg.FS, cfg.Server.DataLogDir)
		for _, dir := range []string{cfg.DataDir, cfg.Server.DataLogDir} {
			if err := opendir.Check(cfg.FS, dir, clusterdir.IsOwnName); err != nil {
				return nil, fmt.Errorf("zk: %w", err)
			}
		}
	}

	e := &Ensemble{
		network: cfg.Network, log: cfg.Logger, diskHook: cfg.DiskHook, hasDataDir: cfg.DataDir != "",
		members: make(map[int64]*member), rng: rand.New(rand.NewPCG(cfg.Seed, 0)),
	}
	opendir.Warn(cfg.FS, cfg.DataDir, e.log)

	if err := e.configure(ctx, &cfg); err != nil {
		return nil, errors.Join(err, e.Close())
	}
	for _, id := range e.IDs() {
		if err := e.start(ctx, id); err != nil {
			return nil, errors.Join(err, e.Close())
		}
	}
	if err := e.awaitStart(ctx); err != nil {
		return nil, errors.Join(err, e.Close())
	}
	if leader := e.Server(e.Leader()); cfg.ExpireSessions && leader != nil {
		leader.ExpireAllSessions(ctx)
	}
	return e, nil
}

// awaitStart waits until every server serves. It does not wait for servers whose disks are full or failing, provided
// that the others have a leader.
func (e *Ensemble) awaitStart(ctx context.Context) error {
	var damaged []string
	ids := e.IDs()
	for _, id := range ids {
		if e.Server(id).Repairing() {
			damaged = append(damaged, e.members[id].cfg.DataDir)
		}
	}
	// A damaged server needs a leader to copy from, so without an intact majority the wait would never end. With
	// reconfiguration the voters may differ from ids, and this count proves nothing.
	if 2*len(damaged) >= len(ids) && !e.members[ids[0]].cfg.ReconfigEnabled {
		return fmt.Errorf("zk: the files in %s are damaged, and the other servers are not a majority of %d. %s; see %s",
			strings.Join(damaged, " and "), len(ids), datadir.MajorityRemedy, servercfg.NoLeaderPage)
	}
	for _, id := range ids {
		if err := e.Server(id).ReadyUnlessDiskFails(ctx); err != nil {
			return err
		}
	}
	// Without a leader, the servers with failing disks are needed after all.
	for i := 0; i < len(ids) && e.Leader() == 0; i++ {
		if err := e.Server(ids[i]).Ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Ready waits until every server that has not been stopped serves clients.
func (e *Ensemble) Ready(ctx context.Context) error {
	if err := e.Err(); err != nil {
		return err
	}
	for _, id := range e.IDs() {
		if s := e.Server(id); s != nil && s.Err() == nil {
			if err := s.Ready(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// Health joins the Health errors of all servers, stopped ones included. It is nil if all serve.
func (e *Ensemble) Health() error {
	var errs []error
	for _, id := range e.IDs() {
		if s := e.Server(id); s != nil {
			errs = append(errs, s.Health())
		}
	}
	return errors.Join(errs...)
}

// start starts a member that does not run.
func (e *Ensemble) start(ctx context.Context, id int64) error {
	e.mu.Lock()
	m := e.members[id]
	if m == nil {
		e.mu.Unlock()
		return fmt.Errorf("zk: no server %d in the ensemble", id)
	}
	previous := m.server
	cfg := m.cfg
	fs := m.fs
	closed := e.closed
	e.mu.Unlock()
	if closed { // its ports may belong to others by now
		return server.ErrServerClosed
	}
	if err := e.awaitStop(ctx, id, previous); err != nil {
		return err
	}

	killed := new(atomic.Bool)
	cfg.Killed = killed
	if memory, ok := fs.(*vfs.Mem); ok && e.diskHook == nil {
		cfg.Memory = memory // tells the server that its writes never block, which a hook could make untrue
	}
	cfg.FS = vfs.Inject(fs, func(op vfs.Op) error {
		if e.diskHook != nil {
			if err := e.diskHook(id, op); err != nil {
				return err
			}
		}
		if killed.Load() {
			return server.ErrKilled
		}
		return nil
	})

	s, err := server.Start(ctx, cfg)
	if err != nil {
		return err
	}
	if !e.adopt(m, s, killed) {
		return errors.Join(server.ErrServerClosed, s.Close())
	}
	return nil
}

// awaitStop waits until a server's previous instance, if there is one, has released its disk and addresses.
func (e *Ensemble) awaitStop(ctx context.Context, id int64, previous *server.Server) error {
	if previous == nil {
		return nil
	}
	if previous.Err() == nil {
		return fmt.Errorf("zk: server %d is already running", id)
	}

	e.resumeDisks(id)
	select {
	case <-previous.Done():
		return nil
	case <-ctx.Done():
		return fmt.Errorf("zk: server %d has not stopped yet: %w", id, ctx.Err())
	}
}

// adopt records a started server in its member. It returns false if the ensemble has closed.
func (e *Ensemble) adopt(m *member, s *server.Server, killed *atomic.Bool) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return false
	}
	m.server = s
	m.killed = killed
	m.cfg.Bootstrap = false // at a restart, an empty disk no longer means a new ensemble
	m.cfg.Clients = slices.Clone(m.cfg.Clients)
	for i, a := range s.Listeners.Addrs() {
		m.cfg.Clients[i].Address = a.String() // a restart uses the same address
	}
	return true
}

// clients returns a server's client endpoints, which a reconfiguration may have changed since its start.
func (e *Ensemble) clients(id int64) []servercfg.Endpoint {
	e.mu.Lock()
	defer e.mu.Unlock()
	m := e.members[id]
	at := slices.Clone(m.cfg.Clients)
	if m.server != nil {
		for i, a := range m.server.Addrs() {
			at[i].Address = a.String()
		}
	}
	return at
}

// IDs returns the servers' ids in order, running or not.
func (e *Ensemble) IDs() []int64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	var ids []int64
	for id := range e.members {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// Server returns the most recently started instance of a server, or nil for an unknown id.
func (e *Ensemble) Server(id int64) *server.Server {
	e.mu.Lock()
	defer e.mu.Unlock()
	if m := e.members[id]; m != nil {
		return m.server
	}
	return nil
}

// Disk returns a server's own disk in memory. It returns nil if the ensemble has a DataDir, or no such server.
func (e *Ensemble) Disk(id int64) *vfs.Mem {
	e.mu.Lock()
	defer e.mu.Unlock()
	if m := e.members[id]; m != nil && !e.hasDataDir {
		return m.fs.(*vfs.Mem)
	}
	return nil
}

// resumeDisks resumes the servers' disks in memory if a test has made them hang. A start or stop would wait for them.
func (e *Ensemble) resumeDisks(ids ...int64) {
	for _, id := range ids {
		if disk := e.Disk(id); disk != nil {
			disk.Resume()
		}
	}
}

// Leader returns the id of the running server that leads, 0 if there is none.
func (e *Ensemble) Leader() int64 {
	for _, id := range e.IDs() {
		s := e.Server(id)
		if s == nil || s.Err() != nil {
			continue
		}
		if st := s.Status(); st.Serving && st.Leader == id {
			return id
		}
	}
	return 0
}

// Addrs returns the address of each server for clients, in the order of IDs.
func (e *Ensemble) Addrs() []string {
	var addrs []string
	for _, id := range e.IDs() {
		if cs := e.clients(id); len(cs) > 0 {
			addrs = append(addrs, cs[0].Address)
		}
	}
	return addrs
}

// OtherNetwork returns the network of the servers' first client endpoint, if clients cannot dial it over the ensemble's
// network.
func (e *Ensemble) OtherNetwork() (n servercfg.Network, other bool) {
	for _, id := range e.IDs() {
		if cs := e.clients(id); len(cs) > 0 {
			return cs[0].Network, !e.isOwnHost(cs[0].Network)
		}
	}
	return nil, false
}

// isOwnHost reports whether n is a host's view of the ensemble's memory network. Clients should not dial from such a
// host.
func (e *Ensemble) isOwnHost(n servercfg.Network) bool {
	memory, inMemory := e.network.(*memnet.Network)
	host, isHost := n.(*memnet.Host)
	return inMemory && isHost && host.Of(memory)
}

// Err returns an error that matches server.ErrClosed once the ensemble is closed, and nil before.
func (e *Ensemble) Err() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return fmt.Errorf("zk: ensemble %w", server.ErrClosed)
	}
	return nil
}

// Kill stops a server abruptly. Without a DataDir, its disk is replaced by a copy that loses unsynced data, as in a
// power failure. With a DataDir the disk stays: it belongs to the caller, who would never see the writes to a copy.
func (e *Ensemble) Kill(id int64) error {
	e.mu.Lock()
	m := e.members[id]
	if m == nil || m.server == nil {
		e.mu.Unlock()
		return fmt.Errorf("zk: no server %d to kill", id)
	}
	s := m.server
	m.killed.Store(true)
	if disk, ok := m.fs.(*vfs.Mem); ok {
		if !e.hasDataDir {
			m.fs = disk.CrashClone(e.rng)
		}
		disk.Resume()
	}
	e.mu.Unlock()
	_ = s.Close() // errors are expected: its disk is gone
	return nil
}

// Stop shuts a server down gracefully.
func (e *Ensemble) Stop(ctx context.Context, id int64) error {
	s := e.Server(id)
	if s == nil {
		return fmt.Errorf("zk: no server %d to stop", id)
	}
	e.resumeDisks(id)
	return s.Shutdown(ctx)
}

// Shutdown stops every server gracefully, the leader last. It returns when all have stopped. ctx bounds the wait for
// requests.
func (e *Ensemble) Shutdown(ctx context.Context) error {
	leader := e.Leader()
	ids := e.IDs()
	e.resumeDisks(ids...)
	if i := slices.Index(ids, leader); i >= 0 {
		ids = append(slices.Delete(ids, i, i+1), leader)
	}

	var quiet sync.WaitGroup // quiesce all before any stops: replies need a quorum
	for _, id := range ids {
		if s := e.Server(id); s != nil && s.Err() == nil {
			quiet.Go(func() { s.Quiesce(ctx) })
		}
	}
	quiet.Wait()
	var errs []error
	for _, id := range ids {
		if s := e.Server(id); s != nil && s.Err() == nil {
			errs = append(errs, s.Close())
		}
	}
	return errors.Join(errs...)
}

// Close stops every server at once, and waits for those that are already stopping. It is idempotent.
func (e *Ensemble) Close() error {
	e.mu.Lock()
	e.closed = true
	held := e.held
	e.mu.Unlock()
	for _, h := range held {
		h.release()
	}
	e.resumeDisks(e.IDs()...)
	var errs []error
	for _, id := range e.IDs() {
		s := e.Server(id)
		if s == nil {
			continue
		}
		if s.Err() != nil {
			<-s.Done()
			continue
		}
		errs = append(errs, s.Close())
	}
	return errors.Join(errs...)
}
