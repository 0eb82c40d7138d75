package server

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
	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/heartbeat"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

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
	peerQueueFactor   = 4 // see overflows
)

// link is the sending side towards one peer: a queue, and the goroutine that dials and drains it. Whatever a broken
// connection had not delivered is lost; Zab expects loss, and learns of it through onDown. While there is no
// connection, only a few election messages are queued.
type link struct {
	peer     zab.ServerID
	hello    func(ctx context.Context, conn net.Conn, address string, version byte) (net.Conn, *helloInfos, error)
	info     *atomic.Pointer[peerInfo]
	said     func() string // the address in the peer's last hello; may be empty
	turn     int           // index into addresses; owned by run
	stop     context.CancelFunc
	network  Network
	queueMax int
	ledger   *space.Ledger
	pace     *beat.Pace
	dates    *clock.Clock
	silence  time.Duration // SyncLimit: how long the peer may be silent
	heard    atomic.Bool   // frames of the peer have arrived since watch looked
	holder   atomic.Uint64 // the incarnation of the process that is connected at the peer's address; 0: none is known
	signs    atomic.Uint64 // counts the signs of that process's life
	log      *slog.Logger
	onDown   func(peer zab.ServerID) // the connection broke or was refused
	onMoving func(peer zab.ServerID) // bytes of a snapshot were sent

	mu struct {
		sync.Mutex
		cond      sync.Cond
		addresses []string // of the peer, tried in turn
		queue     []outgoing
		bytes     int
		allowance int       // bytes allowed beyond queueMax until all is sent: see expect
		moved     time.Time // when the peer last read something
		since     time.Time // when it was connected
		connected bool
		takesInfo bool // the peer accepts handshake updates
		broken    bool // the queue overflowed: start over
		ended     bool // see watch
		closed    bool
		conn      net.Conn
		at        string      // the address that conn was dialled at
		direct    nowait.Conn // conn; nil: only run's goroutine writes
		cheap     bool        // see nowait.New
		writing   bool        // a write is in progress
		full      bool        // a direct write was partial: run's goroutine continues it
		spare     []byte      // a buffer that was sent, for reuse
	}
	deadline writeDeadline
}

// outgoing is a run of frames or, after its frames, a snapshot to stream.
type outgoing struct {
	frames   []byte
	snapshot *snapshotHandle
}

func newLink(s *Server, spec ServerSpec) *link {
	l := &link{
		peer: zab.ServerID(spec.ID), network: s.cfg.Peers,
		hello: func(ctx context.Context, conn net.Conn, address string, version byte) (net.Conn, *helloInfos, error) {
			return s.dialHello(ctx, conn, zab.ServerID(spec.ID), address, version)
		},
		info: &s.info, pace: s.pace,
		said: func() string {
			address, _ := s.said.Load(zab.ServerID(spec.ID))
			text, _ := address.(string)
			return text
		},
		queueMax: s.cfg.PeerQueueBytesMax, log: s.log.With("peer", spec.ID),
		silence: s.cfg.TickTime * time.Duration(s.cfg.SyncLimit), onDown: s.peerDown, onMoving: s.peerMoving,
		dates: s.dates, ledger: &s.ledger,
	}
	l.mu.cond.L, l.mu.addresses = &l.mu.Mutex, peerAddresses(spec)
	return l
}

// goesTo sets the addresses for the next connection; an existing connection is used until it ends. Without a connection
// it changes nothing and returns false: the new addresses should be dialled at once.
func (l *link) goesTo(addresses []string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Equal(l.mu.addresses, addresses) {
		return true
	}
	if !l.mu.connected || l.mu.broken {
		return false
	}
	l.mu.addresses = addresses
	if !slices.Contains(addresses, l.mu.at) {
		l.holder.Store(0)
	}
	return true
}

// leadsTo reports whether the link has just these addresses, and no connection elsewhere.
func (l *link) leadsTo(addresses []string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Equal(l.mu.addresses, addresses) && (!l.mu.connected || slices.Contains(addresses, l.mu.at))
}

// describe names the addresses that the link dials, for people. The link may be nil.
func (l *link) describe() string {
	if l == nil {
		return "not dialed"
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.mu.addresses, " or ")
}

