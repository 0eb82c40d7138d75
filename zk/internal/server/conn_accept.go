package server

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/accepting"
	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Each client connection has a reader goroutine (serveClient). It does the TLS handshake, reads the connect request
// (hello), opens the session, and then serves requests.
//
// A connection needs a place within the limits on connections (f.connections), and a slot in the process's budget of
// file descriptors (descriptors.Gate). If it lacks either, its slot is "provisional". It is not closed at once, because
// there are reserves, as for the brokers of package mq, and only the connect request tells who the client is. The
// client gets provisionalTimeout to send that request, and admitAfterHello then decides.

// acceptClients is a goroutine for each client listener.
func (f *frontend) acceptClients(l net.Listener, at servercfg.Endpoint) {
	at.TLS = tlsrenew.Serving(at.TLS)
	var gate descriptors.Gate
	defer gate.Close()
	serve := func(nc net.Conn) {
		overLimit := f.connections.Enter(nc, false) // false: not one of the places reserved for brokers
		if errors.Is(overLimit, net.ErrClosed) {
			f.stats.ConnectionsRejected.Add(1)
			_ = nc.Close()
			return
		}
		enter := gate.Enter // takes the slot that accounts for the socket's file descriptor
		if overLimit != nil {
			enter = gate.Try // the slot is only provisional
		}
		slot := enter(nc)
		f.goroutines.Go(func() { f.serveClient(nc, at, slot, overLimit) })
	}
	_ = accepting.Loop(f.ctx, l, serve, func(err error) { // an accepting.Listener reports its own end
		f.log.Warn("accepting a client", "err", err, "cure", accepting.DescriptorsCure)
	})
}

// serveClient is the reader's goroutine of one client. overLimit is the limit that the connection exceeds, or nil.
func (f *frontend) serveClient(nc net.Conn, at servercfg.Endpoint, slot *descriptors.Slot, overLimit error) {
	defer slot.Release()
	defer f.connections.Leave(nc)
	c := newConn(f, nc, f.nextConn.Add(1))
	c.stats.tls = at.TLS != nil
	f.openConns.enter(c)
	defer f.openConns.leave(c)
	stopAbandoning := context.AfterFunc(c.ctx, c.abandonQueue)
	defer stopAbandoning()

	err := f.serveConn(c, at, slot, overLimit)
	if c.closesAfterOutput() {
		c.waitClosed() // the last reply goes out before the connection ends
	}
	c.close(err)
	f.unregister(c)
	if c.session != 0 {
		f.pace.WakeFor(c.timeout) // in a test, timers must keep running until the session can have expired
	}
	c.abandonQueue()

	why := c.closeReason()
	if !errors.Is(why, errSessionClosed) && c.session != 0 {
		f.stats.ConnectionsDropped.Add(1)
	}
	c.log.Log(f.ctx, closeLevel(why), "client gone", "session", sessionID(c.session), "err", why)
}

// closeLevel returns the log level for the end of a connection. An operator should see it if the client broke the
// protocol or hit a limit.
func closeLevel(why error) slog.Level {
	for _, fault := range []error{
		errClientFrame, jute.ErrMalformed, errUnknownOp, errSlowClient, limits.ErrOutputFull, errWatchesMany, errSessionsMany, errSessionsFast,
		limits.ErrNoDescriptors,
	} {
		if errors.Is(why, fault) {
			return slog.LevelWarn
		}
	}
	return slog.LevelDebug
}

// serveConn takes a connection through its handshake, and then serves its requests. It returns why the connection ends.
func (f *frontend) serveConn(c *conn, at servercfg.Endpoint, slot *descriptors.Slot, overLimit error) error {
	wait := helloTimeout
	if slot.Provisional() {
		wait = provisionalTimeout
	}
	if err := c.net.SetReadDeadline(time.Now().Add(wait)); err != nil {
		return err
	}
	q := &requestReader{c: c, unauthenticated: len(f.cfg.RequireAuth) > 0}
	socket := c.net // the limits know the connection by this value, which TLS replaces
	hello, helloErr := q.hello(at.TLS, overLimit)
	if err := f.admitAfterHello(socket, slot, overLimit, hello); err != nil {
		return err
	}
	if hello == nil {
		return helloErr
	}

	// Opening the session may take a third of its timeout. grace extends that only in tests.
	ctx, cancel := context.WithTimeout(f.ctx, f.grace.Extend(f.cfg.ClampTimeout(hello.Timeout)/3))
	defer cancel()
	if err := f.openSession(ctx, c, hello); err != nil {
		return err
	}
	if err := c.net.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	f.goroutines.Go(c.runWriter)
	return q.serve()
}

