package server

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

const (
	peerDialTimeout   = 5 * time.Second
	peerWriteTimeout  = 30 * time.Second // of one write; a peer that takes nothing for so long is gone
	peerRedialMin     = 5 * time.Millisecond
	peerRedialMax     = 500 * time.Millisecond
	peerKeepBytesMax  = 1 << 20 // buffers beyond this are not kept for reuse
	peerQueueItemsMax = 4       // snapshots that wait in one queue
	peerEarlyBytesMax = 64 << 10
	peerWriteBytes    = 1 << 20 // written at a time
	peerStallMax      = 2 * time.Second
	peerQueueFactor   = 4 // see overflows
)

// link is the sending side towards one peer: a queue, and the goroutine that
// dials and drains it. What a connection that broke had not delivered is lost:
// the protocol above expects loss, and hears of it by onDown. While the first
// bytes wait for a connection only a little of the election is kept.
type link struct {
	peer     zab.ServerID
	hello    func(ctx context.Context, conn net.Conn, address string, version byte) (net.Conn, *peerCard, error)
	card     *atomic.Pointer[peerCard]
	said     func() string // the address in the peer's last hello; may be empty
	turn     int           // the goroutine's
	stop     context.CancelFunc
	network  Network
	queueMax int
	log      *slog.Logger
	onDown   func(peer zab.ServerID) // the connection broke or was refused
	onMoving func(peer zab.ServerID) // bytes of a snapshot were sent

	mu struct {
		sync.Mutex
		cond      sync.Cond
		addresses []string // of the peer, tried in turn
		queue     []outgoing
		bytes     int
		room      int       // for more than queueMax, until all is sent: see expect
		moved     time.Time // when the peer took something last
		since     time.Time // when it was connected
		connected bool
		cards     bool // the peer takes them
		broken    bool // the queue overflowed: start over
		ended     bool // see watch
		closed    bool
		conn      net.Conn
		at        string      // where conn was made to
		direct    nowait.Conn // conn; nil: only run's goroutine writes
		cheap     bool        // see nowait.New
		writing   bool        // somebody does
		full      bool        // it did not take all: run's goroutine goes on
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
		hello: func(ctx context.Context, conn net.Conn, address string, version byte) (net.Conn, *peerCard, error) {
			return s.sayHello(ctx, conn, zab.ServerID(spec.ID), address, version)
		},
		card: &s.card,
		said: func() string {
			address, _ := s.said.Load(zab.ServerID(spec.ID))
			text, _ := address.(string)
			return text
		},
		queueMax: s.cfg.PeerQueueBytesMax, log: s.log.With("peer", spec.ID),
		onDown: s.peerDown, onMoving: s.peerMoving,
	}
	l.mu.cond.L, l.mu.addresses = &l.mu.Mutex, peerAddresses(spec)
	return l
}

// goesTo has the next connection made to these addresses, where the peer is or will be:
// one that there is serves until it ends. It is false if somebody had better dial them
// at once.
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
	return true
}

// send queues what add appends to the frames that wait for flush. Without a
// connection it keeps what is early, that is, may arrive late.
func (l *link) send(early bool, snapshot *snapshotHandle, add func(dst []byte) []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sendLocked(early, snapshot, add)
}

func (l *link) sendLocked(early bool, snapshot *snapshotHandle, add func(dst []byte) []byte) {
	keep := l.mu.connected || early && l.mu.bytes < peerEarlyBytesMax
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

// renew has the connection start over because its peer has made a new one, too: the
// peer may be another machine by now, and the old one have gone without a word. TCP
// takes a quarter of an hour to notice. A young connection stays: it is the answer to
// one that was renewed, or the two would answer each other for ever. One to a host that
// is not the peer's any more does not.
func (l *link) renew() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected && (time.Since(l.mu.since) > 2*peerDialTimeout || !hasHost(l.mu.addresses, l.mu.at)) {
		l.breakLocked()
	}
}

