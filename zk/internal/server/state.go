package server

import (
	"bytes"
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/admission"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/intercept"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// ErrClosed is zk.ErrClosed.
var ErrClosed = errors.New("closed")

// ErrServerClosed is zk.ErrServerClosed.
var ErrServerClosed = fmt.Errorf("zk: server %w", ErrClosed)

// Server is one member of an ensemble. Make it with Start; its methods are safe for concurrent use.
//
// Its goroutines, each ended by Close, are: the loop, which owns the protocol's state and the tree's writer side; the
// disk, which makes writes durable; a sender and a receiver for each peer; an acceptor for each listener; a reader and
// a writer for each client; and at times one that saves a snapshot.
type Server struct {
	cfg     Config
	log     *slog.Logger
	stopLog func()
	tick    time.Duration
	started time.Time
	dates   *clock.Clock   // dates the entries
	pace    *beat.Pace     // nil outside of tests
	hook    intercept.Hook // likewise

	sessionClock atomic.Int64 // ns, see now
	heard        atomic.Bool  // some conn.heard was set since touchSessions looked
	pinged       atomic.Bool  // some client has pinged since then

	ctx        context.Context // ends when the server does
	stop       context.CancelCauseFunc
	goroutines sync.WaitGroup
	done       chan struct{} // closed when all is released
	end        func() error  // Close, for fail
	closeOnce  wake.Once
	closeErr   error
	shutdown   wake.Mutex // held by one Shutdown at a time

	condition diskhealth.Condition
	space     diskhealth.Space
	watchdog  *diskhealth.Watchdog // of the loop's own writes
	progress  atomic.Bool          // a long write has moved on since the last tick
	aside     gate                 // open while the server has stepped aside because of its disk
	repairing atomic.Bool          // it has set damaged files aside, and has no verified copy yet

	files  vfs.FS // Config.FS, drawing on the reserves
	keeper *space.Keeper
	ledger space.Ledger

	store       atomic.Pointer[txnlog.Store] // nil until the directory could be opened; a repair replaces it
	disk        chan diskWrite
	links       atomic.Pointer[map[zab.ServerID]*link] // replaced under linksMu, never changed
	linksMu     sync.Mutex
	said        sync.Map // by zab.ServerID: the address in its last hello
	foreign     sync.Map // by zab.ServerID: why a peer of another ensemble is refused
	info        atomic.Pointer[peerInfo]
	waiting     atomic.Pointer[string]     // why there is no leader; nil unless one has long been missing
	initial     atomic.Pointer[Membership] // what the history begins with
	active      atomic.Pointer[Membership]
	places      atomic.Pointer[[]*Membership] // configurations that give server addresses, newest first
	addressBook atomic.Pointer[Membership]    // the addresses that hold whatever the history says, see reviewPlace
	placing     atomic.Int32                  // placeKnown, placeOpen or placeConfined
	consent     atomic.Int64                  // it joins a move of its ensemble made in this epoch or later; -1: none
	receivers   receivers
	admission   *admission.Gate // nil without Config.PeerJoinSecret
	refusals    refusals
	listeners   listeners
	inbox       mailbox

	connections         *connectionLimits
	outstanding         *limiter
	large               *limiter // outstanding requests above largeRequestBytes
	saslUsers           map[string]digestmd5.Key
	budget              outputBudget
	arriving            *limiter // connections whose buffers have grown for such a request
	largeResponses      *limiter // large four-letter word responses being built
	slowReads           *limiter // see serveInTurn
	nextConn            atomic.Uint64
	serving             gate
	readOnly            gate // open in read-only mode
	locals              *locals
	newSessions         rate
	newReservedSessions rate
	unauthenticated     rate // limits log lines about unauthenticated clients
	status              atomic.Pointer[ServerStatus]
	stats               serverStats
	traceMask           atomic.Int64

	// fourLetterWord serves a connection that starts with a four-letter word. The commands read the loop's state, so
	// they are a layer above the connections.
	fourLetterWord func(q *requestReader, word string, rest []byte) error

	snapshotStreams sync.Mutex // held while the admin command "snapshot" streams one

	// pub is the publication lock (R4). The writer holds it to publish, and readers hold it to exclude publishing. It
	// guards the tree's published zxid, clients, bySession and watches. A holder of the read lock needs watchesMu for
	// watches too.
	pub       sync.RWMutex
	watchesMu sync.Mutex
	tree      atomic.Pointer[tree.Tree]
	watches   *watch.Table[*conn]
	clients   map[uint64]*conn
	bySession map[int64]*conn
}

// ServerStatus is zk.ServerStatus.
type ServerStatus struct {
	ID      int64
	State   string // looking, follower, observer, leader or standalone
	Leader  int64  // 0: none
	Epoch   uint32
	Zxid    int64 // last applied
	Serving bool  // clients are served
	MovedAt int64
}

// What a server with Config.Relocate knows of its place. Any other has placeKnown.
const (
	placeKnown    int32 = iota // the history says where the servers are
	placeOpen                  // likewise, but Servers disagrees or there is no history: it may yet join a move
	placeConfined              // it speaks only with servers at the addresses of Server.addressBook, and serves no client
)

// readOnlyState is the state of a server that serves reads without a quorum.
const readOnlyState = "read-only"

// ID returns the server's id.
func (s *Server) ID() int64 { return s.cfg.ID }

// Status returns the server's state as of its last change.
func (s *Server) Status() ServerStatus {
	st := *s.status.Load()
	st.Zxid, st.Serving = s.tree.Load().Published(), s.serving.isOpen() && !s.aside.isOpen()
	return st
}

// Done is closed when the server has stopped and released all it held.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns why the server stopped: ErrServerClosed, or what made it fail. It is nil while the server runs.
func (s *Server) Err() error {
	if s.ctx.Err() == nil {
		return nil
	}
	return context.Cause(s.ctx)
}

// fail stops a server that cannot continue. It does not wait, because the loop calls it.
func (s *Server) fail(err error) {
	s.log.Error("server stops", "err", err)
	s.stop(err)
	go func() { _ = s.end() }()
}

func (s *Server) treeConfig() tree.Config { return tree.Config{Schemes: s.cfg.schemes()} }

// randomBytes returns n cryptographically random bytes.
func (s *Server) randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = crand.Read(b) // never fails
	return b
}

