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
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
)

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
	e.setPublished(specs, cfg.Clients == nil)
	return nil
}

// setTimeouts gives a server the default timeouts of an ensemble in one process.
func (e *Ensemble) setTimeouts(cfg *servercfg.Config) {
	if e.hasDataDir && cfg.TickTime == 0 {
		cfg.InitLimit = cmp.Or(cfg.InitLimit, diskInitLimit)
	}
	cfg.TickTime = cmp.Or(cfg.TickTime, TickTime)
	cfg.SyncLimit = cmp.Or(cfg.SyncLimit, SyncLimit)
}

// newMember returns a member with its disk and directories chosen.
func newMember(cfg *Config, id int64) *member {
	name := "zk-" + strconv.FormatInt(id, 10)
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
	soleVoter := true // at most one server has voted, so that server holds the whole history
	var blank []int64 // servers that lost their disk or never had one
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
		soleVoter = soleVoter && dir.SoleVoter
		if dir.LacksVote {
			blank = append(blank, id)
		}
	}

	if err := checkNoOtherServers(cfg); err != nil {
		return false, err
	}
	lacksMajority := !isNew && 2*len(blank) >= cfg.Servers
	if lacksMajority && !cfg.Server.ReconfigEnabled && !soleVoter {
		return false, fmt.Errorf("zk: the directories of the servers %v are empty, and those of the others are no majority of %d: an ensemble grows by Client.Reconfig", blank, cfg.Servers)
	}

	if isNew && cfg.Servers > 1 {
		return true, e.markNew()
	}
	return isNew, nil
}

// setPublished decides what /zookeeper/config says. If other processes can reach a server, the text names that endpoint
// instead of a host that exists only in memory. reserved means that reserveAddress has chosen the client endpoints.
func (e *Ensemble) setPublished(specs []membership.ServerSpec, reserved bool) {
	_, inMemory := e.network.(*memnet.Network)
	// An endpoint without a Network uses TCP.
	reachable := func(c servercfg.Endpoint) bool { return c.Network == nil || (reserved && !inMemory) }
	specs = slices.Clone(specs)
	for i := range specs {
		spec := &specs[i]
		clients := e.members[spec.ID].cfg.Clients
		at := slices.IndexFunc(clients, reachable)
		if at < 0 {
			continue
		}
		host, port, _ := net.SplitHostPort(clients[at].Address)
		switch {
		case membership.IsUnspecified(host):
			host = "localhost" // the name by which clients know this machine is unknown
		case port != "0" && clients[at].TLS == nil: // only a fixed plaintext port is published
			spec.Client = clients[at].Address
		}
		if inMemory {
			spec.Peer = net.JoinHostPort(host, strconv.Itoa(peerPort+i))
		}
	}
	for _, m := range e.members {
		m.cfg.Published = specs
	}
}

// markNew durably marks all directories as new before any server starts. Otherwise a crash during the start would
// leave empty directories that look like lost disks.
func (e *Ensemble) markNew() error {
	for _, id := range e.IDs() {
		m := e.members[id]
		if err := vfs.MakeDir(m.fs, m.cfg.DataDir); err != nil {
			return err
		}
		if err := txnlog.Create(m.fs, m.cfg.DataDir, true); err != nil {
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
		name := "zk-" + strconv.Itoa(id)
		if listErr == nil && !slices.Contains(names, name) {
			continue
		}
		dir := filepath.Join(cfg.DataDir, name)
		if fresh, err := txnlog.Fresh(fsys, dir); err != nil || !fresh {
			return errors.Join(err, fmt.Errorf("zk: an ensemble of %d servers, and there is %s: without it what was acknowledged may be lost; an ensemble shrinks by Client.Reconfig", cfg.Servers, dir))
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
