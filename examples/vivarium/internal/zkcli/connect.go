package zkcli

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

const (
	patience    = time.Second            // with servers of which none lets the client in
	patienceAsk = 100 * time.Millisecond // between two looks at that
	promptWait  = 250 * time.Millisecond // for a connection, so that the first prompt can say that there is one
)

// errInterrupted is why a command ends that Ctrl-C has ended.
var errInterrupted = errors.New("interrupted; a change that was on its way may be made all the same")

// connection is a session that may still be in the making.
type connection struct {
	ready  chan struct{} // closed when the two below are known
	client *zk.Client
	err    error
	stop   context.CancelFunc // gives up, if it is not ready

	net     *attempts
	servers int // of its connect string
}

// attempts is a network that counts connections which came to nothing or ended. As
// many as there are servers mean that all were tried.
type attempts struct {
	net.Dialer
	net.ListenConfig
	ended atomic.Int64
}

func (a *attempts) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := a.Dialer.DialContext(ctx, network, address)
	if err != nil {
		a.ended.Add(1)
		return nil, err
	}
	return &attempt{Conn: c, all: a}, nil
}

type attempt struct {
	net.Conn
	all    *attempts
	closed atomic.Bool
}

func (a *attempt) Close() error {
	if a.closed.CompareAndSwap(false, true) {
		a.all.ended.Add(1)
	}
	return a.Conn.Close()
}

// connect begins a session, and does not wait for it: see online. What it hears is
// told as a watcher of the session would.
func (sh *shell) connect(server string) error {
	servers, chroot, err := zk.ParseConnectString(server)
	if err != nil {
		return err
	}
	sh.close()
	ctx, cancel := context.WithCancel(sh.ctx) // zkCli goes on trying, too
	p := &connection{ready: make(chan struct{}), stop: cancel, net: new(attempts), servers: len(servers)}
	sh.session, sh.pending, sh.server = p, p, server
	told := make(chan struct{}, 1)
	cfg := zk.ClientConfig{
		Servers: servers, Chroot: chroot, SessionTimeout: sh.timeout, ReadOnly: sh.readOnly, SASL: sh.login, TLS: sh.tls, Network: p.net,
		OnState: func(s zk.State) {
			sh.onState(s)
			select {
			case told <- struct{}{}:
			default: // long known
			}
		},
	}
	go func() {
		defer cancel()
		defer close(p.ready)
		p.client, p.err = zk.Connect(ctx, cfg)
		if p.err == nil {
			select {
			case <-told: // it comes before what commands print
			case <-ctx.Done():
			}
		}
	}()
	return nil
}

// online waits until there is a session, at most as long as ctx.
func (sh *shell) online(ctx context.Context) error {
	if sh.pending == nil {
		return nil
	}
	select {
	case <-sh.pending.ready:
		return sh.adopt()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// adopt takes a connection that is ready. One that failed stays, and says why.
func (sh *shell) adopt() error {
	p := sh.pending
	if p == nil {
		return nil
	}
	select {
	case <-p.ready:
		if p.err == nil {
			sh.pending, sh.client = nil, p.client
		}
		return p.err
	default:
		return nil
	}
}

// connected says whether a server has let the client in, and still knows it.
func (p *connection) connected() bool {
	select {
	case <-p.ready:
		return p.err == nil && (p.client.State() == zk.StateConnected || p.client.State() == zk.StateReadOnly)
	default:
		return false
	}
}

// begin returns a context for one command. It ends with ErrConnectionLoss when no
// server lets the client in, which itself would go on trying, and with
// errInterrupted on Ctrl-C. One that walks has all the time that it needs, and a server
// that comes back within -timeout does not end it.
func (sh *shell) begin(walks bool) (context.Context, context.CancelFunc) {
	timed, cancel := context.WithTimeout(sh.ctx, sh.timeout)
	back := patience
	if walks {
		cancel()
		timed, back = sh.ctx, sh.timeout
	}
	ctx, end := context.WithCancelCause(timed)
	ignore := sh.onInterrupt(func() { end(errInterrupted) })
	if sh.session != nil {
		go sh.session.watch(ctx, sh.pending != nil, back, func() { end(zk.ErrConnectionLoss) })
	}
	return ctx, func() {
		ignore()
		end(nil)
		cancel()
	}
}

// onInterrupt says what Ctrl-C does until ignore is called.
func (sh *shell) onInterrupt(f func()) (ignore func()) {
	if sh.interruptible == nil {
		return func() {}
	}
	sh.interruptible(f)
	return func() { sh.interruptible(nil) }
}

// watch is a goroutine: it calls lost when all servers were tried in vain, since now
// or, for a new session, since its beginning. Once there was a connection it waits for
// the next one as long as back.
func (p *connection) watch(ctx context.Context, isNew bool, back time.Duration, lost func()) {
	before, began, most := p.net.ended.Load(), time.Now(), patience
	if isNew {
		before = 0
	}
	look := time.NewTicker(patienceAsk)
	defer look.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-look.C:
		}
		switch {
		case p.connected():
			before, began, most = p.net.ended.Load(), time.Now(), back
		case p.net.ended.Load()-before >= int64(p.servers) && time.Since(began) >= most:
			lost()
			return
		}
	}
}

// await waits for the first connection, at most for a time.
func (sh *shell) await(most time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(sh.ctx, most, zk.ErrConnectionLoss)
	defer cancel()
	defer sh.onInterrupt(cancel)()
	return at("", sh.online(ctx))
}

// close ends the session, if there is one.
func (sh *shell) close() {
	if p := sh.pending; p != nil {
		p.stop()
		<-p.ready
		sh.pending, sh.client = nil, p.client
	}
	sh.session = nil
	if sh.client == nil {
		return
	}
	c := sh.client
	sh.client = nil
	if s := c.State(); s == zk.StateConnecting {
		c.Abandon() // nobody is there who could end it
		return
	}
	if err := c.Close(); err != nil {
		sh.err.println(err.Error())
	}
}
