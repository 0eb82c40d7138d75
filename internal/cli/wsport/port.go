package wsport

import (
	"bufio"
	"context"
	"crypto/fips140"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
)

const (
	// upgradeTimeout is how long a connection has for its TLS handshake, and for its HTTP request.
	upgradeTimeout = 10 * time.Second
	headerBytesMax = 32 << 10
	// closeTimeout is how long the last messages and the closing handshake may take.
	closeTimeout = time.Second
)

// Gateway is an MQTT or STOMP gateway, which serves a connection after its upgrade to WebSocket.
type Gateway interface {
	ServeUpgraded(net.Conn, *http.Request)
}

// Config describes a Port.
type Config struct {
	Protocol *Protocol
	Gateway  Gateway
	TLS      *tls.Config // nil: none
	Origins  []string    // results of ParseOrigin: the sites whose pages may connect
	Logger   *slog.Logger
}

// Port is an HTTP server that upgrades the requests for any path.
type Port struct {
	cfg     Config
	server  *http.Server
	stopLog func()
	serving sync.WaitGroup // the listener and the WebSockets

	mu struct {
		sync.Mutex
		closed bool
	}
}

// Serve serves a listener in the background, until Close.
func Serve(l net.Listener, cfg Config) *Port {
	p := &Port{cfg: cfg}
	p.cfg.Logger, p.stopLog = loglimit.Wrap(cfg.Logger.With("protocol", cfg.Protocol.name))
	p.server = &http.Server{
		Handler: http.HandlerFunc(p.upgrade), ConnContext: newArrivals().add,
		ReadTimeout: upgradeTimeout, WriteTimeout: upgradeTimeout, MaxHeaderBytes: headerBytesMax,
		ErrorLog: log.New(serverLog{p.cfg.Logger}, "", 0),
	}
	p.server.SetKeepAlivesEnabled(false)
	if cfg.TLS != nil {
		l = tls.NewListener(l, cfg.TLS)
	}
	p.serving.Go(func() { _ = p.server.Serve(l) }) // it ends with Close
	return p
}

// serverLog logs all lines of the HTTP server under one message, so that they are rate-limited together.
type serverLog struct{ log *slog.Logger }

func (l serverLog) Write(line []byte) (int, error) {
	l.log.Info("a connection to the WebSocket port has failed", "err", strings.TrimSpace(string(line)))
	return len(line), nil
}

// Close closes the listener, and waits for the WebSockets to send their last messages. The caller ends the gateway
// first, which ends its clients. Close is idempotent.
func (p *Port) Close() {
	p.mu.Lock()
	p.mu.closed = true
	p.mu.Unlock()

	_ = p.server.Close() // the listener may be closed already
	p.serving.Wait()
	p.stopLog()
}

// begin counts the caller in p.serving, unless the port is closed.
func (p *Port) begin() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.closed {
		p.serving.Add(1)
	}
	return !p.mu.closed
}

func (p *Port) upgrade(w http.ResponseWriter, r *http.Request) {
	if !allowsOrigin(r, p.cfg.Origins) {
		cure := "name the site in -" + p.cfg.Protocol.name + "-ws-origin"
		p.cfg.Logger.Warn("the WebSocket port refuses the page of another site",
			"origin", fmt.Sprintf("%.256s", r.Header.Get("Origin")), "remote", r.RemoteAddr, "cure", cure)
		http.Error(w, "pages of this origin may not connect: "+cure, http.StatusForbidden)
		return
	}
	if !p.begin() {
		http.Error(w, "the gateway is shutting down", http.StatusServiceUnavailable)
		return
	}
	defer p.serving.Done()

	// allowsOrigin replaces the library's check, which trusts any site that points its own name at this port.
	options := &websocket.AcceptOptions{Subprotocols: p.cfg.Protocol.subprotocols, InsecureSkipVerify: true}
	var socket *websocket.Conn
	var err error
	// The handshake hashes the client's key with SHA-1, which protects nothing (RFC 6455, section 10.8).
	fips140.WithoutEnforcement(func() { socket, err = websocket.Accept(w, r, options) })
	if err != nil {
		return // Accept has responded
	}
	socket.SetReadLimit(-1) // no message is held here, and the gateway bounds its packets
	p.relay(socket, r)
}

// relay connects a WebSocket to the gateway, and returns when both have ended.
//
// The gateway gets one end of a pipe, and two goroutines copy between the other end and the WebSocket. The arrival is
// the accepted connection underneath. Until markSpoken is called, the port may close it to admit newer connections.
func (p *Port) relay(socket *websocket.Conn, r *http.Request) {
	ctx := context.Background() // closing the connection ends all calls
	arrival := arrivalOf(r)
	gatewayEnd, ownEnd := net.Pipe()

	var copying sync.WaitGroup
	copying.Go(func() {
		defer ownEnd.Close()
		receive(ctx, socket, ownEnd, arrival.markSpoken)
	})
	copying.Go(func() {
		out := bufio.NewReaderSize(ownEnd, bufferBytes)
		for p.cfg.Protocol.send(ctx, socket, out) == nil {
		}
		_, _ = io.Copy(io.Discard, out) // the gateway may still be reading what a departed client has sent
		_ = socket.Close(websocket.StatusNormalClosure, "")
	})

	p.cfg.Gateway.ServeUpgraded(gatewayEnd, r)
	_ = gatewayEnd.Close()
	defer time.AfterFunc(closeTimeout, arrival.hangUp).Stop() // bounds the wait below
	copying.Wait()
}

// receive copies the client's messages, of text or bytes, until either side fails. Their boundaries mean nothing.
// It calls taken when the gateway has read one.
func receive(ctx context.Context, socket *websocket.Conn, gateway io.Writer, taken func()) {
	buffer := make([]byte, bufferBytes)
	for {
		_, message, err := socket.Reader(ctx)
		if err != nil {
			return
		}
		n, err := io.CopyBuffer(gateway, message, buffer)
		if err != nil {
			return
		}
		if n > 0 {
			taken()
		}
	}
}
