package peer

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/zk/internal/admission"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Two servers talk over two connections, one for each direction. A Link dials a peer and sends to it, and receivers has
// the connections that the peers have dialed. A connection begins with a handshake, the hello. It carries the server's
// Info, which describes that server's history.

// Host is what a Transport needs from its server.
type Host struct {
	Config  *servercfg.Config
	Log     *slog.Logger
	Members *membership.View
	Clock   *clock.Clock  // heartbeats carry its time, and tell it the peers' times
	Ledger  *space.Ledger // heartbeats tell it the peers' free disk space
	Pace    *beat.Pace    // nil outside of tests

	Deliver    func([]Event) // passes events to the event loop; it must neither block nor keep the slice
	Go         func(func())  // starts a goroutine that the server waits for when it stops
	DiskBudget func() int64  // the free disk space that heartbeats report
	Serving    func() bool   // whether the server has a leader and can serve clients
}

// Transport holds one server's connections to its peers. It is safe for concurrent use.
type Transport struct {
	ctx  context.Context
	host Host

	links     atomic.Pointer[map[zab.ServerID]*Link] // a stored map is never changed
	linksMu   sync.Mutex                             // held while links is replaced
	receivers receivers

	info             atomic.Pointer[Info] // this server's own
	admission        *admission.Gate      // nil without Config.PeerJoinSecret
	claimedAddresses sync.Map             // by zab.ServerID: the address that the peer gave in its last hello
	foreigners       sync.Map             // by zab.ServerID: a *Foreigner
	refusals         loglimit.Throttle    // by server or host: a rejected server retries at once, forever
}

// NewTransport returns a Transport without connections. The caller must call Announce before Connect or Accept. The
// goroutines end when ctx has ended and Close was called.
func NewTransport(ctx context.Context, host Host) *Transport {
	t := &Transport{
		ctx: ctx, host: host,
		receivers: receivers{conns: make(map[zab.ServerID]net.Conn), all: make(map[net.Conn]uint64)},
	}
	t.links.Store(&map[zab.ServerID]*Link{})
	return t
}

// Close closes the incoming connections, and refuses new ones.
func (t *Transport) Close() { t.receivers.close() }

// Info returns what was last passed to Announce, or nil.
func (t *Transport) Info() *Info { return t.info.Load() }

// Announce sends this server's Info to the connected peers, and keeps it for later handshakes.
func (t *Transport) Announce(info *Info) {
	t.info.Store(info)
	for _, l := range *t.links.Load() {
		l.sendInfo(info)
	}
}

// Refresh replaces this server's Info for later handshakes, without telling the connected peers.
func (t *Transport) Refresh(info *Info) { t.info.Store(info) }

// Len returns the number of links.
func (t *Transport) Len() int { return len(*t.links.Load()) }

// DropIncoming closes the connection from each peer, so that the peers see this server as down.
func (t *Transport) DropIncoming() {
	for id := range *t.links.Load() {
		t.receivers.drop(id)
	}
}

// Hears reports whether a peer has a connection to this server.
func (t *Transport) Hears(id zab.ServerID) bool { return t.receivers.has(id) }

// claimedAddress returns the address that a peer gave in its last hello, or "".
func (t *Transport) claimedAddress(id zab.ServerID) string {
	stored, _ := t.claimedAddresses.Load(id)
	address, _ := stored.(string)
	return address
}

// Link returns the link to a server, or nil if there is none.
func (t *Transport) Link(id zab.ServerID) *Link { return (*t.links.Load())[id] }

// Connect ensures that there is a link to a server. A spec that is not authoritative, such as the server's own
// claim, is used only if no configuration lists the server.
func (t *Transport) Connect(spec membership.ServerSpec, authoritative bool) {
	id := zab.ServerID(spec.ID)
	if spec.ID == t.host.Config.ID {
		return
	}
	t.linksMu.Lock()
	defer t.linksMu.Unlock()
	if m, ok := t.host.Members.Member(spec.ID); ok && !authoritative {
		spec = m // it became a member meanwhile
	}
	old := t.Link(id)
	// An existing link stays, unless it has new addresses and no connection: then a new link dials them at once.
	if old != nil && old.tryRetarget(membership.PeerAddresses(spec)) {
		return
	}
	l := newLink(t, spec)
	ctx, stop := context.WithCancel(t.ctx)
	l.stop = stop
	links := maps.Clone(*t.links.Load())
	links[id] = l
	t.links.Store(&links)
	if old != nil {
		old.stop()
		t.reportDown(id) // what the old link had not delivered is lost
	}
	t.host.Go(func() {
		defer stop()
		l.run(ctx)
	})
}

// DisconnectExcept closes the links to addresses that m does not list.
func (t *Transport) DisconnectExcept(m *membership.Membership) {
	t.linksMu.Lock()
	defer t.linksMu.Unlock()
	links := maps.Clone(*t.links.Load())
	for id, l := range links {
		if spec, ok := m.Member(int64(id)); !ok || !l.dialsOnly(membership.PeerAddresses(spec)) {
			delete(links, id)
			l.stop()
			t.claimedAddresses.Delete(id)
			t.receivers.drop(id)
			t.reportDown(id)
		}
	}
	t.links.Store(&links)
}

// SendWork is Link.SendWork on the link to a server. It drops w if there is no such link.
func (t *Transport) SendWork(to zab.ServerID, w *Work) {
	if l := t.Link(to); l != nil {
		l.SendWork(w)
	}
}

// Flush sends what is queued on all links. After a small batch the caller's goroutine writes, which is cheaper than
// waking the links' goroutines. Flush begins with the peer named first, where a client is likely to be waiting.
func (t *Transport) Flush(smallBatch bool, first zab.ServerID) {
	links := *t.links.Load()
	if l := links[first]; l != nil {
		l.flush(smallBatch)
	}
	for id, l := range links {
		if id != first {
			l.flush(smallBatch)
		}
	}
}