// redial ends the connection, if there is one.
func (l *link) redial() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected {
		l.breakLocked()
	}
}

// send queues the frames that add appends, until flush. Without a connection it keeps only early messages, those that
// may safely arrive late.
func (l *link) send(early bool, snapshot *snapshotHandle, add func(dst []byte) []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sendLocked(early, snapshot, add)
}

func (l *link) sendLocked(early bool, snapshot *snapshotHandle, add func(dst []byte) []byte) {
	keep := l.mu.connected || (early && l.mu.bytes < peerEarlyBytesMax)
	if !keep || l.mu.broken || l.mu.closed {
		snapshot.release()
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
	tail.snapshot = snapshot
	l.mu.bytes += len(tail.frames) - before
	if l.overflows() || n > peerQueueItemsMax {
		l.log.Warn("peer does not keep up, connection starts over", "queued", l.mu.bytes)
		l.breakLocked()
	}
}

func (l *link) breakLocked() {
	l.mu.broken = true
	if l.mu.conn != nil {
		_ = l.mu.conn.Close()
	}
	l.mu.cond.Broadcast()
}

// renew reconnects because the peer has made a new connection too: the peer may be another machine by now, and the old
// one may have vanished, which TCP takes a quarter of an hour to notice. A young connection stays, since the peer's may
// be the reaction to it, and the two would otherwise reconnect forever. A connection to a host that is no longer the
// peer's is always closed.
func (l *link) renew() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected && (time.Since(l.mu.since) > 2*peerDialTimeout || !hasHost(l.mu.addresses, l.mu.at)) {
		l.breakLocked()
	}
}

// flush writes as much of the queue as the connection takes without blocking. run's goroutine writes the rest, or all
// of it where that is better: see conn.flush. A sender calls flush when it has nothing more to send.
func (l *link) flush(few bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.queue) == 0 || l.mu.writing {
		return // nothing to write, or the current writer will do it
	}
	needsWriter := l.mu.direct == nil || (!few && !l.mu.cheap) || l.mu.full
	hasSnapshot := len(l.mu.queue) > 1 || l.mu.queue[0].snapshot != nil
	if needsWriter || l.mu.broken || hasSnapshot {
		l.mu.cond.Broadcast()
		return
	}
	out := l.mu.queue[0].frames
	l.mu.queue, l.mu.bytes, l.mu.writing = l.mu.queue[:0], 0, true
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
		l.mu.moved = time.Now()
	}
	l.endWriteLocked(out, n)
}

// endWriteLocked completes a direct write of n bytes.
func (l *link) endWriteLocked(frames []byte, n int) {
	l.mu.writing = false
	if n < len(frames) {
		l.mu.full = true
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
		l.mu.allowance = 0
	}
}

// overflows reports whether too much is queued for the peer. A peer that keeps reading may have several times more: the
// history that synchronizes it is queued all at once, and reconnecting would queue it all again.
func (l *link) overflows() bool {
	bytes := l.mu.bytes - l.mu.allowance
	return bytes > peerQueueFactor*l.queueMax || (bytes > l.queueMax && time.Since(l.mu.moved) > peerStallMax)
}

// expect raises the queue's limit for a history of that many bytes, or for the clients' writes while a snapshot of that
// size is sent. A peer that keeps reading is not disconnected for those, since it would need all of them again.
func (l *link) expect(bytes int) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.allowance = max(l.mu.allowance, bytes)
}

func (l *link) sendZab(m *zab.Message) {
	kind := byte(frameZab)
	handle, _ := m.Snapshot.(*snapshotHandle)
	if handle != nil {
		kind = frameSnap
		handle.sent = true
	}
	l.send(handle == nil, handle, func(dst []byte) []byte {
		start := len(dst)
		return endPeerFrame(zab.AppendMessage(beginPeerFrame(dst, kind), m), start)
	})
}

func (l *link) sendInfoLocked(c *peerInfo) {
	l.sendLocked(true, nil, func(dst []byte) []byte {
		start := len(dst)
		return endPeerFrame(c.append(beginPeerFrame(dst, frameInfo)), start)
	})
}

