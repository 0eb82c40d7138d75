package api

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"math"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/tlsconn"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// Listener configures how the clients of one address are served.
type Listener struct {
	// Name selects the addresses that clients are given: those of the brokers' listeners with the same name.
	Name string
	// TLS and SASL are nil if they are not used. Rules map certificates to users, and apply only without SASL.
	TLS   *tls.Config
	SASL  *sasl.Server
	Rules tlsconn.Rules
	// Unmetered exempts the listener from Config.ConnectionRate.
	Unmetered bool
}

// authenticates reports whether new connections start out unauthenticated.
func (l *Listener) authenticates() bool { return l.TLS != nil || l.SASL != nil }

// authenticated removes a connection from the list of unauthenticated ones.
func (s *Server) authenticated(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unlistUnauthenticatedLocked(c)
}

func (s *Server) unlistUnauthenticatedLocked(c *conn) {
	if c.unauthenticated != nil {
		s.mu.unauthenticated.Remove(c.unauthenticated)
		c.unauthenticated = nil
	}
}

// evictLocked closes the oldest unauthenticated connection if it predates the tick before, and reports whether it did.
func (s *Server) evictLocked(before int64, why string) bool {
	oldest := s.mu.unauthenticated.Front()
	if oldest == nil || oldest.Value.(*conn).opened >= before {
		return false
	}
	c := oldest.Value.(*conn)
	s.unlistUnauthenticatedLocked(c)
	s.connLog.log(slog.LevelWarn, "connection closed", "remote", c.remote, "reason", why)
	c.close()
	return true
}

// Serve accepts connections from l in the background, until the server closes l.
func (s *Server) Serve(l net.Listener, how Listener) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed || s.mu.draining {
		_ = l.Close()
		return
	}
	s.mu.listeners = append(s.mu.listeners, l)
	how.TLS = tlsrenew.Serving(how.TLS)
	s.wg.Go(func() { s.accept(l, &how) })
}

// accept accepts connections until the listener is closed. It backs off after errors, such as a lack of descriptors.
func (s *Server) accept(l net.Listener, how *Listener) {
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}
	for failures := 0; s.ctx.Err() == nil; {
		switch nc, err := l.Accept(); {
		case err == nil:
			failures = 0
			s.meterAccept(how)
			s.admit(nc, how)
		case errors.Is(err, net.ErrClosed) || s.ctx.Err() != nil:
			return
		default:
			failures++
			s.connLog.log(slog.LevelWarn, "accepting a connection failed", "listener", how.Name, "err", err, "retry", backoff.Delay(failures))
			_ = retry.Sleep(s.ctx, backoff.Delay(failures))
		}
	}
}

// admit starts serving a connection, or closes it if too many are open. It first evicts an unauthenticated connection,
// so that those cannot keep clients out.
func (s *Server) admit(nc net.Conn, l *Listener) {
	c := newConn(s, nc, l)
	all, each := s.cfg.ConnectionsMax()
	if own, ok := s.cfg.HostConnectionsMax[c.host]; ok {
		each = own
	}
	s.mu.Lock()
	full := s.mu.hosts[c.host] >= each || len(s.mu.conns) >= all && !s.evictLocked(math.MaxInt64, "too many are open, and this one has not authenticated")
	if s.mu.closed || s.mu.draining || full {
		tell := !s.mu.closed && !s.mu.draining && s.rejecting.Load() < rejectingMax
		if tell {
			s.rejecting.Add(1)
			s.wg.Go(func() {
				defer s.rejecting.Add(-1)
				rejectConn(c.nc)
			})
		}
		s.mu.Unlock()
		if !tell {
			_ = nc.Close()
		}
		if full {
			s.connLog.log(slog.LevelWarn, "connection refused: too many are open", "remote", c.remote, "limit", all, "limit of one host", each)
		}
		return
	}
	s.mu.conns[c] = struct{}{}
	s.mu.hosts[c.host]++
	if l.authenticates() {
		c.unauthenticated = s.mu.unauthenticated.PushBack(c)
	}
	read := make(chan struct{})
	s.wg.Go(func() {
		defer close(read)
		(&reader{conn: c, br: bufio.NewReaderSize(c.nc, readBufferBytes)}).read()
	})
	s.wg.Go(func() {
		c.write()
		<-read
		s.mu.Lock()
		delete(s.mu.conns, c)
		s.unlistUnauthenticatedLocked(c)
		if s.mu.hosts[c.host]--; s.mu.hosts[c.host] == 0 {
			delete(s.mu.hosts, c.host)
		}
		s.mu.Unlock()
	})
	s.mu.Unlock()
}

// Up to rejectingMax excess connections get helloWait to send helloBytesMax. Further ones are closed at once.
const (
	helloWait     = 250 * time.Millisecond
	helloBytesMax = 1 << 10
	rejectingMax  = 16
)

// rejectConn closes a connection that exceeds the limit. The protocol has no error for that, so only this module's
// client is told, by a code that Kafka never returns for ApiVersions.
func rejectConn(nc net.Conn) {
	defer nc.Close()
	_ = nc.SetDeadline(time.Now().Add(helloWait))
	var size uint32
	if binary.Read(nc, binary.BigEndian, &size) != nil || size < 8 || size > helloBytesMax {
		return
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(nc, frame); err != nil || kmsg.Key(binary.BigEndian.Uint16(frame)) != kmsg.ApiVersions {
		return
	}
	cl := call{api: apis[kmsg.ApiVersions]}
	body, err := cl.parseHeader(frame, new(wire.Steady))
	if err != nil || !cl.api.serves(cl.version) || wire.Decode(cl.req, body) != nil || cl.req.(*kmsg.ApiVersionsRequest).ClientSoftwareName != "vivarium" {
		return
	}
	resp := kmsg.NewApiVersionsResponse()
	resp.Version, resp.ErrorCode = cl.version, int16(kerr.ThrottlingQuotaExceeded)
	out := resp.AppendTo(binary.BigEndian.AppendUint32(make([]byte, 4), uint32(cl.corr)))
	binary.BigEndian.PutUint32(out, uint32(len(out)-4))
	_, _ = nc.Write(out) // the connection ends either way
}
