package ensemble

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
)

// This file derives each server's configuration for an ensemble in one process. It also refuses to start on existing
// directories with a number of servers that could lose acknowledged writes.

// configure chooses each member's addresses and disk, and prepares its directory.
func (e *Ensemble) configure(ctx context.Context, cfg *Config) error {
	specs := make([]membership.ServerSpec, 0, cfg.Servers)
	networks := make(map[int64]servercfg.Network)
	for i := range cfg.Servers {
		id := int64(i + 1)
		n, address, err := e.reserveAddress(ctx, id, peerPort)
		if err != nil {
			return err
		}
		networks[id] = n
		specs = append(specs, membership.ServerSpec{ID: id, Peer: address})
		e.members[id] = newMember(cfg, id)
	}

	isNew, err := e.prepareDirs(cfg)
	if err != nil {
		return err
	}

	for id, m := range e.members {
		m.cfg.ID = id
		m.cfg.Servers = specs
		m.cfg.Peers = networks[id]
		m.cfg.Logger = e.log
		m.cfg.Bootstrap = isNew
		e.setTimeouts(&m.cfg)
		if cfg.Clients != nil {
			m.cfg.Clients = cfg.Clients(id)
			continue
		}
		n, address, err := e.reserveAddress(ctx, id, clientPort)
		if err != nil {
			return err
		}
		m.cfg.Clients = []servercfg.Endpoint{{Network: n, Address: address}}
	}
	published := e.publishedSpecs(specs, cfg)
	for _, m := range e.members {
		m.cfg.Published = published
	}
	return nil
}

// setTimeouts gives a server the default timeouts of an ensemble in one process.
func (e *Ensemble) setTimeouts(cfg *servercfg.Config) {
	if e.hasDataDir && cfg.TickTime == 0 {
		cfg.InitLimit = cmp.Or(cfg.InitLimit, diskInitLimit) // synchronizing with the leader takes several disk syncs
	}
	cfg.TickTime = cmp.Or(cfg.TickTime, TickTime)
	cfg.SyncLimit = cmp.Or(cfg.SyncLimit, SyncLimit)
}

// newMember returns a member with its disk and directories chosen.
func newMember(cfg *Config, id int64) *member {
	name := clusterdir.Server.Name(id)
	m := &member{cfg: cfg.Server, fs: cfg.FS, killed: new(atomic.Bool)}
	m.cfg.DataDir = filepath.Join(cfg.DataDir, name)
	if cfg.DataDir == "" {
		m.fs = vfs.NewMem()
		return m
	}

	if m.fs == nil {
		m.fs = vfs.OS
	}
	// Server 1 uses DataLogDir itself, because existing ensembles of one server have their log there.
	if m.cfg.DataLogDir != "" && id > 1 {
		m.cfg.DataLogDir = filepath.Join(m.cfg.DataLogDir, name)
	}
	return m
}

// prepareDirs restores cfg.Backup, if there is one, and reports whether all data directories are empty. It fails if
// the directories show that this number of servers could lose acknowledged writes.
func (e *Ensemble) prepareDirs(cfg *Config) (isNew bool, err error) {
	restore := datadir.Restorer(cfg.Backup)
	isNew = true
	hadOneVoter := true   // no directory knows of a second voter, so one server holds the whole history
	var maybeLost []int64 // servers whose directories are empty and lack markNew's mark, as after the loss of a disk
	for _, id := range e.IDs() {
		m := e.members[id]
		target := servercfg.Config{ID: id, FS: m.fs, DataDir: m.cfg.DataDir, DataLogDir: m.cfg.DataLogDir, Logger: e.log}
		if err := restore(&target); err != nil {
			return false, err
		}
		dir, err := datadir.Inspect(m.fs, m.cfg.DataDir)
		if err != nil {
			return false, err
		}
		isNew = isNew && dir.Empty
		hadOneVoter = hadOneVoter && dir.SoleVoter
		if dir.LacksVote {
			maybeLost = append(maybeLost, id)
		}
	}

	if err := checkNoOtherServers(cfg); err != nil {
		return false, err
	}
	if isNew {
		return true, e.markNew()
	}

	intactMajority := 2*len(maybeLost) < cfg.Servers
	if intactMajority || hadOneVoter || cfg.Server.ReconfigEnabled { // with Reconfig, the empty ones may be joining
		return false, nil
	}
	return false, fmt.Errorf("zk: the directories of the servers %v are empty, and the other servers are not a majority of %d: to add servers, use Client.Reconfig", maybeLost, cfg.Servers)
}

