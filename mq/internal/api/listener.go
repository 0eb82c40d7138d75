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

// Listener says how the clients of one address are served.
type Listener struct {
	// Name: its clients are told the addresses of listeners of that name.
	Name string
	// TLS and SASL are nil without them. Rules count without SASL only.
	TLS   *tls.Config
	SASL  *sasl.Server
	Rules tlsconn.Rules
	// Unmetered exempts it from Config.ConnectionRate.
	Unmetered bool
}

// authenticates says that a connection is a stranger's at first.
func (l *Listener) authenticates() bool { return l.TLS != nil || l.SASL != nil }

// authenticated takes a connection from the strangers.
func (s *Server) authenticated(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.forgetStrangerLocked(c)
}

func (s *Server) forgetStrangerLocked(c *conn) {
	if c.stranger != nil {
		s.mu.strangers.Remove(c.stranger)
		c.stranger = nil
	}
}

// evictLocked closes the oldest connection that has not authenticated, if it was opened before a round of the janitor; false if there is none.
func (s *Server) evictLocked(before int64, why string) bool {
	oldest := s.mu.strangers.Front()
	if oldest == nil || oldest.Value.(*conn).opened >= before {
		return false
	}
	c := oldest.Value.(*conn)
	s.forgetStrangerLocked(c)
	s.connLog.log(slog.LevelWarn, "connection closed", "remote", c.remote, "reason", why)
	c.close()
	return true
}

// Serve accepts connections from l, which the server closes, until the server is closed. It returns at once.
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

// accept takes connections until the listener is closed. Errors that may pass, such as having no file descriptors left, slow it
// down.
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

// admit starts serving a connection, or closes it if there are too many. Connections that have not authenticated make room, so that they keep no client out.
func (s *Server) admit(nc net.Conn, l *Listener) {
	c := newConn(s, nc, l)
	all, each := s.cfg.ConnectionsMax()
	if own, ok := s.cfg.HostConnectionsMax[c.host]; ok {
		each = own
	}
	s.mu.Lock()
	full := s.mu.hosts[c.host] >= each || len(s.mu.conns) >= all && !s.evictLocked(math.MaxInt64, "too many are open, and this one has not authenticated")
	if s.mu.closed || s.mu.draining || full {
		tell := !s.mu.closed && !s.mu.draining && s.turningAway.Load() < turningAwayMax
		if tell {
			s.turningAway.Add(1)
			s.wg.Go(func() {
				defer s.turningAway.Add(-1)
				turnAway(c.nc)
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
		c.stranger = s.mu.strangers.PushBack(c)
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
		s.forgetStrangerLocked(c)
		if s.mu.hosts[c.host]--; s.mu.hosts[c.host] == 0 {
			delete(s.mu.hosts, c.host)
		}
		s.mu.Unlock()
	})
	s.mu.Unlock()
}

// A connection beyond the limit has helloWait to send helloBytesMax, and turningAwayMax of them at a time. Others are closed at once.
const (
	helloWait      = 250 * time.Millisecond
	helloBytesMax  = 1 << 10
	turningAwayMax = 16
)

// turnAway closes a connection for which there is no room. The protocol has no word for that, so only this module's client is told: by an error
// that Kafka never gives to ApiVersions.
func turnAway(nc net.Conn) {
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
