package api

import (
	"bufio"
	"encoding/binary"
	"io"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Clients can use up the server's connections and the process's descriptors, and replication must go on even then. So
// the server does not close a connection beyond a limit at once. It holds the connection as provisional, peeks at the
// first request, and serves the connection only if another broker has sent that request.

// A provisional connection has helloWait to begin its first request, of which the server reads helloBytesMax.
const (
	helloWait     = 750 * time.Millisecond
	helloBytesMax = 1 << 10
)

// serveIfBroker decides about a connection that exceeds a limit. It serves the connection if admitsBrokers is set and
// the peer is a broker. Otherwise it refuses the connection, and logs that with the attributes in limits.
func (s *Server) serveIfBroker(c *conn, slot *descriptors.Slot, admitsBrokers bool, limits ...any) {
	_ = c.nc.SetDeadline(time.Now().Add(helloWait))
	br := bufio.NewReaderSize(c.nc, readBufferBytes)
	if admitsBrokers && s.fromBroker(br) {
		if served := s.serveOverLimit(c, slot, br); served {
			return
		}
	}
	limits = append(limits, "cure", "close clients that are not needed, or raise the limit that this line names")
	s.cfg.Logger.Warn("connection refused: too many are open", append([]any{"remote", c.remote}, limits...)...)
	refuse(br, c.nc)
	_ = c.nc.Close()
	slot.Release()
}

// serveOverLimit starts serving a broker's provisional connection. It returns false if the descriptors for brokers are
// used up too, or if the connection or the server has ended.
func (s *Server) serveOverLimit(c *conn, slot *descriptors.Slot, br *bufio.Reader) bool {
	if !slot.Pass(descriptors.Broker) { // takes one of the descriptors that are kept for brokers
		return false
	}
	if err := c.nc.SetDeadline(time.Time{}); err != nil {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed || s.mu.draining {
		return false
	}
	c.overLimit = true
	s.serveLocked(c, slot, br)
	return true
}

// fromBroker peeks at a connection's first request, and reports whether it has the correlation id and a client id that
// brokers use. Such a connection may exceed the limits, but must log in like any other.
func (s *Server) fromBroker(br *bufio.Reader) bool {
	const (
		correlationAt = 4 + 2 + 2 // after the size, the API key and the version
		idLengthAt    = correlationAt + 4
		idAt          = idLengthAt + 2
	)
	head, err := br.Peek(idAt)
	if err != nil {
		return false
	}
	correlationID := int32(binary.BigEndian.Uint32(head[correlationAt:]))
	// Any client could copy a client id, so brokers also begin with a correlation id that only they know: the pass.
	if s.cfg.IsBrokerPass != nil && !s.cfg.IsBrokerPass(correlationID) {
		return false
	}
	idLength := int(binary.BigEndian.Uint16(head[idLengthAt:]))
	head, err = br.Peek(idAt + min(idLength, helloBytesMax))
	if err != nil {
		return false
	}
	return isBrokerID(string(head[idAt:]))
}

// isBrokerID reports whether id is one of the client ids that brokers use among themselves.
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
	const headerBytesMin = 2 + 2 + 4 // the API key, the version and the correlation id
	var size uint32
	if binary.Read(r, binary.BigEndian, &size) != nil || size < headerBytesMin || size > helloBytesMax {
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