// publishedSpecs returns the servers as /zookeeper/config lists them. If other processes can reach a server's client
// endpoint, the list names that endpoint's host instead of one that exists only in memory.
func (e *Ensemble) publishedSpecs(specs []membership.ServerSpec, cfg *Config) []membership.ServerSpec {
	_, inMemory := e.network.(*memnet.Network)
	onReservedPorts := cfg.Clients == nil && !inMemory // reserveAddress has chosen loopback ports for the clients
	// An endpoint without a Network uses TCP.
	reachable := func(c servercfg.Endpoint) bool { return c.Network == nil || onReservedPorts }

	published := slices.Clone(specs)
	for i := range published {
		spec := &published[i]
		endpoints := e.members[spec.ID].cfg.Clients
		at := slices.IndexFunc(endpoints, reachable)
		if at < 0 {
			continue
		}
		host, clientAddress := publishedAddress(endpoints[at])
		spec.Client = clientAddress
		if inMemory {
			spec.Peer = net.JoinHostPort(host, strconv.Itoa(peerPort+i)) // only listed; +i keeps them distinct
		}
	}
	return published
}

// publishedAddress returns an endpoint's host. It also returns the address, if that has a specific host and a fixed
// plaintext port.
func publishedAddress(endpoint servercfg.Endpoint) (host, address string) {
	host, port, _ := net.SplitHostPort(endpoint.Address)
	if membership.IsUnspecified(host) {
		return "localhost", "" // the name by which clients know this machine is unknown
	}
	if port == "0" || endpoint.TLS != nil {
		return host, ""
	}
	return host, endpoint.Address
}

// markNew durably marks all directories as new before any server starts. Otherwise a crash during the start would
// leave empty directories that look like lost disks. A sole server needs no mark: if it is empty, all are.
func (e *Ensemble) markNew() error {
	if len(e.members) == 1 {
		return nil
	}
	for _, id := range e.IDs() {
		m := e.members[id]
		if err := vfs.MakeDir(m.fs, m.cfg.DataDir); err != nil {
			return err
		}
		const bootstrap = true
		if err := txnlog.Create(m.fs, m.cfg.DataDir, bootstrap); err != nil {
			return err
		}
	}
	return nil
}

// checkNoOtherServers returns an error if there are directories of servers outside the ensemble. They may hold entries
// that the others lack.
func checkNoOtherServers(cfg *Config) error {
	if cfg.DataDir == "" || cfg.Server.ReconfigEnabled {
		return nil
	}
	fsys := cfg.FS
	if fsys == nil {
		fsys = vfs.OS
	}
	names, listErr := fsys.ReadDir(cfg.DataDir) // a directory that cannot be listed may still be entered
	if errors.Is(listErr, fs.ErrNotExist) {
		return nil
	}
	for id := cfg.Servers + 1; id <= membership.ServerIDMax; id++ {
		name := clusterdir.Server.Name(int64(id))
		if listErr == nil && !slices.Contains(names, name) {
			continue
		}
		dir := filepath.Join(cfg.DataDir, name)
		if fresh, err := txnlog.Fresh(fsys, dir); err != nil || !fresh {
			return errors.Join(err, fmt.Errorf("zk: an ensemble of %d servers, but %s exists: without it, acknowledged writes may be lost; to remove servers, use Client.Reconfig", cfg.Servers, dir))
		}
	}
	return nil
}

// reserveAddress finds an address for a server: its own host on a memory network, and otherwise a free port, which is
// held until the server listens on it.
func (e *Ensemble) reserveAddress(ctx context.Context, id int64, port int) (servercfg.Network, string, error) {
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
	servercfg.Network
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
