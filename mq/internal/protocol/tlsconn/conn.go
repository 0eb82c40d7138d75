package tlsconn

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
)

// crypto/tls makes a system call for each record of 16 KiB. Conn puts buffers below it for large messages only, so that
// connections with small messages need no extra memory.

const (
	// recordBytes is the largest payload of a TLS record. crypto/tls makes one system call per record.
	recordBytes = 16 << 10
	// gatherBytes is how much of a large message is encrypted before it is written.
	gatherBytes = 256 << 10
	// bulkBytes is the size of the read buffer that a connection gets once a larger message is read from it.
	bulkBytes = 128 << 10
)

// Conn is a TLS connection. It supports one reader and one writer at a time.
type Conn struct {
	*tls.Conn
	socket socket
}

// Server returns the server's end of a connection, before the handshake. cfg must come from tlsrenew.Serving.
func Server(nc net.Conn, cfg *tls.Config) *Conn {
	c := &Conn{socket: socket{Conn: nc}}
	c.Conn = tls.Server(&c.socket, cfg)
	return c
}

// Client does the handshake with the server at addr, and closes nc if it fails.
func Client(ctx context.Context, nc net.Conn, addr string, cfg *tls.Config) (*Conn, error) {
	cfg, err := tlsrenew.Dialing(cfg, nc, addr)
	fail := func(err error) error {
		_ = nc.Close()
		return fmt.Errorf("TLS handshake with %s: %w", addr, secret.Explain(cfg, err))
	}
	if err != nil {
		return nil, fail(err)
	}

	c := &Conn{socket: socket{Conn: nc}}
	c.Conn = tls.Client(&c.socket, cfg)
	if err := c.HandshakeContext(ctx); err != nil {
		return nil, fail(err)
	}
	return c, nil
}

// Refused reports whether err means that one end rejected the other's certificate or settings, so that a retry would
// fail too.
func Refused(err error) bool {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	op, _ := errors.AsType[*net.OpError](err)
	return untrusted || (op != nil && op.Op == "remote error")
}

// Close closes the socket without sending close_notify, which could block. Kafka's frames carry their length, so the
// peer detects truncation anyway.
func (c *Conn) Close() error { return c.socket.Close() }

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if len(b) > bulkBytes && c.socket.in == nil {
		c.socket.in = bufio.NewReaderSize(c.socket.Conn, bulkBytes)
	}
	return c.Conn.Read(b)
}

var gatherers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, gatherBytes) }}

// Write implements net.Conn. It gathers the records of a large message in a pooled buffer.
func (c *Conn) Write(b []byte) (int, error) {
	if len(b) <= recordBytes {
		return c.Conn.Write(b)
	}

	s := &c.socket
	out := gatherers.Get().(*bufio.Writer)
	out.Reset(s.Conn)
	defer func() {
		out.Reset(nil)
		gatherers.Put(out)
	}()
	s.writing.Lock()
	s.out = out
	s.writing.Unlock()

	n, err := c.Conn.Write(b)

	s.writing.Lock()
	defer s.writing.Unlock()
	s.out = nil
	if err != nil {
		return n, err
	}
	return n, out.Flush()
}

// socket is the connection below crypto/tls, with optional buffers.
type socket struct {
	net.Conn
	in *bufio.Reader // nil: reads go to the socket
	// writing keeps records in order, because the reading goroutine also writes alerts and key updates. Like the lock
	// in crypto/tls, it is held across I/O.
	writing sync.Mutex
	out     *bufio.Writer // nil: writes go to the socket
}

func (s *socket) Read(b []byte) (int, error) {
	if s.in != nil {
		return s.in.Read(b)
	}
	return s.Conn.Read(b)
}

func (s *socket) Write(b []byte) (int, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.out != nil {
		return s.out.Write(b)
	}
	return s.Conn.Write(b)
}
