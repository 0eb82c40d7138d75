package zkcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/zk"
)

// Like zkCli.sh, the shell connects in the background and accepts commands meanwhile. The client retries forever, but a
// command must fail when no server is reachable. So the shell counts the connections that have ended, and cancels a
// command once every server has been tried and a grace period has passed.
//
// The shell is in one of three states. It is closed if shell.session is nil. connect makes it connecting, with
// shell.pending set. Once the handshake has succeeded, the next command or prompt makes it open: adoptPendingClient
// clears shell.pending and sets shell.client. The client then reconnects by itself.

const (
	connectGrace      = time.Second             // how long a command waits while no server accepts the client
	connectNotice     = 1500 * time.Millisecond // a wait that is longer than this is reported
	connectPollPeriod = 100 * time.Millisecond  // how often the connection is checked
	promptWait        = 250 * time.Millisecond  // how long the first prompt waits to show CONNECTED
)

// errInterrupted is the error of a command that Ctrl-C has ended.
var errInterrupted = errors.New("interrupted; a change that was in flight may still be applied")

// connection is a session that may still be connecting.
type connection struct {
	ready  chan struct{} // closed once client and err are set
	client *zk.Client
	err    error
	stop   context.CancelFunc // abandons connecting

	net     *countingNetwork
	servers int // how many the connect string lists
	failure lastFailure
	// accepted counts the successful handshakes, since a connection may begin and end between two polls.
	accepted atomic.Int64
}

// lastFailure is a log handler that keeps the last error which the client has logged.
type lastFailure struct{ err atomic.Pointer[error] }

func (*lastFailure) Enabled(context.Context, slog.Level) bool { return true }
func (l *lastFailure) WithAttrs([]slog.Attr) slog.Handler     { return l }
func (l *lastFailure) WithGroup(string) slog.Handler          { return l }

func (l *lastFailure) Handle(_ context.Context, r slog.Record) error {
	for a := range r.Attrs {
		if err, ok := a.Value.Any().(error); ok {
			l.err.Store(&err)
		}
	}
	return nil
}

// errNoResponse stands for the failure of an attempt that has not ended yet.
var errNoResponse = errors.New("no response")

func (l *lastFailure) load() error { return *cmp.Or(l.err.Load(), &errNoResponse) }

// countingNetwork counts failed dials and closed connections. Once the count has grown by the number of servers, all
// servers have been tried.
type countingNetwork struct {
	net.Dialer
	net.ListenConfig
	ended atomic.Int64
}

func (n *countingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Dialer.DialContext(ctx, network, address)
	if err != nil {
		n.ended.Add(1)
		return nil, err
	}
	return &countedConn{Conn: c, network: n}, nil
}

type countedConn struct {
	net.Conn
	network *countingNetwork
	closed  atomic.Bool
}

func (c *countedConn) Close() error {
	if c.closed.CompareAndSwap(false, true) {
		c.network.ended.Add(1)
	}
	return c.Conn.Close()
}

// connect starts a session without waiting for it; see awaitSession. The session's state changes are printed as events.
func (sh *shell) connect(server string) error {
	servers, chroot, err := zk.ParseConnectString(server)
	if err != nil {
		return err
	}

	sh.close()
	ctx, cancel := context.WithCancel(sh.ctx) // no timeout: zkCli keeps trying too
	p := &connection{ready: make(chan struct{}), stop: cancel, net: new(countingNetwork), servers: len(servers)}
	sh.session = p
	sh.pending = p
	sh.server = server
	statePrinted := make(chan struct{}, 1)
	cfg := zk.ClientConfig{
		Servers: servers, Chroot: chroot, SessionTimeout: sh.timeout, ReadOnly: sh.readOnly, SASL: sh.login, TLS: sh.tls, Network: p.net,
		Logger: slog.New(&p.failure),
		OnState: func(s zk.State) {
			if s == zk.StateConnected || s == zk.StateReadOnly {
				p.accepted.Add(1)
			}
			sh.onState(s)
			wake.Up(statePrinted) // only the first state is awaited
		},
	}

	go func() {
		defer cancel()
		defer close(p.ready)
		p.client, p.err = zk.Connect(ctx, cfg)
		if p.err == nil {
			select {
			case <-statePrinted: // the event is printed before any command's output
			case <-ctx.Done():
			}
		}
	}()
	return nil
}

