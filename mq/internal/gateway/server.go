package gateway

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/accepting"
	"github.com/vivarium-go/vivarium/mq"
)

// FarewellTimeout is how long the last bytes of a connection may take.
const FarewellTimeout = time.Second

// Server accepts connections, and counts their goroutines. All methods are safe for concurrent use.
type Server struct {
	protocol     string
	log          *slog.Logger
	admit        func(*PendingConn) (run func())
	loginLimiter *loginLimiter   // bounds the pending connections: those that have not logged in yet
	open         context.Context // ends when the server stops
	stop         context.CancelFunc
	serving      sync.WaitGroup // listeners and connections
	mu           sync.Mutex     // orders the stop and additions to serving

	started atomic.Pointer[accepting.Listener] // the listener of Start
}

// NewServer returns a server that stops when ctx ends. protocol is a name such as "MQTT", for the log.
//
// admit logs in each new connection, on a goroutine of its own. It must call the connection's Finish, which stops the
// login's timeout, and Leave, which frees its place in the limiter. It returns the function that serves the client and
// closes the connection, or nil if it has closed the connection itself.
func NewServer(ctx context.Context, protocol string, log *slog.Logger, limits *LimitLog, admit func(*PendingConn) (run func())) *Server {
	s := &Server{protocol: protocol, log: log, admit: admit, loginLimiter: newLoginLimiter(limits)}
	s.open, s.stop = context.WithCancel(ctx)
	return s
}

// Open returns a context that ends when the server stops.
func (s *Server) Open() context.Context { return s.open }

// Start is Serve in the background. It does nothing with a nil listener.
func (s *Server) Start(l net.Listener) {
	if l == nil {
		return
	}
	watched := accepting.Watch(l, s.log.With("gateway", s.protocol))
	s.started.Store(watched)
	s.serving.Go(func() { _ = s.serve(watched) })
}

// ListenerFault returns an mq.ErrNotServing if the listener of Start accepts no connections, and otherwise nil.
func (s *Server) ListenerFault() error {
	l := s.started.Load()
	if l == nil {
		return nil
	}
	if err := l.Fault(); err != nil {
		return fmt.Errorf("%w: %w", mq.ErrNotServing, err)
	}
	return nil
}

// Serve serves the clients of a listener until it is closed or the server stops, and closes it. After Stop it returns
// mq.ErrClosed.
func (s *Server) Serve(l net.Listener) error {
	if !s.begin() {
		_ = l.Close()
		return mq.ErrClosed
	}
	defer s.serving.Done()
	return s.serve(l)
}

func (s *Server) serve(l net.Listener) error {
	defer l.Close()
	defer context.AfterFunc(s.open, func() { _ = l.Close() })()
	err := accepting.Loop(s.open, l, s.startLogin, func(err error) {
		s.log.Warn("the "+s.protocol+" gateway cannot accept a connection", "err", err, "cure", accepting.DescriptorsCure)
	})
	if s.open.Err() != nil {
		return mq.ErrClosed
	}
	return err
}

// startLogin waits until the limiter admits a new connection, and then serves the connection in the background.
func (s *Server) startLogin(socket net.Conn) {
	pending := s.loginLimiter.enter(s.open, socket)
	if pending == nil {
		return
	}
	s.serving.Go(func() {
		if run := s.admit(pending); run != nil {
			s.serving.Go(run) // the login has grown this goroutine's stack, which an idle client would keep
		}
	})
}

// ServeConn serves one client, and returns when the connection is closed. from is nil if the socket tells its origin.
func (s *Server) ServeConn(socket net.Conn, from *Origin) {
	if !s.begin() {
		_ = socket.Close()
		return
	}
	defer s.serving.Done()
	if pending := s.loginLimiter.enter(s.open, socket); pending != nil {
		pending.from = from
		if run := s.admit(pending); run != nil {
			run()
		}
	}
}

// begin counts the caller in s.serving, unless the server has stopped.
func (s *Server) begin() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open.Err() != nil {
		return false
	}
	s.serving.Add(1)
	return true
}

// Stop closes the listeners, and the connections that have not logged in. The caller ends the others.
func (s *Server) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stop()
}

// Wait returns when all listeners and connections have ended. Stop must come first.
func (s *Server) Wait() { s.serving.Wait() }

// Names returns the address of a listener, which may be nil, and the gateway's label in the znodes of its clients. The
// label is the host's name and that address.
func Names(l net.Listener) (addr, name string) {
	if l != nil {
		addr = l.Addr().String()
	}
	host, _ := os.Hostname() // only a label
	return addr, strings.TrimSpace(host + " " + addr)
}

// HangUp closes a connection. TLS first writes an alert, which a peer that does not read would delay by 5 s.
func HangUp(c net.Conn) {
	if secure, ok := c.(*tls.Conn); ok {
		defer time.AfterFunc(FarewellTimeout, func() { _ = secure.NetConn().Close() }).Stop()
	}
	_ = c.Close()
}

// Linger follows the last write to a connection that may have unread input. Closing such a TCP connection resets it,
// and a client that is still writing would fail before it reads why. So Linger discards that input for a moment.
func Linger(c net.Conn) {
	if half, ok := c.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
		_ = c.SetReadDeadline(time.Now().Add(FarewellTimeout)) // if it fails, so does the read
		_, _ = io.Copy(io.Discard, c)
	}
}