// flush sends what is queued, as far as the connection takes it without waiting;
// the rest is for run's goroutine, and so is all of it where that is better, see
// conn.flush. Whoever sends flushes when there is no more at hand.
func (l *link) flush(few bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.queue) == 0 || l.mu.writing {
		return // nothing, or seen to by who writes
	}
	if l.mu.direct == nil || !few && !l.mu.cheap || l.mu.full || l.mu.broken || len(l.mu.queue) > 1 || l.mu.queue[0].snapshot != nil {
		l.mu.cond.Broadcast()
		return
	}
	out := l.mu.queue[0].frames
	l.mu.queue, l.mu.bytes, l.mu.writing = l.mu.queue[:0], 0, true
	direct := l.mu.direct
	l.mu.Unlock()
	n, err := direct.WriteNow(out)
	if err != nil {
		n = 0 // run's goroutine will hear of it
	}
	l.mu.Lock()
	if l.mu.direct != direct {
		return // it has ended, and with it what it had not taken
	}
	if n > 0 {
		l.mu.moved = time.Now()
	}
	l.gaveLocked(out, n)
}

// gaveLocked ends a write that the connection took n bytes of.
func (l *link) gaveLocked(frames []byte, n int) {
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
		l.mu.room = 0
	}
}

// overflows says whether a peer has too much to read. One that goes on reading may
// have some times more: a history to synchronize it with is queued all at once,
// and starting over would queue it all again.
func (l *link) overflows() bool {
	bytes := l.mu.bytes - l.mu.room
	return bytes > peerQueueFactor*l.queueMax || bytes > l.queueMax && time.Since(l.mu.moved) > peerStallMax
}

// expect makes room for a history of so many bytes, or for what clients write while a
// snapshot of so many is sent: a peer that goes on reading is not cut off for that, since
// it would need all of it again.
func (l *link) expect(bytes int) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.room = max(l.mu.room, bytes)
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

func (l *link) sendCardLocked(c *peerCard) {
	l.sendLocked(true, nil, func(dst []byte) []byte {
		start := len(dst)
		return endPeerFrame(c.append(beginPeerFrame(dst, frameCard)), start)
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
			watcher.Go(func() { l.watch(conn) })
			err = l.drain(conn)
			_ = conn.Close()
			watcher.Wait()
			if time.Since(since) > peerRedialMax { // else it may have been refused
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
	conn, card, err := l.greet(ctx, &address, peerVersion)
	if errors.Is(err, errPeerOld) {
		conn, card, err = l.greet(ctx, &address, peerVersionOld)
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
	l.mu.cards = card != nil
	if newest := l.card.Load(); card != nil && newest != card {
		l.sendCardLocked(newest)
	}
	return conn, nil
}

// greet dials an address, or where the peer was last, and says hello there.
func (l *link) greet(ctx context.Context, address *string, version byte) (net.Conn, *peerCard, error) {
	raw, err := l.network.DialContext(ctx, "tcp", *address)
	if before := Moved(*address, *address, l.said()); err != nil && before != *address {
		*address = before // the peer has not heard of its new port, and cannot before it is found
		raw, err = l.network.DialContext(ctx, "tcp", *address)
	}
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })() // if it ends during the hello
	conn, card, err := l.hello(ctx, raw, *address, version)
	if err != nil {
		_ = raw.Close()
	}
	return conn, card, err
}

// sendCard tells the peer what has changed since the hello.
func (l *link) sendCard(c *peerCard) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.connected && l.mu.cards {
		l.sendCardLocked(c)
	}
}

// watch has drain return when the peer ends the connection. Without it a link with
// nothing to write would not dial again, and would lose its next message.
func (l *link) watch(conn net.Conn) {
	_, _ = io.Copy(io.Discard, conn) // the peer sends nothing after the hello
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
		l.gaveLocked(batch[0].frames, len(batch[0].frames))
		l.mu.Unlock()
	}
}

func (l *link) take() (batch []outgoing, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.mu.broken && !l.mu.ended && !l.mu.closed && (l.mu.writing || len(l.mu.queue) == 0) {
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
	l.mu.queue, l.mu.bytes, l.mu.room, l.mu.connected, l.mu.conn = nil, 0, 0, false, nil
	l.mu.direct, l.mu.writing, l.mu.full, l.mu.ended = nil, false, false, false
}

func (l *link) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.closed = true
	if l.mu.conn != nil {
		_ = l.mu.conn.Close()
	}
	l.mu.cond.Broadcast()
}

// flushLinks sends what is for peers, to one of them first: who has just asked for
// something, or was the first to agree to it, is likely to have a client that waits.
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
