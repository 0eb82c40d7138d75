package peer

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The event loop sends to peers, and must never block on a slow one. Nor may a slow peer use unbounded memory.
//
// So sending only appends to the link's queue (send). When it has no more to add, the sender writes what the connection
// takes without blocking (flush), and the link's goroutine writes the rest (link_conn.go). Only one of them writes at a
// time, which keeps the order. If the queue overflows, the link drops it and reconnects.

const (
	peerDialTimeout   = 5 * time.Second
	peerWriteTimeout  = 30 * time.Second // of one write; a peer that reads nothing for so long is considered dead
	peerRedialMin     = 5 * time.Millisecond
	peerRedialMax     = 500 * time.Millisecond
	peerKeepBytesMax  = 1 << 20 // buffers beyond this are not kept for reuse
	peerQueueItemsMax = 4       // snapshots that wait in one queue
	peerEarlyBytesMax = 64 << 10
	peerWriteBytes    = 1 << 20 // written at a time
	peerStallMax      = 2 * time.Second
	peerQueueFactor   = 4 // a peer that keeps reading may have so many times queueMax queued
)

// Link is the sending side towards one peer: a queue, and the goroutine that dials and drains it. Whatever a broken
// connection had not delivered is lost; Zab expects loss, and learns of it through onDown. While there is no
// connection, only a few election messages are queued.
type Link struct {
	peer           zab.ServerID
	hello          func(ctx context.Context, conn net.Conn, address string, version byte) (net.Conn, *helloInfos, error)
	info           *atomic.Pointer[Info]
	claimedAddress func() string // the address in the peer's last hello; may be empty
	nextAddress    int           // index into addresses; owned by run
	stop           context.CancelFunc
	network        servercfg.Network
	queueMax       int
	ledger         *space.Ledger
	pace           *beat.Pace
	wallClock      *clock.Clock
	silenceMax     time.Duration // SyncLimit: how long the peer may be silent
	framesArrived  atomic.Bool   // frames of the peer have arrived since watch looked
	incarnation    atomic.Uint64 // the incarnation of the process that is connected at the peer's address; 0: none is known
	signsOfLife    atomic.Uint64 // counts the signs of that process's life

	lastErr atomic.Pointer[error] // why the last dial or connection failed

	log        *slog.Logger
	onDown     func(peer zab.ServerID) // the connection broke or was refused
	onProgress func(peer zab.ServerID) // bytes of a snapshot were sent

	mu struct {
		sync.Mutex
		cond              sync.Cond
		addresses         []string // of the peer, tried in turn
		queue             []outgoing
		bytes             int
		extraBytesAllowed int       // bytes allowed beyond queueMax until all is sent; see RaiseLimit
		progressAt        time.Time // when the peer last read something
		connectedAt       time.Time // when it was connected
		connected         bool
		takesInfo         bool // the peer accepts handshake updates
		mustReconnect     bool // the queue overflowed: start over
		ended             bool // the peer has closed the connection or fallen silent
		closed            bool
		conn              net.Conn
		dialedAddress     string      // the address that conn was dialled at
		direct            nowait.Conn // conn; nil: only run's goroutine writes
		noSyscall         bool        // a write needs no system call, as on an in-memory network
		writing           bool        // a write is in progress
		partial           bool        // a direct write was partial: run's goroutine continues it
		spare             []byte      // a buffer that was sent, for reuse
	}
	deadline limits.WriteDeadline
}

// outgoing is a run of frames or, after its frames, a snapshot to stream.
type outgoing struct {
	frames   []byte
	snapshot *snapshot.Handle
}

