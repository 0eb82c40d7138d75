package zk

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/internal/base/workers"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A connection begins with the handshake, during which nothing else uses it. Then three goroutines share it:
//
//  1. The writer sends the queued requests in batches (write). A lone caller may write in its place (writeNow).
//  2. The reader matches replies to the sent requests (client_read.go).
//  3. The session goroutine pings, and ends a connection that has fallen silent (keepAlive).
//
// A lease is our server's confirmation that the session was renewed at a certain time (client_lease.go).

const (
	replyHeaderBytes  = 16
	handshakeBytesMax = 64 << 10
	readBytesMin      = 2 << 10 // initial buffer size: a client may be one of thousands that are idle
	readBytesMax      = 32 << 10
	writeBatchBytes   = 64 << 10

	// keepAlive looks at a connection at least every checkPeriod, and probes the network if a response is outstanding
	// and nothing was read for probeAfter.
	checkPeriod = 5 * time.Second
	probeAfter  = 3 * time.Second
)

// clientConn is one connection of a client.
type clientConn struct {
	c  *Client
	nc net.Conn

	// Owned by the current reader goroutine; see deliver.
	readerTurn  atomic.Uint64 // twice the reader's number, plus 1 while it runs callbacks
	unparsed    []byte        // the part of buf that is not yet parsed
	bytesToSkip int           // bytes of an oversize reply still to come

	callbackReader nowait.Reader // set if the connection calls resume when bytes arrive; nil: reads block
	resume         func(*workers.Worker)

	gotReply      bool // the last read contained a reply
	items         []deliveryItem
	replyBytesMax int    // ClientConfig.ReplyBytesMax
	chroot        string // ClientConfig.Chroot
	buf           []byte
	bufBytes      int // minimum size of buf: grows while reads fill it

	server   string
	readOnly bool
	timeout  time.Duration
	openedAt time.Time

	goroutines sync.WaitGroup
	failOnce   sync.Once
	err        error         // why it ended; read after stop is closed
	stop       chan struct{} // closed when it ends

	lastRead, lastWrite atomic.Int64 // ns since begun; lastWrite is when the write began
	writing             atomic.Bool  // that write has not returned
	pingDue             atomic.Bool
	lease               clientLease

	// Owned by whoever has the turn to write: the writer goroutine, or a caller that found it idle; see writeNow.
	wake   chan struct{} // passes the turn to the writer goroutine
	direct nowait.Conn   // nil: only the writer goroutine writes
	out    []byte        // to be written
	xid    int32

	authSent requestList // guarded by Client.mu; auth responses are ordered only among themselves
}

func newClientConn(c *Client, nc net.Conn, server string) *clientConn {
	cn := &clientConn{
		c: c, nc: nc, server: server, openedAt: time.Now(), stop: make(chan struct{}), wake: make(chan struct{}, 1),
		bufBytes: readBytesMin, replyBytesMax: c.cfg.ReplyBytesMax, chroot: c.cfg.Chroot,
	}
	cn.direct, _ = nowait.New(nc)
	if called, ok := nc.(nowait.Reader); ok {
		cn.callbackReader, cn.resume = called, func(h *workers.Worker) { cn.read(cn.readerTurn.Load(), h) }
	} else {
		cn.buf = make([]byte, cn.bufBytes)
	}
	return cn
}

// fail ends the connection. Only the first reason counts.
func (cn *clientConn) fail(err error) {
	cn.failOnce.Do(func() {
		cn.err = err
		close(cn.stop)
		cn.nc.Close()
	})
}

func (cn *clientConn) age() int64 { return int64(time.Since(cn.openedAt)) }

