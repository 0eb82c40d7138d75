package peer

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Conn is a connection to another broker. One goroutine uses it at a time; any may call Close.
type Conn struct {
	// Net is the socket, for setting deadlines.
	Net net.Conn
	// Format writes the header of each request, with the client id.
	Format *kmsg.RequestFormatter
	// Patience, unless it is 0, is how long Send and the body of a response may make no progress. A large message on a
	// slow link may take longer as a whole.
	Patience time.Duration

	plain       net.Conn // Net without TLS
	addr        string
	dial        redial.Func
	br          *bufio.Reader // of Net
	corr        int32         // the correlation id of the last request
	out, in     []byte
	fastDecoder *wire.FastDecoder // nil unless Stream was called
	bytesMax    int
	login       *sasl.Client
	renewAt     time.Time // when the next request has to log in again first; zero: never

	hasWriteDeadline bool // once the socket has one, each later write has to move it
}

// NewConn wraps a socket. The connection refuses responses of more than bytesMax.
func NewConn(nc net.Conn, clientID string, bytesMax int) *Conn {
	format := kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID))
	return &Conn{Net: nc, Format: format, br: bufio.NewReader(nc), bytesMax: bytesMax}
}

// streamBufferBytes is the read buffer after Stream: one read brings a response with a few batches of the usual size.
const streamBufferBytes = 64 << 10

// Stream prepares a connection without requests in flight for one Fetch after the other. From then on a whole response
// is valid only until the next Receive.
func (c *Conn) Stream() {
	c.br = bufio.NewReaderSize(c.Net, streamBufferBytes)
	c.fastDecoder = new(wire.FastDecoder)
}

// LogIn authenticates. Send repeats the login before its lifetime ends.
func (c *Conn) LogIn(ctx context.Context, login *sasl.Client) (err error) {
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, c.Close)()
	c.login = login
	c.renewAt = time.Time{} // or the login's own requests would start another login
	c.renewAt, err = login.LogIn(ctx, c.Ask)
	return err
}

// Close closes the connection, which ends any call that waits for it.
func (c *Conn) Close() { _ = c.Net.Close() }

// AwaitClose waits, on a connection without requests, until the other side closes it or falls silent, or ctx ends. Then
// it closes it.
func (c *Conn) AwaitClose(ctx context.Context) {
	keepAlive(c.plain)
	defer c.Close()
	defer context.AfterFunc(ctx, c.Close)()
	if c.Send(kmsg.NewPtrApiVersionsRequest()) == nil { // this request makes a broker that refuses clients admit the connection
		_, _ = io.Copy(io.Discard, c.br)
	}
}

// Ask sends a request and returns its response.
func (c *Conn) Ask(req kmsg.Request) (kmsg.Response, error) {
	if err := c.Send(req); err != nil {
		return nil, err
	}
	return c.Receive(req, c.corr)
}

// Send writes a request, after renewing a login that is about to expire. So no response may be outstanding or in use.
// The exception is ApiVersions, which never renews the login: a follower sends it to interrupt a fetch.
func (c *Conn) Send(req kmsg.Request) error {
	if req.Key() != int16(kmsg.ApiVersions) {
		if err := c.renewLogin(); err != nil {
			return err
		}
	}
	return c.write(req)
}

// renewLogin logs in again if the login is about to expire. A login uses up correlation ids and reads from the
// connection, so no response may be outstanding.
func (c *Conn) renewLogin() error {
	if c.renewAt.IsZero() || !time.Now().After(c.renewAt) {
		return nil
	}
	return c.LogIn(context.Background(), c.login)
}

// write writes a request with the next correlation id.
func (c *Conn) write(req kmsg.Request) error {
	c.out = c.Format.AppendRequest(c.out[:0], req, c.corr+1)
	if c.out == nil {
		return wire.EncodeError(req)
	}
	c.corr++
	needsDeadline := len(c.out) > smallBytes || c.hasWriteDeadline
	if c.Patience == 0 || !needsDeadline {
		_, err := c.Net.Write(c.out)
		return err
	}

	c.hasWriteDeadline = true
	for part := range slices.Chunk(c.out, progressBytes) {
		_ = c.Net.SetWriteDeadline(time.Now().Add(c.Patience)) // on a closed connection the write fails too
		if _, err := c.Net.Write(part); err != nil {
			return err
		}
	}
	return nil
}

const (
	// smallBytes fit into any socket's buffer, so writing them needs no deadline.
	smallBytes = 4 << 10
	// progressBytes of a large request must be written within Patience.
	progressBytes = 64 << 10
)

// readBody fills c.in. With Patience, it extends the read deadline while bytes arrive.
func (c *Conn) readBody() error {
	var extended time.Time
	for rest := c.in; len(rest) > 0; {
		// Setting a deadline is costly, so it moves only if the read may block, and not for every read.
		if c.Patience > 0 && len(rest) > c.br.Buffered() && time.Since(extended) > c.Patience/8 {
			extended = time.Now()
			_ = c.Net.SetReadDeadline(extended.Add(c.Patience)) // on a closed connection the read fails too
		}
		n, err := io.ReadAtLeast(c.br, rest, 1)
		if err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// LastSent returns the correlation id of the last request. Each request has the next one.
func (c *Conn) LastSent() int32 { return c.corr }

// AwaitResponse waits until a response begins to arrive. After a timeout the connection can still be used.
func (c *Conn) AwaitResponse() error {
	_, err := c.br.Peek(1)
	return err
}

// SwapBuffer gives the connection another read buffer, which may be nil. The last response then stays valid.
func (c *Conn) SwapBuffer(free []byte) { c.in = free }

// Receive reads the response to the request that was sent with the correlation id. The response's byte slices, and the
// strings of a Fetch response, are valid until the next Receive.
func (c *Conn) Receive(req kmsg.Request, corr int32) (kmsg.Response, error) {
	var head [4]byte
	if _, err := io.ReadFull(c.br, head[:]); err != nil {
		return nil, err
	}
	size := int(int32(binary.BigEndian.Uint32(head[:])))
	if size < 4 || size > c.bytesMax {
		return nil, fmt.Errorf("mq: broker's response has %d bytes, want 4 to %d", size, c.bytesMax)
	}

	if cap(c.in) < size {
		c.in = make([]byte, size+size/4) // the next may be a little longer
	}
	c.in = c.in[:size]
	if err := c.readBody(); err != nil {
		return nil, err
	}
	if got := int32(binary.BigEndian.Uint32(c.in)); got != corr {
		return nil, fmt.Errorf("mq: broker responded to request %d, want %d", got, corr)
	}

	body := c.in[4:]
	if c.fastDecoder != nil {
		if resp := c.fastDecoder.Response(req.Key(), req.GetVersion(), body); resp != nil {
			return resp, nil
		}
	}

	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	if resp.IsFlexible() && resp.Key() != int16(kmsg.ApiVersions) { // the header of ApiVersions never has tags
		rest, err := wire.SkipTags(body)
		if err != nil {
			return nil, fmt.Errorf("mq: header of broker's response: %w", err)
		}
		body = rest
	}

	decode := wire.Decode
	if resp.Key() == int16(kmsg.Fetch) {
		decode = wire.DecodeAlias // does not copy strings
	}
	if err := decode(resp, body); err != nil {
		return nil, fmt.Errorf("mq: broker's response: %w", err)
	}
	return resp, nil
}