func newLink(s *Transport, spec membership.ServerSpec) *Link {
	l := &Link{
		peer: zab.ServerID(spec.ID), network: s.host.Config.Peers,
		hello: func(ctx context.Context, conn net.Conn, address string, version byte) (net.Conn, *helloInfos, error) {
			conn, infos, err := s.dialHello(ctx, conn, zab.ServerID(spec.ID), address, version)
			err = secret.Explain(s.host.Config.PeerTLS, err)
			if errors.Is(err, secret.ErrDiffer) && s.refusals.due(address) {
				s.host.Log.Warn("this server and a peer do not accept each other", "address", address, "err", err,
					"cure", "give all servers the same list of servers and join secret, and certificates that the others trust")
			}
			return conn, infos, err
		},
		info: &s.info, pace: s.host.Pace,
		claimedAddress: func() string {
			address, _ := s.claimedAddresses.Load(zab.ServerID(spec.ID))
			text, _ := address.(string)
			return text
		},
		queueMax: s.host.Config.PeerQueueBytesMax, log: s.host.Log.With("peer", spec.ID),
		silenceMax: s.host.Config.TickTime * time.Duration(s.host.Config.SyncLimit), onDown: s.reportDown, onProgress: s.reportProgress,
		wallClock: s.host.Clock, ledger: s.host.Ledger,
	}
	l.mu.cond.L, l.mu.addresses = &l.mu.Mutex, membership.PeerAddresses(spec)
	return l
}

// tryRetarget gives the link new addresses for its next connection, and keeps the current connection. If the addresses
// differ and the link has no connection, it returns false. The caller then makes a new link, which dials at once.
func (l *Link) tryRetarget(addresses []string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Equal(l.mu.addresses, addresses) {
		return true
	}
	if !l.mu.connected || l.mu.mustReconnect {
		return false
	}
	l.mu.addresses = addresses
	if !slices.Contains(addresses, l.mu.dialedAddress) {
		l.incarnation.Store(0)
	}
	return true
}

// dialsOnly reports whether the link has exactly these addresses, and is not connected to any other.
func (l *Link) dialsOnly(addresses []string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Equal(l.mu.addresses, addresses) && (!l.mu.connected || slices.Contains(addresses, l.mu.dialedAddress))
}

// Describe names the addresses that the link dials, for people. The link may be nil.
func (l *Link) Describe() string {
	if l == nil {
		return "not dialed"
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.mu.addresses, " or ")
}

// redial ends the connection, if there is one.
func (l *Link) redial() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected {
		l.breakLocked()
	}
}

// send queues the frames that add appends, and then snap, which may be nil. While there is no connection, it drops them
// unless early is set. Only messages that may safely arrive late can be early.
func (l *Link) send(early bool, snap *snapshot.Handle, add func(dst []byte) []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sendLocked(early, snap, add)
}

func (l *Link) sendLocked(early bool, snap *snapshot.Handle, add func(dst []byte) []byte) {
	keep := l.mu.connected || (early && l.mu.bytes < peerEarlyBytesMax)
	if !keep || l.mu.mustReconnect || l.mu.closed {
		snap.Release()
		return
	}
	n := len(l.mu.queue)
	if n == 0 || l.mu.queue[n-1].snapshot != nil {
		l.mu.queue = append(l.mu.queue, outgoing{frames: l.mu.spare[:0]})
		l.mu.spare = nil
		n++
	}
	tail := &l.mu.queue[n-1]
	before := len(tail.frames)
	tail.frames = add(tail.frames)
	tail.snapshot = snap
	l.mu.bytes += len(tail.frames) - before
	if l.overflows() || n > peerQueueItemsMax {
		l.log.Warn("peer does not keep up, connection starts over", "queued", l.mu.bytes,
			"cure", "check the peer's disk and network, or raise PeerQueueBytesMax")
		l.breakLocked()
	}
}

func (l *Link) breakLocked() {
	l.mu.mustReconnect = true
	if l.mu.conn != nil {
		_ = l.mu.conn.Close()
	}
	l.mu.cond.Broadcast()
}

// redialIfStale is called when the peer has dialed this server anew. The peer may run on another machine by now, and
// TCP can take a quarter of an hour to notice that the old one is gone, so the link reconnects too.
//
// It keeps a recent connection to the right host. The peer may have redialed because of that very connection, and the
// two would otherwise reconnect forever.
func (l *Link) redialIfStale() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected && (time.Since(l.mu.connectedAt) > 2*peerDialTimeout || !membership.HasHost(l.mu.addresses, l.mu.dialedAddress)) {
		l.breakLocked()
	}
}

