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
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Clients can use up the server's connections and the process's descriptors, and replication must go on even then. So
// the server does not close a connection beyond a limit at once. It holds the connection as provisional, peeks at the
// first request, and serves the connection only if another broker has sent that request.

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
	// InterBroker says that other brokers connect here. They are admitted while clients are refused.
	InterBroker bool
	// BrokerUser is the SASL user of those brokers. Their open connections outlast a change of the password, because
	// the brokers do not all learn the new one at the same time.
	BrokerUser string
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

// brokerLoginTicks is how long a broker that was admitted beyond the limits may take to authenticate before it can be
// evicted.
const brokerLoginTicks = int64(3 * time.Second / janitorPeriod)

// evictLocked closes the oldest unauthenticated connection if it predates the tick before, and reports whether it did.
// It spares a broker's login, which each attempt of a refused client would end otherwise.
func (s *Server) evictLocked(before int64, why string) bool {
	spared := func(c *conn) bool { return c.overLimit && s.ticks.Load()-c.openedAtTick <= brokerLoginTicks }
	oldest := s.mu.unauthenticated.Front()
	for oldest != nil && spared(oldest.Value.(*conn)) {
		oldest = oldest.Next()
	}
	if oldest == nil || oldest.Value.(*conn).openedAtTick >= before {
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
	if how.SASL != nil {
		s.wg.Go(func() { s.watchPasswords(&how) })
	}
}

// accept accepts connections until the listener is closed. It backs off after errors, such as a lack of descriptors.
func (s *Server) accept(l net.Listener, how *Listener) {
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}
	s.mu.Lock()
	gate := s.gateLocked(how)
	s.mu.Unlock()
	defer gate.Close()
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
			s.connLog.log(slog.LevelWarn, "accepting a connection failed", "listener", how.Name, "err", err, "retry", backoff.Delay(failures),
				"cure", "if the process is out of file descriptors, raise ulimit -n")
			_ = retry.Sleep(s.ctx, backoff.Delay(failures))
		}
	}
}

// gateLocked returns a listener's gate to the process's descriptors.
func (s *Server) gateLocked(l *Listener) *descriptors.Gate {
	if s.mu.gates[l] == nil {
		s.mu.gates[l] = new(descriptors.Gate)
	}
	return s.mu.gates[l]
}

