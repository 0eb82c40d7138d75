package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
)

// EnsembleConfig is zk.EnsembleConfig, where every field is documented. A network in memory is a *memnet.Network here.
type EnsembleConfig struct {
	Servers  int
	Network  Network
	DataDir  string
	FS       vfs.FS
	DiskHook func(id int64, op vfs.Op) error
	Clients  func(id int64) []Endpoint
	Server   Config
	Backup   io.Reader
	Seed     uint64
	Logger   *slog.Logger
}

// Ensemble is a running ensemble of this process. Its methods are safe for
// concurrent use, but for several of Kill, Stop and Restart on one server.
type Ensemble struct {
	network    Network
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
	cfg    Config
	fs     vfs.FS       // the disk, without the wrapper that Kill uses
	killed *atomic.Bool // nothing is written any more
	server *Server
}

const (
	ensembleTickTime  = 50 * time.Millisecond
	ensembleSyncLimit = 10 // for peers that vanish; a crash is noticed at once
	clientPort        = 2181
	peerPort          = 2888
)

// StartEnsemble starts an ensemble and returns when every server serves clients. The context bounds only the start.
// After an error nothing is left running. The ensemble is new if every server's directory is empty. A later start needs
// the same number of servers, except that an ensemble of one may add servers that never had a vote. For other changes
// see Client.Reconfig.
func StartEnsemble(ctx context.Context, cfg EnsembleConfig) (*Ensemble, error) {
	cfg.Servers = cmp.Or(cfg.Servers, 3)
	if cfg.Servers < 0 || cfg.Servers > ServerIDMax {
		return nil, fmt.Errorf("zk: an ensemble of %d servers", cfg.Servers)
	}
	if cfg.Network == nil {
		cfg.Network = memnet.New()
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Seed == 0 {
		cfg.Seed = rand.Uint64()
	}
	e := &Ensemble{
		network: cfg.Network, log: cfg.Logger, diskHook: cfg.DiskHook, hasDataDir: cfg.DataDir != "",
		members: make(map[int64]*member), rng: rand.New(rand.NewPCG(cfg.Seed, 0)),
	}
	if err := e.arrange(ctx, &cfg); err != nil {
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
	return e, nil
}

// awaitStart waits until every server serves. It does without those whose disks are full or fail, if the others have
// a leader.
func (e *Ensemble) awaitStart(ctx context.Context) error {
	var damaged []string
	ids := e.IDs()
	for _, id := range ids {
		if s := e.Server(id); s.repairing.Load() {
			damaged = append(damaged, s.directory())
		}
	}
	if 2*len(damaged) >= len(ids) && !e.Server(ids[0]).cfg.ReconfigEnabled {
		return fmt.Errorf("zk: the files in %s are damaged, and the other servers are no majority of %d. %s", strings.Join(damaged, " and "), len(ids), majorityRemedy)
	}
	for _, id := range ids {
		s := e.Server(id)
		select {
		case <-s.serving.channel():
		case <-s.aside.channel():
			if state, _ := s.condition.State(); state != diskhealth.Stalled { // which may be a busy machine's
				continue
			}
		case <-s.ctx.Done():
		case <-ctx.Done():
		}
		if err := s.Ready(ctx); err != nil {
			return err
		}
	}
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

// arrange makes every member's configuration.
func (e *Ensemble) arrange(ctx context.Context, cfg *EnsembleConfig) error {
	specs := make([]ServerSpec, 0, cfg.Servers)
	networks := make(map[int64]Network)
	bootstrap, restore := true, restorer(cfg.Backup)
	var blank []int64 // servers that lost their disk or never had one
	whole := true     // the other servers hold the whole history
	for i := range cfg.Servers {
		id := int64(i + 1)
		n, peer, err := e.place(ctx, id, peerPort)
		if err != nil {
			return err
		}
		networks[id] = n
		specs = append(specs, ServerSpec{ID: id, Peer: peer})
		m := &member{cfg: cfg.Server, killed: new(atomic.Bool)}
		m.cfg.DataDir = "zk-" + strconv.FormatInt(id, 10)
		m.fs = vfs.NewMem()
		if cfg.DataDir != "" {
			m.cfg.DataDir = filepath.Join(cfg.DataDir, m.cfg.DataDir)
			if m.fs = cfg.FS; m.fs == nil {
				m.fs = vfs.OS
			}
		}
		if err := restore(&Config{ID: id, FS: m.fs, DataDir: m.cfg.DataDir, DataLogDir: m.cfg.DataLogDir, Logger: e.log}); err != nil {
			return err
		}
		fresh, without, all, err := holds(m.fs, m.cfg.DataDir)
		if err != nil {
			return err
		}
		bootstrap, whole = bootstrap && fresh, whole && all
		if without {
			blank = append(blank, id)
		}
		e.members[id] = m
	}

	if err := foreign(cfg); err != nil {
		return err
	}
	lacksMajority := !bootstrap && 2*len(blank) >= cfg.Servers
	if lacksMajority && !cfg.Server.ReconfigEnabled && !whole {
		return fmt.Errorf("zk: the directories of the servers %v are empty, and those of the others are no majority of %d: an ensemble grows by Client.Reconfig", blank, cfg.Servers)
	}

	for _, id := range e.IDs() { // mark all before starting any, so an interrupted start has no effect
		m := e.members[id]
		if err := txnlog.Create(m.fs, m.cfg.DataDir, bootstrap); err != nil {
			return err
		}
	}
	for id, m := range e.members {
		m.cfg.ID, m.cfg.Servers, m.cfg.Peers, m.cfg.Logger = id, specs, networks[id], e.log
		m.cfg.Bootstrap = bootstrap
		setDefault(&m.cfg.TickTime, ensembleTickTime)
		setDefault(&m.cfg.SyncLimit, ensembleSyncLimit)
		if cfg.Clients != nil {
			m.cfg.Clients = cfg.Clients(id)
			continue
		}
		n, address, err := e.place(ctx, id, clientPort)
		if err != nil {
			return err
		}
		m.cfg.Clients = []Endpoint{{Network: n, Address: address}}
	}
	e.publish(specs, cfg.Clients == nil)
	return nil
}

// publish decides what /zookeeper/config says. A server that other processes can reach is named by that endpoint, and
// not by a host that exists in memory only. placed says that place has chosen the endpoints.
func (e *Ensemble) publish(specs []ServerSpec, placed bool) {
	_, inMemory := e.network.(*memnet.Network)
	specs = slices.Clone(specs)
	for i := range specs {
		spec := &specs[i]
		clients := e.members[spec.ID].cfg.Clients
		at := slices.IndexFunc(clients, func(c Endpoint) bool { return c.Network == nil || (placed && !inMemory) })
		if at < 0 {
			continue
		}
		host, port, _ := net.SplitHostPort(clients[at].Address)
		switch {
		case IsUnspecified(host):
			host = "localhost" // the name by which clients know this machine is unknown
		case port != "0" && clients[at].TLS == nil:
			spec.Client = clients[at].Address
		}
		if inMemory {
			spec.Peer = net.JoinHostPort(host, strconv.Itoa(peerPort+i))
		}
	}
	for _, m := range e.members {
		m.cfg.published = specs
	}
}

// foreign returns an error if there are directories of servers outside the ensemble. They may hold entries that the
// others lack.
func foreign(cfg *EnsembleConfig) error {
	if cfg.DataDir == "" || cfg.Server.ReconfigEnabled {
		return nil
	}
	fsys := cfg.FS
	if fsys == nil {
		fsys = vfs.OS
	}
	for id := cfg.Servers + 1; id <= ServerIDMax; id++ {
		dir := filepath.Join(cfg.DataDir, "zk-"+strconv.Itoa(id))
		if fresh, err := txnlog.Fresh(fsys, dir); err != nil || !fresh {
			return errors.Join(err, fmt.Errorf("zk: an ensemble of %d servers, and there is %s: without it what was acknowledged may be lost; an ensemble shrinks by Client.Reconfig", cfg.Servers, dir))
		}
	}
	return nil
}

// place finds an address for a server: its own host on a memory network, and otherwise a free port, which is held until
// the server listens on it.
func (e *Ensemble) place(ctx context.Context, id int64, port int) (Network, string, error) {
	if memory, ok := e.network.(*memnet.Network); ok {
		host := "zk-" + strconv.FormatInt(id, 10)
		return memory.Host(host), net.JoinHostPort(host, strconv.Itoa(port)), nil
	}
	l, err := e.network.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, "", err
	}
	h := &heldNetwork{Network: e.network, held: l}
	e.held = append(e.held, h)
	return h, l.Addr().String(), nil
}

// heldNetwork is a Network whose Listen returns a listener that was opened in advance.
type heldNetwork struct {
	Network
	mu   sync.Mutex
	held net.Listener
}

func (h *heldNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if l := h.held; l != nil && l.Addr().String() == address {
		h.held = nil
		return l, nil
	}
	return h.Network.Listen(ctx, network, address)
}

func (h *heldNetwork) release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.held != nil {
		_ = h.held.Close()
		h.held = nil
	}
}

// start starts a member that does not run.
func (e *Ensemble) start(ctx context.Context, id int64) error {
	e.mu.Lock()
	m := e.members[id]
	if m == nil {
		e.mu.Unlock()
		return fmt.Errorf("zk: no server %d in the ensemble", id)
	}
	before, cfg, fs, closed := m.server, m.cfg, m.fs, e.closed
	e.mu.Unlock()
	if closed { // its ports may belong to others by now
		return ErrServerClosed
	}
	if before != nil {
		if before.Err() == nil {
			return fmt.Errorf("zk: server %d runs already", id)
		}
		e.resume(id)
		select {
		case <-before.Done(): // it has released its disk and addresses
		case <-ctx.Done():
			return fmt.Errorf("zk: server %d has not stopped yet: %w", id, ctx.Err())
		}
	}

	killed := new(atomic.Bool)
	cfg.killed = killed
	if memory, ok := fs.(*vfs.Mem); ok && e.diskHook == nil {
		cfg.memory = memory
	}
	cfg.FS = vfs.Inject(fs, func(op vfs.Op) error {
		if e.diskHook != nil {
			if err := e.diskHook(id, op); err != nil {
				return err
			}
		}
		if killed.Load() {
			return errKilled
		}
		return nil
	})

	s, err := Start(ctx, cfg)
	if err != nil {
		return err
	}
	if !e.adopt(m, s, killed) {
		return errors.Join(ErrServerClosed, s.Close())
	}
	return nil
}

// adopt records a started server in its member. It returns false if the ensemble has closed.
func (e *Ensemble) adopt(m *member, s *Server, killed *atomic.Bool) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return false
	}
	m.server, m.killed = s, killed
	m.cfg.Bootstrap = false
	m.cfg.Clients = slices.Clone(m.cfg.Clients)
	for i, a := range s.Addrs() {
		m.cfg.Clients[i].Address = a.String() // a restart uses the same address
	}
	return true
}