// admitAfterHello decides whether to keep a connection, after its first frame. overLimit is the connection limit that
// it exceeds, or nil. hello is nil if the client has sent no connect request.
func (f *frontend) admitAfterHello(nc net.Conn, slot *descriptors.Slot, overLimit error, hello *jute.ConnectRequest) error {
	if overLimit != nil && hello != nil && hello.Reserved { // a broker, which may take a reserved place
		overLimit = f.connections.Enter(nc, true)
	}
	if overLimit != nil {
		f.stats.ConnectionsRejected.Add(1)
		f.log.Warn("client not admitted", "remote", nc.RemoteAddr().String(), "err", overLimit,
			"cure", "close clients that are not needed, or raise the limit that the error names"+servercfg.WhereLimitsAreSet)
		return overLimit
	}

	// When file descriptors run short, the rank decides which connections may keep theirs.
	rank := descriptors.NewSession
	switch {
	case hello == nil: // the connection ends anyway
		return nil
	case hello.Reserved:
		rank = descriptors.Broker
	case hello.SessionID != 0:
		rank = descriptors.KnownSession
	}
	if !slot.Pass(rank) { // a slot that was never provisional always passes
		f.stats.ConnectionsRejected.Add(1)
		return limits.ErrNoDescriptors
	}
	return nil
}

// fourLetters returns the word that a connection begins with.
func fourLetters(b []byte) (string, bool) {
	for _, c := range b[:4] {
		if c < 'a' || c > 'z' {
			return "", false
		}
	}
	return string(b[:4]), true
}

// hello does the TLS handshake, if any, and returns the connect request. If the client sends a four-letter word
// instead, hello returns no request, and responds unless the connection is over a limit.
func (q *requestReader) hello(tlsConfig *tls.Config, overLimit error) (*jute.ConnectRequest, error) {
	if err := q.c.startTLS(tlsConfig); err != nil {
		return nil, err
	}
	for len(q.buf) < 4 {
		if err := q.fill(); err != nil {
			return nil, err
		}
	}

	word, isWord := fourLetters(q.buf)
	if !isWord {
		return q.readConnectRequest()
	}
	if overLimit != nil {
		return nil, nil
	}
	return nil, q.serveFourLetters(word, q.buf[4:])
}

// readConnectRequest reads and decodes the first frame, whose length is already in the buffer.
func (q *requestReader) readConnectRequest() (*jute.ConnectRequest, error) {
	if n := int(int32(binary.BigEndian.Uint32(q.buf))); n <= 0 || n > helloFrameBytesMax {
		return nil, fmt.Errorf("%w: %d, and the limit for the first frame is %d", errClientFrame, n, helloFrameBytesMax)
	}
	frame, err := q.awaitFrame()
	if err != nil {
		return nil, err
	}

	r := jute.NewReader(frame)
	hello := new(jute.ConnectRequest)
	hello.Decode(&r)
	if r.Err() != nil {
		return nil, r.Err()
	}
	hello.Password = slices.Clone(hello.Password) // the buffer is reused
	return hello, nil
}

// waitClosed waits until the writer has sent the last reply, or given up.
func (c *conn) waitClosed() {
	c.output.Lock()
	defer c.output.Unlock()
	for !c.output.closed {
		c.output.cond.Wait()
	}
}

// closeReason returns why the connection ended.
func (c *conn) closeReason() error {
	if why := context.Cause(c.ctx); !errors.Is(why, context.Canceled) {
		return why
	}
	return io.EOF
}