// admit starts serving a connection. If too many are open, it first evicts an unauthenticated one, so that those cannot
// keep clients out. Failing that, or beyond the process's budget of descriptors, the connection is provisional.
func (s *Server) admit(nc net.Conn, l *Listener) {
	const evicted = "too many are open, and this one has not authenticated"
	c := newConn(s, nc, l)
	all, each := s.cfg.ConnectionsMax()
	if own, ok := s.cfg.HostConnectionsMax[c.host]; ok {
		each = own
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed || s.mu.draining {
		_ = nc.Close()
		return
	}
	gate := s.gateLocked(l)
	hostFull := s.mu.hosts[c.host] >= each
	if hostFull || (len(s.mu.conns) >= all && !s.evictLocked(math.MaxInt64, evicted)) {
		slot := gate.Try(nc)
		s.wg.Go(func() { s.serveIfBroker(c, slot, l.InterBroker && !hostFull, "limit", all, "limit of one host", each) })
		return
	}

	slot := gate.Enter(nc)
	if slot.Provisional() {
		s.evictLocked(math.MaxInt64, evicted) // the client finds a free slot when it tries again
		s.wg.Go(func() {
			s.serveIfBroker(c, slot, l.InterBroker, "limit of descriptors (ulimit -n)", descriptors.Limit())
		})
		return
	}
	s.serveLocked(c, slot, bufio.NewReaderSize(c.nc, readBufferBytes))
}

// serveLocked starts the goroutines of a connection.
func (s *Server) serveLocked(c *conn, slot *descriptors.Slot, br *bufio.Reader) {
	s.mu.conns[c] = struct{}{}
	s.mu.hosts[c.host]++
	if c.listenerConfig.authenticates() {
		c.unauthenticated = s.mu.unauthenticated.PushBack(c)
	}
	read := make(chan struct{})
	s.wg.Go(func() {
		defer close(read)
		(&reader{conn: c, br: br}).read()
	})
	s.wg.Go(func() {
		c.write()
		<-read
		slot.Release()
		s.mu.Lock()
		delete(s.mu.conns, c)
		s.unlistUnauthenticatedLocked(c)
		s.mu.hosts[c.host]--
		if s.mu.hosts[c.host] == 0 {
			delete(s.mu.hosts, c.host)
		}
		s.mu.Unlock()
	})
}

// A provisional connection has helloWait to begin its first request, of which the server reads helloBytesMax.
const (
	helloWait     = 750 * time.Millisecond
	helloBytesMax = 1 << 10
)

// serveIfBroker decides about a connection that exceeds a limit. It serves the connection if brokers is set and the
// peer is a broker. Otherwise it refuses the connection, and logs the limits.
func (s *Server) serveIfBroker(c *conn, slot *descriptors.Slot, brokers bool, limits ...any) {
	_ = c.nc.SetDeadline(time.Now().Add(helloWait))
	br := bufio.NewReaderSize(c.nc, readBufferBytes)
	admitted := brokers && s.fromBroker(br) && slot.Pass(descriptors.Broker)
	if admitted && c.nc.SetDeadline(time.Time{}) == nil {
		s.mu.Lock()
		open := !s.mu.closed && !s.mu.draining
		if open {
			c.overLimit = true
			s.serveLocked(c, slot, br)
		}
		s.mu.Unlock()
		if open {
			return
		}
	}
	limits = append(limits, "cure", "close clients that are not needed, or raise the limit that this line names")
	s.connLog.log(slog.LevelWarn, "connection refused: too many are open", append([]any{"remote", c.remote}, limits...)...)
	refuse(br, c.nc)
	_ = c.nc.Close()
	slot.Release()
}

// fromBroker peeks at a connection's first request, and reports whether it has the correlation id and a client id that
// brokers use. Such a connection may exceed the limits, but must log in like any other.
func (s *Server) fromBroker(br *bufio.Reader) bool {
	const idAt = 4 + 2 + 2 + 4 + 2 // the size, key, version and correlation id, and the id's length
	head, err := br.Peek(idAt)
	if err != nil || (s.cfg.IsBrokerPass != nil && !s.cfg.IsBrokerPass(int32(binary.BigEndian.Uint32(head[idAt-6:])))) {
		return false
	}
	head, err = br.Peek(idAt + min(int(binary.BigEndian.Uint16(head[idAt-2:])), helloBytesMax))
	if err != nil {
		return false
	}
	return isBrokerID(string(head[idAt:]))
}

// isBrokerID reports whether brokers call one another with a client id.
func isBrokerID(id string) bool {
	switch id {
	case "vivarium-replica", "vivarium-watch", "vivarium-probe", "vivarium-forward":
		return true
	default:
		number, named := strings.CutPrefix(id, "broker-")
		return named && number != "" && strings.Trim(number, "0123456789") == ""
	}
}

// refuse responds to the first request of a connection that exceeds a limit. The protocol has no error for that, so
// only this module's client is told, by a code that Kafka never returns for ApiVersions.
func refuse(r io.Reader, w io.Writer) {
	var size uint32
	if binary.Read(r, binary.BigEndian, &size) != nil || size < 8 || size > helloBytesMax {
		return
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(r, frame); err != nil || kmsg.Key(binary.BigEndian.Uint16(frame)) != kmsg.ApiVersions {
		return
	}
	cl := call{api: apis.Get()[kmsg.ApiVersions]}
	body, err := cl.parseHeader(frame, new(wire.FastDecoder))
	unreadable := err != nil || !cl.api.serves(cl.version) || wire.Decode(cl.req, body) != nil
	if unreadable || cl.req.(*kmsg.ApiVersionsRequest).ClientSoftwareName != "vivarium" {
		return
	}
	resp := kmsg.NewApiVersionsResponse()
	resp.Version = cl.version
	resp.ErrorCode = int16(kerr.ThrottlingQuotaExceeded)
	out := resp.AppendTo(binary.BigEndian.AppendUint32(make([]byte, 4), uint32(cl.correlationID)))
	binary.BigEndian.PutUint32(out, uint32(len(out)-4))
	_, _ = w.Write(out) // the connection ends either way
}