// gate is a condition that goroutines can wait for, and that can become false again.
type gate struct {
	mu     sync.Mutex
	opened chan struct{} // closed while the gate is open
	open   bool
}

func (g *gate) init() { g.opened = make(chan struct{}) }

func (g *gate) set(open bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case open && !g.open:
		close(g.opened)
	case !open && g.open:
		g.opened = make(chan struct{})
	}
	g.open = open
}

func (g *gate) isOpen() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.open
}

// channel returns a channel that is closed while the gate is open.
func (g *gate) channel() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.opened
}

func (g *gate) wait(ctx context.Context) error {
	select {
	case <-g.channel():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// now returns the session clock, in ms. It advances with the loop's ticks, so a server that was stalled does not expire
// clients that it could not hear.
func (s *Server) now() int64 { return time.Duration(s.sessionClock.Load()).Milliseconds() }

// standalone reports whether this server is alone and cannot grow into an ensemble.
func (s *Server) standalone() bool { return s.cfg.standalone() }

func (c *Config) standalone() bool {
	return len(c.Servers) == 1 && (c.Standalone || !c.ReconfigEnabled)
}

// Membership returns the configuration that is in force at this server: that of
// the newest reconfiguration known to be committed, or the one it was started with.
func (s *Server) Membership() Membership { return *s.active.Load() }

// member returns the addresses of a current or future member: those in the newest configuration and, while that is
// uncommitted, those in older ones.
func (s *Server) member(id int64) (there ServerSpec, ok bool) {
	for _, m := range *s.places.Load() {
		spec, is := m.member(id)
		switch {
		case is && !ok:
			there, ok = spec, true
			there.More = slices.Clone(spec.More)
		case is:
			for _, address := range peerAddresses(spec) {
				if !slices.Contains(peerAddresses(there), address) {
					there.More = append(there.More, PeerAddress{Peer: address})
				}
			}
		}
	}
	return there, ok
}

// internalVersion is the version of ConfigPath after the servers themselves have written it.
const internalVersion = -1

// entryMembership returns the configuration that an entry establishes, or nil.
func entryMembership(z zab.Zxid, data []byte) *zab.Membership {
	if len(data) == 0 || data[0] != entryVersionConfig {
		return nil
	}
	_, body, err := cutEnvelope(data)
	var txn tree.Txn
	if err == nil {
		err = tree.DecodeTxn(body, &txn)
	}
	if err != nil {
		return nil
	}
	m := textMembership(txn.Op.Data)
	if m == nil || m.Version != z {
		return nil
	}
	return m
}

// textMembership parses the content of /zookeeper/config. It returns nil unless that is a configuration with a version.
func textMembership(data []byte) *zab.Membership {
	m, err := ParseMembership(string(bytes.Clone(data)))
	if err != nil || m.Version == 0 {
		return nil
	}
	return m.zab()
}

// treeMembership returns the configuration in a tree's last applied or loaded state.
func (s *Server) treeMembership(t *tree.Tree) *zab.Membership {
	if !s.cfg.ReconfigEnabled {
		return nil
	}
	text := t.Property(tree.ConfigProperty)
	if n, _ := t.Lookup(tree.ConfigPath); text == nil && n.Exists() && n.Stat().Version == internalVersion {
		text = n.Data() // a snapshot older than the property; no client has written the znode since
	}
	return textMembership(text)
}