// handshake starts or resumes the session, authenticates, and detects the server's features. login may be nil.
func (cn *clientConn) handshake(login *SASLLogin) error {
	c := cn.c
	c.mu.Lock()
	q := jute.ConnectRequest{
		LastZxidSeen: c.lastZxid.Load(),
		Timeout:      int32(min(c.cfg.SessionTimeout.Milliseconds(), 1<<31-1)),
		Password:     c.mu.password,
		ReadOnly:     c.cfg.ReadOnly,
		HasReadOnly:  true,
		Reserved:     c.cfg.Reserved,
		ShowKinds:    c.cfg.ShowKinds,
	}
	if c.mu.sessionResumable {
		q.SessionID = c.sessionID.Load()
	} else {
		q.Password = make([]byte, passwordBytes)
	}
	auths := c.mu.auths
	c.mu.Unlock()

	out := jute.EndFrame(q.Append(jute.BeginFrame(nil)), 0)
	if _, err := cn.nc.Write(out); err != nil {
		return fmt.Errorf("handshake: %w", err)
	}
	body, err := cn.readFrame()
	if err != nil {
		return fmt.Errorf("handshake: %w", err)
	}
	d := jute.NewReader(body)
	var p jute.ConnectResponse
	p.Decode(&d)
	switch {
	case d.Err() != nil:
		return fmt.Errorf("handshake: %w", d.Err())
	case p.Timeout <= 0 && q.SessionID != 0:
		return ErrSessionExpired
	case p.Timeout <= 0:
		return errors.New("handshake: the server refuses a new session")
	case len(p.Password) != passwordBytes:
		return fmt.Errorf("handshake: a password of %d bytes", len(p.Password))
	}
	cn.readOnly = p.ReadOnly
	cn.timeout = time.Duration(p.Timeout) * time.Millisecond
	cn.lastRead.Store(cn.age()) // the response may have been slow
	c.mu.Lock()
	c.timeout.Store(int64(cn.timeout))
	c.sessionID.Store(p.SessionID)
	c.mu.password = append([]byte(nil), p.Password...)
	c.mu.Unlock()
	if login != nil {
		if err := cn.login(login); err != nil {
			return fmt.Errorf("SASL: %w", err)
		}
	}
	if err := cn.authenticate(auths); err != nil {
		return err
	}
	return cn.detectFeatures()
}

// authenticate sends the credentials. No other request may be in flight.
func (cn *clientConn) authenticate(auths []Auth) error {
	for _, a := range auths {
		if _, err := cn.nc.Write(appendAuthFrame(nil, a)); err != nil {
			return fmt.Errorf("auth: %w", err)
		}
		body, err := cn.readFrame()
		if err != nil {
			return fmt.Errorf("auth: %w", err)
		}
		d := jute.NewReader(body)
		var h jute.ReplyHeader
		h.Decode(&d)
		switch {
		case d.Err() != nil || h.Xid != jute.XidAuth:
			return errors.New("auth: not the reply to it")
		case h.Err != jute.CodeOK:
			return fmt.Errorf("scheme %q: %w", a.Scheme, ErrAuthFailed)
		}
	}
	return nil
}

func appendAuthFrame(b []byte, a Auth) []byte {
	start := len(b)
	b = (&jute.RequestHeader{Xid: jute.XidAuth, Op: jute.OpAuth}).Append(jute.BeginFrame(b))
	return jute.EndFrame((&jute.AuthRequest{Scheme: a.Scheme, Auth: a.Data}).Append(b), start)
}

// readFrame reads one small frame, before the reader runs.
func (cn *clientConn) readFrame() ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(cn.nc, head[:]); err != nil {
		return nil, err
	}
	n := int32(binary.BigEndian.Uint32(head[:]))
	if n < 0 || n > handshakeBytesMax {
		return nil, fmt.Errorf("a frame of %d bytes: is this a ZooKeeper server?", n)
	}
	body := make([]byte, n)
	_, err := io.ReadFull(cn.nc, body)
	return body, err
}

// keepAlive runs until the connection ends. It pings when nothing was written for a third of the session timeout, and
// fails the connection when nothing was read, or a write has blocked, for two thirds. It also fails a connection that
// stays silent although the network has returned from an outage. With leases, it also pings when the lease is a third
// of the timeout old, and ends the connection at two thirds.
func (cn *clientConn) keepAlive(ctx context.Context) {
	third := cn.timeout / 3
	ping := min(third, 10*time.Second)
	early := beat.Slack(ping) // how early a ping may be sent, to share a timer beat
	t := time.NewTimer(min(ping-cn.leaseAge(cn.age(), 0), checkPeriod))
	defer t.Stop()
	var probe redial.Probe
	defer probe.Stop()
	pace := memnet.Pace(cn.c.cfg.Network)
	stretched := false
	pace.Enlist(cn.c.SessionID())
	grace := memnet.GraceOf(cn.c.cfg.Network)
	grace.Connected(cn.c.SessionID())
	defer grace.Disconnected(cn.c.SessionID())

	// These times are ages of the connection: at the last ping, at the last read before a probe began, and at the end
	// of a test's idle period.
	for pingedAt, readAtProbe, resumedAt := int64(0), int64(0), int64(0); ; {
		select {
		case <-cn.stop:
			return
		case <-ctx.Done():
			cn.fail(ErrClosed)
			return
		case <-t.C:
		}
		now := cn.age()
		if stretched || grace.Holds() { // in a test whose servers have not counted this silence either
			resumedAt = now
		}
		unheard := time.Duration(now - max(cn.lastRead.Load(), resumedAt))
		idle := time.Duration(now - cn.lastWrite.Load())
		if unheard >= 2*third {
			cn.fail(fmt.Errorf("nothing heard for %v", unheard))
			return
		}
		if min(idle, time.Duration(now-resumedAt)) >= 2*third && cn.writing.Load() { // cheaper than a deadline for each write
			cn.fail(fmt.Errorf("a write is stuck for %v", idle))
			return
		}
		left := 2*third - unheard
		if leaseLeft := 2*third - cn.leaseAge(now, resumedAt); leaseLeft > 0 {
			left = min(left, leaseLeft)
		} else if cn.endLease() {
			return
		}
		idle = max(idle, cn.leaseAge(now, pingedAt))
		read := cn.lastRead.Load()
		if read != readAtProbe {
			probe.Stop()
		}
		if unheard >= probeAfter && (pingedAt > read || cn.awaitsResponse()) {
			readAtProbe = read
			probe.Start(ctx, cn.c.cfg.Network.DialContext, cn.server, func() {
				if cn.lastRead.Load() == read {
					cn.fail(errors.New("nothing heard since the network has returned"))
				}
			})
		}
		if idle > ping-early {
			pingedAt = now
			cn.pingDue.Store(true)
			cn.wakeIdle()
			idle = 0
		}
		stretched = pace.Reset(t, min(beat.Within(min(ping-idle, checkPeriod)), left))
	}
}