// clients returns a server's client endpoints, which a reconfiguration may have changed since its start.
func (e *Ensemble) clients(id int64) []Endpoint {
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

// Server returns a server as it was started last, nil for an unknown id.
func (e *Ensemble) Server(id int64) *Server {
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

// resume ends the hang of servers' disks in memory, for which starting or ending the servers would wait.
func (e *Ensemble) resume(ids ...int64) {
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
func (e *Ensemble) OtherNetwork() (n Network, other bool) {
	for _, id := range e.IDs() {
		if cs := e.clients(id); len(cs) > 0 {
			return cs[0].Network, !e.sees(cs[0].Network)
		}
	}
	return nil, false
}

// sees reports whether n is a host's view of the ensemble's memory network. Clients should not dial from such a host.
func (e *Ensemble) sees(n Network) bool {
	memory, inMemory := e.network.(*memnet.Network)
	host, isHost := n.(*memnet.Host)
	return inMemory && isHost && host.Of(memory)
}

// Err is ErrClosed when the ensemble has been closed.
func (e *Ensemble) Err() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return fmt.Errorf("zk: ensemble %w", ErrClosed)
	}
	return nil
}

// Kill stops a server abruptly. On a memory disk its unsynced data is lost as in a power failure; on a real disk it
// stays.
func (e *Ensemble) Kill(id int64) error {
	e.mu.Lock()
	m := e.members[id]
	if m == nil || m.server == nil {
		e.mu.Unlock()
		return fmt.Errorf("zk: no server %d to kill", id)
	}
	server := m.server
	m.killed.Store(true)
	if disk, ok := m.fs.(*vfs.Mem); ok {
		m.fs = disk.CrashClone(e.rng)
		disk.Resume()
	}
	e.mu.Unlock()
	_ = server.Close() // errors are expected: its disk is gone
	return nil
}

// Stop shuts a server down gracefully.
func (e *Ensemble) Stop(ctx context.Context, id int64) error {
	s := e.Server(id)
	if s == nil {
		return fmt.Errorf("zk: no server %d to stop", id)
	}
	e.resume(id)
	return s.Shutdown(ctx)
}

// Restart starts a server that was killed or stopped, on the disk it had, and waits until it serves clients.
func (e *Ensemble) Restart(ctx context.Context, id int64) error {
	if err := e.start(ctx, id); err != nil {
		return err
	}
	return e.Server(id).Ready(ctx)
}

// Shutdown stops every server gracefully, the leader last. It returns when all have stopped. ctx bounds the wait for
// requests.
func (e *Ensemble) Shutdown(ctx context.Context) error {
	leader := e.Leader()
	ids := e.IDs()
	e.resume(ids...)
	slices.SortStableFunc(ids, func(a, b int64) int {
		return boolInt(a == leader) - boolInt(b == leader)
	})
	var quiet sync.WaitGroup // quiesce all before any stops: replies need a quorum
	for _, id := range ids {
		if s := e.Server(id); s != nil && s.Err() == nil {
			quiet.Go(func() { s.quiesce(ctx) })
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

func boolInt(b bool) int {
	if b {
		return 1
	}
	return 0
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
	e.resume(e.IDs()...)
	var errs []error
	for _, id := range e.IDs() {
		s := e.Server(id)
		switch {
		case s == nil:
		case s.Err() == nil:
			errs = append(errs, s.Close())
		default:
			<-s.Done()
		}
	}
	return errors.Join(errs...)
}
