package server

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

const (
	helloFrameBytesMax = 64 << 10
	helloTimeout       = 10 * time.Second // of the first frame
	trialTimeout       = time.Second      // of the first frame of a connection beyond the budget of descriptors
)

// acceptClients is a goroutine for each client listener.
func (s *Server) acceptClients(l net.Listener, at Endpoint) {
	at.TLS = tlsrenew.Serving(at.TLS)
	var gate descriptors.Gate
	defer gate.Close()
	for nc := range s.accepted(l, "accepting a client") {
		over, enter := s.connections.enter(nc, false), gate.Enter
		if errors.Is(over, net.ErrClosed) {
			s.stats.rejected.Add(1)
			_ = nc.Close()
			continue
		}
		if over != nil {
			enter = gate.Try
		}
		slot := enter(nc)
		s.goroutines.Go(func() { s.serveClient(nc, at, slot, over) })
	}
}

// admitProvisional decides whether to keep a connection that may exceed the budget of descriptors, or the limit that
// over describes. hello is nil if the client has sent no connect request.
func (s *Server) admitProvisional(nc net.Conn, slot *descriptors.Slot, over error, hello *jute.ConnectRequest) error {
	if over != nil && hello != nil && hello.Reserved {
		over = s.connections.enter(nc, true)
	}
	if over != nil {
		s.stats.rejected.Add(1)
		s.log.Log(s.ctx, s.anonymousLevel(slog.LevelWarn), "client not let in", "remote", nc.RemoteAddr().String(), "err", over)
		return over
	}
	rank := descriptors.NewSession
	switch {
	case hello == nil:
		return nil
	case hello.Reserved:
		rank = descriptors.Broker
	case hello.SessionID != 0:
		rank = descriptors.KnownSession
	}
	if !slot.Pass(rank) {
		s.stats.rejected.Add(1)
		return errNoDescriptors
	}
	return nil
}

// serveClient is the reader's goroutine of one client. over is the limit that the connection exceeds, or nil.
func (s *Server) serveClient(nc net.Conn, at Endpoint, slot *descriptors.Slot, over error) {
	defer slot.Release()
	defer s.connections.leave(nc)
	c := newConn(s, nc, s.nextConn.Add(1))
	c.stats.tls = at.TLS != nil
	s.stats.enter(c)
	defer s.stats.leave(c)
	defer context.AfterFunc(c.ctx, c.abandonQueue)()
	err := s.serveConn(c, at, slot, over)
	if c.finishing() {
		c.waitClosed() // the last reply goes out before the connection ends
	}
	c.close(err)
	s.unregister(c)
	s.pace.WakeFor(c.timeout) // its session may expire
	c.abandonQueue()
	why := c.closeReason()
	if !errors.Is(why, errSessionClosed) && c.session != 0 {
		s.stats.dropped.Add(1)
	}
	c.log.Log(s.ctx, s.anonymousLevel(closeLevel(why)), "client gone", "session", sessionID(c.session), "err", why)
}

// closeLevel returns the log level for the end of a connection. An operator should see it if the client broke the
// protocol or hit a limit.
func closeLevel(why error) slog.Level {
	for _, fault := range []error{
		errClientFrame, jute.ErrMalformed, errUnknownOp, errSlowClient, errOutputFull, errWatchesMany, errSessionsMany, errSessionsFast,
		errNoDescriptors,
	} {
		if errors.Is(why, fault) {
			return slog.LevelWarn
		}
	}
	return slog.LevelDebug
}

// anonymousLinesMax is how many log lines a second unauthenticated clients may cause.
const anonymousLinesMax = 100

// anonymousLevel lowers level once unauthenticated clients have caused too many lines.
func (s *Server) anonymousLevel(l slog.Level) slog.Level {
	if l >= slog.LevelWarn && !s.unauthenticated.take(anonymousLinesMax, time.Since(s.started)) {
		return slog.LevelDebug
	}
	return l
}

func (s *Server) serveConn(c *conn, at Endpoint, slot *descriptors.Slot, over error) error {
	wait := helloTimeout
	if slot.Provisional() {
		wait = trialTimeout
	}
	if err := c.net.SetReadDeadline(time.Now().Add(wait)); err != nil {
		return err
	}
	q := &requestReader{c: c, unauthenticated: len(s.cfg.RequireAuth) > 0}
	var hello *jute.ConnectRequest
	nc := c.net
	err := c.startTLS(at.TLS)
	if err == nil {
		hello, err = q.hello(over == nil)
	}
	if err != nil {
		hello = nil
	}
	if err = cmp.Or(s.admitProvisional(nc, slot, over, hello), err); err != nil || hello == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, s.clampTimeout(hello.Timeout)/3)
	defer cancel()
	if err := s.openSession(ctx, c, hello); err != nil {
		return err
	}
	if err := c.net.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	s.goroutines.Go(c.write)
	return q.serve()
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

// hello reads the first frame and returns the connect request. If it is a four-letter word, hello returns nil, and
// responds if words is set.
func (q *requestReader) hello(words bool) (*jute.ConnectRequest, error) {
	for {
		if len(q.buf) >= 4 {
			if word, ok := fourLetters(q.buf); ok && !words {
				return nil, nil
			} else if ok {
				return nil, q.c.s.fourLetterWord(q, word, q.buf[4:])
			}
			if n := int(int32(binary.BigEndian.Uint32(q.buf))); n <= 0 || n > helloFrameBytesMax {
				return nil, fmt.Errorf("%w: %d, and a first one has %d at most", errClientFrame, n, helloFrameBytesMax)
			}
		}
		frame, err := q.next()
		if err != nil {
			return nil, err
		}
		if frame != nil {
			r := jute.NewReader(frame)
			hello := new(jute.ConnectRequest)
			hello.Decode(&r)
			hello.Password = append([]byte(nil), hello.Password...)
			return hello, r.Err()
		}
		if err := q.fill(); err != nil {
			return nil, err
		}
	}
}

// clientList appends the connections that have a session. The caller holds pub.
func (s *Server) clientList(dst []*conn) []*conn {
	for _, c := range s.clients {
		dst = append(dst, c)
	}
	return dst
}

// endSession closes the connection of a session that has ended or moved to another server. If the client itself closed
// the session, the response is sent first.
func (s *Server) endSession(session int64, why error) {
	s.pub.RLock()
	c := s.bySession[session]
	s.pub.RUnlock()
	if c != nil && !c.finishing() {
		c.close(why)
	}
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