// awaitsResponse reports whether a request has been sent and has no response yet.
func (cn *clientConn) awaitsResponse() bool {
	cn.c.mu.Lock()
	defer cn.c.mu.Unlock()
	return cn.c.mu.sent.head != nil
}

// write is the writer goroutine: it sends the queued requests in batches.
func (cn *clientConn) write() error {
	for {
		if !cn.collect() {
			select {
			case <-cn.wake:
				nowait.Gather()
			case <-cn.stop:
				return net.ErrClosed
			}
			continue
		}
		cn.lastWrite.Store(cn.age())
		cn.writing.Store(true)
		if _, err := cn.nc.Write(cn.out); err != nil {
			return fmt.Errorf("write: %w", err)
		}
		cn.writing.Store(false)
		cn.wrote(len(cn.out))
	}
}

// wrote takes n bytes off the output.
func (cn *clientConn) wrote(n int) {
	if cn.out = cn.out[:copy(cn.out, cn.out[n:])]; cap(cn.out) > 16*writeBatchBytes && len(cn.out) == 0 {
		cn.out = nil
	}
}

// writeNow writes the queued requests on the goroutine of a caller that found the writer idle and took its turn, which
// saves a wake-up. It leaves to the writer goroutine the bytes that would block and requests queued meanwhile.
func (cn *clientConn) writeNow() {
	if !cn.collect() {
		return
	}
	if n, err := cn.direct.WriteNow(cn.out); err == nil { // else the writer goroutine will get the error
		cn.wrote(n)
	}
	if len(cn.out) > 0 || cn.collect() {
		cn.wake <- struct{}{}
	}
}

// wakeIdle wakes the writer if it is idle; a busy writer checks for more work by itself.
func (cn *clientConn) wakeIdle() {
	c := cn.c
	c.mu.Lock()
	idle := c.mu.conn == cn && c.mu.writerIdle
	if idle {
		c.mu.writerIdle = false
	}
	c.mu.Unlock()
	if idle {
		cn.wake <- struct{}{}
	}
}

// collect moves requests from the queue to the output. If there is nothing to write it returns false, and the caller's
// turn to write ends.
func (cn *clientConn) collect() (more bool) {
	c := cn.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.conn != cn {
		return false // the connection has ended
	}
	if cn.pingDue.Swap(false) {
		cn.out = cn.appendPing(cn.out)
	}
	for len(cn.out) < writeBatchBytes {
		r := c.mu.queue.pop()
		if r == nil {
			break
		}
		r.phase = phaseSent
		if r.typ == jute.OpAuth {
			cn.authSent.push(r)
		} else {
			cn.xid = max(cn.xid+1, 1) // wraps around to 1
			r.xid = cn.xid
			binary.BigEndian.PutUint32(r.buf[4:], uint32(r.xid))
			c.mu.sent.push(r)
		}
		cn.out = append(cn.out, r.buf...)
		if r.watchPath != "" {
			cn.out = append(cn.out, c.mu.watches.rearmPathFrames(r, &c.mu.sent, c.mu.answeredZxid)...)
		}
	}
	c.mu.writerIdle = len(cn.out) == 0
	return len(cn.out) > 0
}