func (l *link) sendWork(w *peerWork) {
	l.send(false, nil, func(dst []byte) []byte {
		start := len(dst)
		return endPeerFrame(appendWork(beginPeerFrame(dst, frameWork), w), start)
	})
}

// run is the sender's goroutine; it ends when ctx does.
func (l *link) run(ctx context.Context) {
	stop := context.AfterFunc(ctx, l.close)
	defer stop()
	for failures := 1; ctx.Err() == nil; failures++ {
		conn, err := l.dial(ctx)
		if err == nil {
			since := time.Now()
			var watcher sync.WaitGroup
			watcher.Go(func() { l.watch(ctx, conn) })
			err = l.drain(conn)
			_ = conn.Close()
			watcher.Wait()
			if time.Since(since) > peerRedialMax { // a short connection may have been rejected
				failures, l.turn = 1, l.turn-1
			}
		}
		l.disconnect()
		if ctx.Err() != nil {
			return
		}
		l.log.Debug("no connection to peer", "err", err)
		l.onDown(l.peer)
		_ = retry.Sleep(ctx, retry.Backoff{First: peerRedialMin, Max: peerRedialMax}.Delay(failures))
	}
}

func (l *link) dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, peerDialTimeout)
	defer cancel()
	l.mu.Lock()
	address := l.mu.addresses[l.turn%len(l.mu.addresses)]
	l.mu.Unlock()
	l.turn++

	conn, infos, err := l.greet(ctx, &address, peerVersion)
	if errors.Is(err, errPeerOld) {
		conn, infos, err = l.greet(ctx, &address, peerVersionOld)
	}
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.closed {
		_ = conn.Close()
		return nil, net.ErrClosed
	}
	l.mu.connected, l.mu.broken, l.mu.conn, l.mu.moved = true, false, conn, time.Now()
	l.mu.since, l.mu.at = l.mu.moved, address
	l.mu.direct, l.mu.cheap = nowait.New(conn)
	l.deadline = writeDeadline{}

	if l.mu.takesInfo = infos != nil; !l.mu.takesInfo {
		return conn, nil
	}
	if newest := l.info.Load(); newest != infos.sent {
		l.sendInfoLocked(newest)
	}
	if slices.Contains(l.mu.addresses, address) {
		l.holder.Store(infos.received.incarnation)
		l.signs.Add(1)
	}
	return conn, nil
}

// greet dials an address, or the peer's previous one, and does the handshake.
func (l *link) greet(ctx context.Context, address *string, version byte) (net.Conn, *helloInfos, error) {
	raw, err := redial.Dial(ctx, l.network.DialContext, *address)
	if before := Moved(*address, *address, l.said()); err != nil && before != *address {
		*address = before // the peer cannot learn its new port until it is reached at the old one
		raw, err = redial.Dial(ctx, l.network.DialContext, *address)
	}
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })() // if it ends during the hello
	conn, infos, err := l.hello(ctx, raw, *address, version)
	if err != nil {
		_ = raw.Close()
	}
	return conn, infos, err
}

// isConnected reports whether the peer is reached. l may be nil.
func (l *link) isConnected() bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.connected
}

// sendInfo sends the peer what has changed since the handshake.
func (l *link) sendInfo(c *peerInfo) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected && l.mu.takesInfo {
		l.sendInfoLocked(c)
	}
}

// watch makes drain return when the peer closes the connection or falls silent. Otherwise an idle link would lose its
// next message, and a busy one would wait for TCP's retransmissions.
//
// A peer of an earlier release sends no heartbeats. If it has sent no frames either since this link last wrote, a probe
// tells whether the network is to blame. So it does while heartbeats are overdue and SyncLimit has not passed.
func (l *link) watch(ctx context.Context, conn net.Conn) {
	var probe redial.Probe
	defer probe.Stop()
	var settled time.Time // what was written before needs no probe
	l.mu.Lock()
	at := l.mu.at
	l.mu.Unlock()
	suspect := func() { probe.Start(ctx, l.network.DialContext, at, func() { _ = conn.Close() }) }
	err := heartbeat.Watcher{Silence: l.silence, Overdue: suspect, Heard: func(budget int64) {
		probe.Stop()
		l.signs.Add(1)
		l.ledger.Report(int64(l.peer), budget)
	}, Reported: func(r clock.Report) {
		l.dates.Hear(int64(l.peer), r)
	}, Unheard: func() {
		l.mu.Lock()
		wrote := l.mu.writing || l.mu.moved.After(settled)
		l.mu.Unlock()
		settled = time.Now()
		if !l.heard.Swap(false) && wrote {
			suspect()
		}
	}, Pace: l.pace}.Watch(ctx, conn)
	l.log.Debug("connection to peer ended", "err", err)
	_ = conn.Close() // drain may be blocked in a write
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.ended = true
	l.mu.cond.Broadcast()
}

