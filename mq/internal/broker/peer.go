package broker

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/tlsconn"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

const (
	// peerDialTimeout bounds connecting to another broker.
	peerDialTimeout = 3 * time.Second
	// peerResponseSlack is added to what a replica fetch may ask for when its response's size is checked.
	peerResponseSlack = 4 << 20
)

// peerConn is a connection to another broker. One goroutine uses it at a time, except close.
type peerConn struct {
	nc       net.Conn
	br       *bufio.Reader // of nc
	format   *kmsg.RequestFormatter
	corr     int32
	out      []byte
	in       []byte
	bytesMax int

	login   *sasl.Client
	renewAt time.Time // from then on a request waits for another login; zero: never
}

// peerNetwork is a Network with what a broker shows to the others; nil for what their listener does not ask for.
type peerNetwork struct {
	brokercfg.Network
	tls   *tls.Config
	login *sasl.Client
	// refused is told when one broker does not accept the other: trying again, as callers do, will not help.
	refused func(addr string, err error)
}

// dialPeer connects to another broker, and over a peerNetwork authenticates.
func dialPeer(ctx context.Context, nw brokercfg.Network, addr, clientID string, bytesMax int) (*peerConn, error) {
	ctx, cancel := context.WithTimeout(ctx, peerDialTimeout)
	defer cancel()
	nc, err := nw.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	c := &peerConn{nc: nc, br: bufio.NewReader(nc), format: kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID)), bytesMax: bytesMax}
	secured, ok := nw.(*peerNetwork)
	if !ok {
		return c, nil
	}
	if secured.tls != nil {
		c.nc, err = tlsconn.Client(ctx, nc, addr, secured.tls)
		c.br.Reset(c.nc)
	}
	if c.login = secured.login; err == nil && c.login != nil {
		err = c.logIn(ctx)
	}
	if err != nil {
		if _, refused := errors.AsType[*sasl.RefusedError](err); refused || tlsconn.Refused(err) {
			secured.refused(addr, err)
		}
		_ = nc.Close()
		return nil, handshakeError{err}
	}
	return c, nil
}

// handshakeError is a failure after the other broker has accepted the connection. A refused connection in it is another server's, such as a token's issuer.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

// logIn logs in, for the first time or again.
func (c *peerConn) logIn(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, peerDialTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, c.close)()
	c.renewAt = time.Time{}
	c.renewAt, err = c.login.LogIn(ctx, c.ask)
	return err
}

// ask sends a request and returns its answer.
func (c *peerConn) ask(req kmsg.Request) (kmsg.Response, error) {
	if err := c.send(req); err != nil {
		return nil, err
	}
	return c.receive(req, c.corr)
}

func (c *peerConn) close() { _ = c.nc.Close() }

// send writes a request. If the session is about to end, it logs in again first, which reads; but not for ApiVersions, the only request
// that is sent while an answer is awaited or in use.
func (c *peerConn) send(req kmsg.Request) error {
	if !c.renewAt.IsZero() && req.Key() != int16(kmsg.ApiVersions) && time.Now().After(c.renewAt) {
		if err := c.logIn(context.Background()); err != nil {
			return err
		}
	}
	c.corr++
	c.out = c.format.AppendRequest(c.out[:0], req, c.corr)
	_, err := c.nc.Write(c.out)
	return err
}

// receive reads the response of the request sent with the correlation id. Its byte slices, and strings of a fetch, are valid until the next
// receive.
func (c *peerConn) receive(req kmsg.Request, corr int32) (kmsg.Response, error) {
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
	if _, err := io.ReadFull(c.br, c.in); err != nil {
		return nil, err
	}
	if got := int32(binary.BigEndian.Uint32(c.in)); got != corr {
		return nil, fmt.Errorf("mq: broker answered request %d, want %d", got, corr)
	}
	body := c.in[4:]
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	if resp.IsFlexible() && resp.Key() != int16(kmsg.ApiVersions) {
		rest, err := wire.SkipTags(body)
		if err != nil {
			return nil, fmt.Errorf("mq: header of broker's response: %w", err)
		}
		body = rest
	}
	decode := wire.Decode
	if resp.Key() == int16(kmsg.Fetch) {
		decode = wire.DecodeAlias
	}
	if err := decode(resp, body); err != nil {
		return nil, fmt.Errorf("mq: broker's response: %w", err)
	}
	return resp, nil
}

// forwardClientID tells controllers of releases without envelopes not to forward a request again. It means nothing to this release.
const forwardClientID = "vivarium-forward"

// askController is askPeer, in an envelope if the controller knows them.
func askController(ctx context.Context, nw brokercfg.Network, addr string, req kmsg.Request, envelopes bool) (kmsg.Response, error) {
	if !envelopes {
		return askPeer(ctx, nw, addr, req)
	}
	sealed, err := askPeer(ctx, nw, addr, backend.Seal(req))
	if err != nil {
		return nil, err
	}
	return backend.Unseal(req, sealed)
}

// askPeer sends one request on a connection of its own, and returns the answer. Once the request may have arrived, errors are
// backend.ErrAnswerLost.
func askPeer(ctx context.Context, nw brokercfg.Network, addr string, req kmsg.Request) (kmsg.Response, error) {
	c, err := dialPeer(ctx, nw, addr, forwardClientID, 64<<20)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, c.close)
	defer stop()
	defer c.close()
	resp, err := c.ask(req)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", backend.ErrAnswerLost, err)
	}
	return resp, nil
}

// hostPort joins a host and a port.
func hostPort(host string, port int32) string { return net.JoinHostPort(host, strconv.Itoa(int(port))) }
