package server

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/heartbeat"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

const (
	peerHelloTimeout = 10 * time.Second
	peerReadBytes    = 64 << 10
	receiversMax     = 1024 // connections to the peer port
)

// receivers are the incoming connections, at most one from each peer: a newer one takes the place of an older.
type receivers struct {
	mu    sync.Mutex
	conns map[zab.ServerID]net.Conn
	all   map[net.Conn]uint64 // the order of arrival before the handshake; 0 after it
	came  uint64
	done  bool
}

// add registers a connection before its handshake, and returns false if the server is stopping. At the limit it closes
// the oldest connection without a handshake, so that unauthenticated connections cannot lock out peers.
func (r *receivers) add(c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.done || (len(r.all) >= receiversMax && !r.dropOldest()) {
		return false
	}
	r.came++
	r.all[c] = r.came
	return true
}

// dropOldest closes the oldest connection that has not completed the handshake.
func (r *receivers) dropOldest() bool {
	var oldest net.Conn
	for c, n := range r.all {
		if n != 0 && (oldest == nil || n < r.all[oldest]) {
			oldest = c
		}
	}
	if oldest == nil {
		return false
	}
	_ = oldest.Close()
	delete(r.all, oldest)
	return true
}

// identify assigns a connection to its peer, and reports whether it replaces an older one.
func (r *receivers) identify(from zab.ServerID, c net.Conn) (replaced bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.conns[from]
	if old != nil {
		_ = old.Close()
	}
	r.conns[from], r.all[c] = c, 0
	return old != nil
}

// remove forgets a connection, and reports whether it was still its peer's current one.
func (r *receivers) remove(from zab.ServerID, c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.all, c)
	if r.conns[from] != c {
		return false
	}
	delete(r.conns, from)
	return true
}

func (r *receivers) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done = true
	for c := range r.all {
		_ = c.Close()
	}
}

const acceptBackoff = 100 * time.Millisecond

// accepted yields the connections of l until l closes or the server stops. After any other error it logs msg and waits.
func (s *Server) accepted(l net.Listener, msg string) iter.Seq[net.Conn] {
	return func(yield func(net.Conn) bool) {
		for {
			conn, err := l.Accept()
			if err == nil && yield(conn) {
				continue
			}
			if err == nil || errors.Is(err, net.ErrClosed) || s.ctx.Err() != nil {
				return
			}
			s.log.Warn(msg, "err", err)
			if retry.Sleep(s.ctx, acceptBackoff) != nil {
				return
			}
		}
	}
}

// acceptPeers is a goroutine: it accepts until the listener closes.
func (s *Server) acceptPeers(l net.Listener) {
	var gate descriptors.Gate
	for conn := range s.accepted(l, "accepting a peer") {
		if !s.receivers.add(conn) {
			_ = conn.Close()
			continue
		}
		slot := gate.Enter(conn)
		s.goroutines.Go(func() { s.receive(conn, slot) })
	}
}

// receive is the goroutine of one incoming connection: it reads frames and hands them to the loop.
func (s *Server) receive(conn net.Conn, slot *descriptors.Slot) {
	defer slot.Release()
	var from zab.ServerID
	err := s.receiveFrom(conn, slot, &from)
	_ = conn.Close()

	refused := func() bool { return from == 0 && s.ctx.Err() == nil && !errors.Is(err, errPeerAgain) }
	if s.receivers.remove(from, conn) {
		s.log.Debug("connection from peer ended", "peer", from, "err", err)
		s.peerDown(from)
	} else if refused() && s.refusals.tell(conn.RemoteAddr(), err) {
		s.log.Warn("connection to the peer port refused", "remote", conn.RemoteAddr().String(), "err", err)
	}
}

// refusedError is why a server that claims to be id is rejected. id is 0 if it has not claimed any.
type refusedError struct {
	id  zab.ServerID
	err error
}

func (e *refusedError) Error() string { return e.err.Error() }
func (e *refusedError) Unwrap() error { return e.err }

// refusals records when each rejected server or host was last logged: a rejected server retries at once, forever.
type refusals struct {
	mu   sync.Mutex
	told map[string]time.Time
}

const (
	refusalInterval = time.Minute
	refusalsMax     = 1024
)

// tell reports whether a rejection should be logged.
func (r *refusals) tell(from net.Addr, err error) bool {
	who, _, splitErr := net.SplitHostPort(from.String())
	if splitErr != nil {
		who = from.String()
	}
	if e, ok := errors.AsType[*refusedError](err); ok && e.id > 0 && e.id <= ServerIDMax {
		who = "server " + strconv.Itoa(int(e.id))
	}
	return r.due(who)
}

// due reports whether enough time has passed to log the same server or host again.
func (r *refusals) due(who string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if at, known := r.told[who]; known && now.Sub(at) < refusalInterval {
		return false
	}
	if len(r.told) >= refusalsMax {
		maps.DeleteFunc(r.told, func(_ string, at time.Time) bool { return now.Sub(at) >= refusalInterval })
	}
	if len(r.told) >= refusalsMax {
		return false
	}
	r.told[who] = now
	return true
}