// flush writes as much of the queue as the connection takes without blocking, and wakes the link's goroutine for the
// rest. It leaves everything to that goroutine unless the batch is small or writing is cheap.
func (l *Link) flush(smallBatch bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.queue) == 0 || l.mu.writing {
		return // nothing to write, or the current writer will do it
	}
	needsWriter := l.mu.direct == nil || (!smallBatch && !l.mu.noSyscall) || l.mu.partial
	hasSnapshot := len(l.mu.queue) > 1 || l.mu.queue[0].snapshot != nil
	if needsWriter || l.mu.mustReconnect || hasSnapshot {
		l.mu.cond.Broadcast()
		return
	}
	out := l.mu.queue[0].frames
	l.mu.queue = l.mu.queue[:0]
	l.mu.bytes = 0
	l.mu.writing = true
	direct := l.mu.direct
	l.mu.Unlock()
	n, err := direct.WriteNow(out)
	if err != nil {
		n = 0 // run's goroutine will get the error again
	}
	l.mu.Lock()
	if l.mu.direct != direct {
		return // the connection has ended, and its unsent data is dropped
	}
	if n > 0 {
		l.mu.progressAt = time.Now()
	}
	l.endWriteLocked(out, n)
}

// endWriteLocked completes a direct write of n bytes.
func (l *Link) endWriteLocked(frames []byte, n int) {
	l.mu.writing = false
	if n < len(frames) {
		l.mu.partial = true
		l.mu.bytes += len(frames) - n
		if len(l.mu.queue) == 0 {
			l.mu.queue = append(l.mu.queue, outgoing{})
		}
		l.mu.queue[0].frames = append(frames[n:], l.mu.queue[0].frames...)
	} else if cap(frames) <= peerKeepBytesMax {
		l.mu.spare = frames[:0]
	}
	if len(l.mu.queue) > 0 {
		l.mu.cond.Broadcast()
	} else {
		l.mu.extraBytesAllowed = 0
	}
}

// overflows reports whether too much is queued for the peer. A peer that keeps reading may have several times more: the
// history that synchronizes it is queued all at once, and reconnecting would queue it all again.
func (l *Link) overflows() bool {
	bytes := l.mu.bytes - l.mu.extraBytesAllowed
	return bytes > peerQueueFactor*l.queueMax || (bytes > l.queueMax && time.Since(l.mu.progressAt) > peerStallMax)
}

// RaiseLimit allows that many more bytes in the queue until it is next empty. A leader calls it before it sends a
// learner a long history or a snapshot. Disconnecting that learner would not help, since it would need all of the data
// again. l may be nil.
func (l *Link) RaiseLimit(bytes int) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.extraBytesAllowed = max(l.mu.extraBytesAllowed, bytes)
}

// SendZab queues a message until the next Transport.Flush. The link takes over the message's snapshot, if any.
func (l *Link) SendZab(m *zab.Message) {
	kind := byte(frameZab)
	handle, _ := m.Snapshot.(*snapshot.Handle)
	if handle != nil {
		kind = frameSnap
		handle.Sent = true
	}
	l.send(handle == nil, handle, func(dst []byte) []byte {
		start := len(dst)
		return endPeerFrame(zab.AppendMessage(beginPeerFrame(dst, kind), m), start)
	})
}

func (l *Link) sendInfoLocked(info *Info) {
	l.sendLocked(true, nil, func(dst []byte) []byte {
		start := len(dst)
		return endPeerFrame(info.append(beginPeerFrame(dst, frameInfo)), start)
	})
}

// SendWork queues w until the next Transport.Flush. It drops w if there is no connection.
func (l *Link) SendWork(w *Work) {
	l.send(false, nil, func(dst []byte) []byte {
		start := len(dst)
		return endPeerFrame(appendWork(beginPeerFrame(dst, frameWork), w), start)
	})
}

// QueuedBytes returns how many bytes wait to be sent. l may be nil.
func (l *Link) QueuedBytes() int {
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.bytes
}

// IsConnected reports whether the link has a connection. l may be nil.
func (l *Link) IsConnected() bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.connected
}

// sendInfo sends the peer what has changed since the handshake.
func (l *Link) sendInfo(info *Info) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected && l.mu.takesInfo {
		l.sendInfoLocked(info)
	}
}