// drain writes what is queued, all of it at a time, until the connection ends.
func (l *link) drain(conn net.Conn) error {
	for {
		batch, ok := l.take()
		if !ok {
			return net.ErrClosed
		}
		for i := range batch {
			if err := l.write(conn, &batch[i]); err != nil {
				for _, rest := range batch[i:] {
					rest.snapshot.release()
				}
				return err
			}
		}
		l.mu.Lock()
		l.endWriteLocked(batch[0].frames, len(batch[0].frames))
		l.mu.Unlock()
	}
}

func (l *link) take() (batch []outgoing, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	usable := func() bool { return !l.mu.broken && !l.mu.ended && !l.mu.closed }
	for usable() && (l.mu.writing || len(l.mu.queue) == 0) {
		l.mu.cond.Wait()
		l.mu.Unlock()
		nowait.Gather()
		l.mu.Lock()
	}
	if l.mu.broken || l.mu.ended || l.mu.closed {
		return nil, false
	}
	batch, l.mu.queue, l.mu.bytes = l.mu.queue, nil, 0
	l.mu.writing, l.mu.full = true, false
	return batch, true
}

func (l *link) write(conn net.Conn, o *outgoing) error {
	for rest := o.frames; len(rest) > 0; {
		n := min(len(rest), peerWriteBytes)
		if err := l.writeSome(conn, rest[:n]); err != nil {
			return err
		}
		if rest = rest[n:]; len(rest) > 0 {
			l.onMoving(l.peer)
		}
	}
	if o.snapshot == nil {
		return nil
	}
	defer o.snapshot.release()
	var frame []byte
	for more := true; more; {
		var err error
		frame = beginPeerFrame(frame[:0], frameChunk)
		if frame, more, err = o.snapshot.append(frame, snapChunkBytes); err != nil {
			return err
		}
		frame = endPeerFrame(frame, 0)
		if !more {
			frame = endPeerFrame(beginPeerFrame(frame, frameChunk), len(frame))
		}
		if err := l.writeSome(conn, frame); err != nil {
			return err
		}
		l.onMoving(l.peer)
	}
	return nil
}

func (l *link) writeSome(conn net.Conn, b []byte) error {
	if err := l.deadline.extend(conn, peerWriteTimeout); err != nil {
		return err
	}
	if _, err := conn.Write(b); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.moved = time.Now()
	return nil
}

// disconnect drops what was queued for a connection that is gone.
func (l *link) disconnect() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range l.mu.queue {
		o.snapshot.release()
	}
	l.mu.queue, l.mu.bytes, l.mu.allowance, l.mu.connected, l.mu.conn = nil, 0, 0, false, nil
	l.mu.direct, l.mu.writing, l.mu.full, l.mu.ended = nil, false, false, false
	l.holder.Store(0)
}

func (l *link) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.closed = true
	l.holder.Store(0)
	if l.mu.conn != nil {
		_ = l.mu.conn.Close()
	}
	l.mu.cond.Broadcast()
}

// flushLinks flushes all links, one of them first: the peer that has just sent a request, or was the first to
// acknowledge one, is likely to have a waiting client.
func (s *Server) flushLinks(few bool, first zab.ServerID) {
	links := *s.links.Load()
	if l := links[first]; l != nil {
		l.flush(few)
	}
	for id, l := range links {
		if id != first {
			l.flush(few)
		}
	}
}