func (s *Server) receiveFrom(raw net.Conn, slot *descriptors.Slot, from *zab.ServerID) error {
	conn, id, info, err := s.acceptHello(raw)
	if err != nil {
		return &refusedError{id, err}
	}
	if !slot.Pass(descriptors.Server) {
		return &refusedError{id, errNoDescriptors}
	}

	*from = id
	if s.receivers.identify(id, raw) {
		s.peerDown(id) // what the older connection had not delivered is lost
	}
	s.hearInfo(id, info)
	back := s.link(id)
	if back != nil {
		back.renew()
	}
	if info != nil { // a peer of version 2 may never read
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		dates := s.dates
		if info.features&featureClocks == 0 {
			dates = nil
		}
		s.goroutines.Go(func() { heartbeat.Send(ctx, conn, s.pace, dates, s.keeper.Budget) })
	}

	r := peerReader{Reader: bufio.NewReaderSize(conn, peerReadBytes), s: s, from: id}
	defer r.tell()
	for {
		waits := r.left() == 0
		if waits {
			r.tell()
			if back != nil {
				back.heard.Store(true)
				back.signs.Add(1)
			}
		}
		kind, body, err := r.frame()
		if err == nil && waits {
			err = s.checkSender(id, info)
		}
		if err != nil {
			return err
		}
		if err := r.handle(kind, body); err != nil {
			return err
		}
	}
}

// peerReader reads frames from a connection. It passes frames that arrived together to the loop as one batch.
type peerReader struct {
	*bufio.Reader
	s       *Server
	from    zab.ServerID
	pending []event // not yet passed to the loop

	bodies   byteSlab
	messages slab[zab.Message]
	works    slab[peerWork]
}

func (r *peerReader) tell() {
	if len(r.pending) > 0 {
		r.s.inbox.push(r.pending...)
		clear(r.pending)
		r.pending = r.pending[:0]
	}
}

// left returns how many bytes of complete frames are buffered, or 0 if the next frame is incomplete.
func (r *peerReader) left() int {
	n := r.Buffered()
	if n < peerFrameHead {
		return 0
	}
	head, _ := r.Peek(peerFrameHead)
	if uint64(n) < 4+uint64(binary.BigEndian.Uint32(head)) {
		return 0
	}
	return n
}

// frame reads one frame into newly allocated memory, because log entries keep references to it.
func (r *peerReader) frame() (kind byte, body []byte, err error) {
	var n uint32
	head, err := r.Peek(peerFrameHead)
	if err == nil {
		n, kind = binary.BigEndian.Uint32(head), head[4]
		_, err = r.Discard(peerFrameHead)
	}
	if err != nil {
		return 0, nil, err
	}
	if n < 1 || n > peerFrameBytesMax {
		return 0, nil, fmt.Errorf("%w: length %d", errPeerFrame, n)
	}
	if size := int(n) - 1; size <= r.Buffered() {
		body = r.bodies.take(size, r.Buffered()/(size+peerFrameHead))[:size]
		_, err = io.ReadFull(r, body)
	} else {
		body, err = readGrowing(r, size)
	}
	return kind, body, err
}

// readGrowing reads n bytes into memory that grows as they arrive, so that a length alone allocates little.
func readGrowing(r io.Reader, n int) ([]byte, error) {
	const step = 1 << 20
	body := make([]byte, min(n, step))
	for at := 0; ; {
		if _, err := io.ReadFull(r, body[at:]); err != nil {
			return nil, err
		}
		at = len(body)
		if at == n {
			return body, nil
		}
		body = append(body, make([]byte, min(n-at, at))...)
	}
}

func (r *peerReader) handle(kind byte, body []byte) error {
	more := r.left() / (len(body) + peerFrameHead)
	switch kind {
	case frameZab, frameSnap:
		m := r.messages.take(more)
		var err error
		if *m, err = zab.DecodeMessage(body); err != nil {
			return err
		}
		if m.From != r.from || m.To != zab.ServerID(r.s.cfg.ID) {
			return fmt.Errorf("%w: %v from %d to %d on a connection from %d", errPeerFrame, m.Type, m.From, m.To, r.from)
		}
		if kind == frameSnap {
			r.tell()
			if m.Snapshot, err = r.snapshot(m.Zxid); err != nil {
				return err
			}
		}
		r.pending = append(r.pending, event{kind: eventMessage, peer: r.from, message: m})
	case frameWork:
		w := r.works.take(more)
		var err error
		if *w, err = decodeWork(body); err != nil {
			return err
		}
		r.pending = append(r.pending, event{kind: eventWork, peer: r.from, work: w})
	case frameInfo:
		c, err := readInfo(bytes.NewReader(body))
		if err != nil {
			return err
		}
		if err := r.s.checkInfo(r.from, c); err != nil {
			return err
		}
		r.tell() // earlier messages go to the loop first
		r.s.hearInfo(r.from, c)
	default:
		return fmt.Errorf("%w: kind %d", errPeerFrame, kind)
	}
	return nil
}

// snapshot builds a tree from the chunks that follow a SNAP message.
func (r *peerReader) snapshot(z zab.Zxid) (zab.Snapshot, error) {
	loader := tree.NewLoader(r.s.treeConfig())
	for {
		kind, chunk, err := r.frame()
		if err != nil {
			return nil, err
		}
		if kind != frameChunk {
			return nil, fmt.Errorf("%w: kind %d in a snapshot", errPeerFrame, kind)
		}
		if len(chunk) == 0 {
			break
		}
		if _, err := loader.Write(chunk); err != nil {
			return nil, err
		}
		r.s.peerMoving(r.from)
	}
	t, err := loader.Finish()
	if err != nil {
		return nil, err
	}
	if t.Applied() != int64(z) {
		return nil, fmt.Errorf("%w: snapshot at %v announced as %v", errPeerFrame, zab.Zxid(t.Applied()), z)
	}
	return &installedSnapshot{tree: t, members: r.s.treeMembership(t)}, nil
}

func (s *Server) peerDown(id zab.ServerID)   { s.inbox.push(event{kind: eventUnreachable, peer: id}) }
func (s *Server) peerMoving(id zab.ServerID) { s.inbox.push(event{kind: eventHeard, peer: id}) }