// awaitSession waits until there is a session, or ctx ends. If that takes long, or a server has rejected the handshake,
// standard error says why.
func (sh *shell) awaitSession(ctx context.Context) error {
	if sh.pending == nil {
		return nil
	}
	slow := time.After(connectNotice)
	for {
		select {
		case <-sh.pending.ready:
			return sh.adoptPendingClient()
		case <-slow:
			sh.stderr.println(fmt.Sprintf("still connecting to %s: %v", sh.server, sh.pending.failure.load()))
		case <-ctx.Done():
			err := sh.pending.failure.load()
			op, isNetError := errors.AsType[*net.OpError](err)
			dialFailed := isNetError && op.Op == "dial"
			if err != errNoResponse && !dialFailed { // a server was reached, and has rejected the client
				sh.stderr.println(fmt.Sprintf("cannot connect to %s: %v", sh.server, err))
			}
			return context.Cause(ctx)
		}
	}
}

// adoptPendingClient makes the pending connection the shell's client if it is ready. A failed one stays pending, and
// its error is returned.
func (sh *shell) adoptPendingClient() error {
	p := sh.pending
	if p == nil {
		return nil
	}
	select {
	case <-p.ready:
		if p.err != nil {
			return p.err
		}
		sh.pending = nil
		sh.client = p.client
		return nil
	default:
		return nil
	}
}

// connected reports whether the session has a connection to a server.
func (p *connection) connected() bool {
	select {
	case <-p.ready:
		return p.err == nil && (p.client.State() == zk.StateConnected || p.client.State() == zk.StateReadOnly)
	default:
		return false
	}
}

// commandContext returns the context of one command. It ends with ErrConnectionLoss when no server accepts the client,
// which would otherwise retry forever, and with errInterrupted on Ctrl-C. A recursive command has no deadline, and
// survives a lost connection that comes back within -timeout.
func (sh *shell) commandContext(recursive bool) (context.Context, context.CancelFunc) {
	parent := sh.ctx
	cancel := func() {}
	reconnectGrace := sh.timeout
	if !recursive {
		parent, cancel = context.WithTimeout(sh.ctx, sh.timeout)
		reconnectGrace = connectGrace
	}

	ctx, end := context.WithCancelCause(parent)
	removeHandler := sh.onInterrupt(func() { end(errInterrupted) })
	if sh.session != nil {
		go sh.session.watchForLoss(ctx, sh.pending != nil, reconnectGrace, func() { end(zk.ErrConnectionLoss) })
	}
	return ctx, func() {
		removeHandler()
		end(nil)
		cancel()
	}
}

// onInterrupt makes Ctrl-C call f until removeHandler is called.
func (sh *shell) onInterrupt(f func()) (removeHandler func()) {
	if sh.setInterruptHandler == nil {
		return func() {}
	}
	sh.setInterruptHandler(f)
	return func() { sh.setInterruptHandler(nil) }
}

// watchForLoss calls lost once all servers have been tried in vain and a grace period has passed. Both count from the
// call, and again from each poll that finds that the session has been connected. The grace period is connectGrace until
// the session has been connected during the call, and then reconnectGrace.
func (p *connection) watchForLoss(ctx context.Context, isPending bool, reconnectGrace time.Duration, lost func()) {
	endedBefore := p.net.ended.Load()
	graceBegan := time.Now()
	acceptedBefore := p.accepted.Load()
	if isPending { // the attempts before the call count too
		endedBefore = 0
		acceptedBefore = 0
	}
	grace := connectGrace
	if p.connected() {
		grace = reconnectGrace
	}

	ticker := time.NewTicker(connectPollPeriod)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		allTried := p.net.ended.Load()-endedBefore >= int64(p.servers)
		accepted := p.accepted.Load()
		switch {
		case p.connected() || accepted > acceptedBefore:
			acceptedBefore = accepted
			endedBefore = p.net.ended.Load()
			graceBegan = time.Now()
			grace = reconnectGrace
		case allTried && time.Since(graceBegan) >= grace:
			lost()
			return
		}
	}
}

// awaitFirstConnection waits for the first connection, for at most the given time.
func (sh *shell) awaitFirstConnection(timeout time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(sh.ctx, timeout, zk.ErrConnectionLoss)
	defer cancel()
	removeHandler := sh.onInterrupt(cancel)
	defer removeHandler()
	return withPath("", sh.awaitSession(ctx))
}

// close ends the session, if there is one.
func (sh *shell) close() {
	if p := sh.pending; p != nil {
		p.stop()
		<-p.ready
		sh.pending = nil
		sh.client = p.client // it may have connected meanwhile, and is then closed below
	}

	sh.session = nil
	if sh.client == nil {
		return
	}
	c := sh.client
	sh.client = nil
	if c.State() == zk.StateConnecting {
		c.Abandon() // no server is reachable to close the session
		return
	}
	if err := c.Close(); err != nil {
		sh.stderr.println(err.Error())
	}
}
