package networktest

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/failing"
	"github.com/vivarium-go/vivarium/zk"
)

// flawed is a network in memory that passes its new connections and listeners through functions, which may be nil.
type flawed struct {
	Network
	dialed    func(context.Context, net.Conn) net.Conn
	listening func(context.Context, net.Listener) net.Listener
}

func (n flawed) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil || n.dialed == nil {
		return c, err
	}
	return n.dialed(ctx, c), nil
}

func (n flawed) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	if err != nil || n.listening == nil {
		return l, err
	}
	return n.listening(ctx, l), nil
}

// halfClosing is a connection whose Close ends none of its own calls, as a multiplexer's stream may be.
type halfClosing struct{ net.Conn }

func (halfClosing) Close() error { return nil }

// messageConn drops what a read leaves of the bytes that have arrived, as a careless WebSocket adapter does.
type messageConn struct{ net.Conn }

func (c messageConn) Read(p []byte) (int, error) {
	message := make([]byte, 64<<10)
	n, err := c.Conn.Read(message)
	return copy(p, message[:n]), err
}

// halfDuplex is a connection with one lock for reads and writes.
type halfDuplex struct {
	net.Conn
	lock chan struct{}
}

func (c halfDuplex) Read(p []byte) (int, error) {
	c.lock <- struct{}{}
	defer func() { <-c.lock }()
	return c.Conn.Read(p)
}

func (c halfDuplex) Write(p []byte) (int, error) {
	c.lock <- struct{}{}
	defer func() { <-c.lock }()
	return c.Conn.Write(p)
}

// wrapping is a listener that passes its connections through a function.
type wrapping struct {
	net.Listener
	wrap func(net.Conn) net.Conn
}

func (l wrapping) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.wrap(c), nil
}

func TestRulesFindPlantedFaults(t *testing.T) {
	endsWithDial := flawed{dialed: func(ctx context.Context, c net.Conn) net.Conn {
		context.AfterFunc(ctx, func() { _ = c.Close() })
		return c
	}}
	keepsDeadline := flawed{dialed: func(ctx context.Context, c net.Conn) net.Conn {
		deadline, _ := ctx.Deadline()
		_ = c.SetDeadline(deadline)
		return c
	}}
	endsWithListen := flawed{listening: func(ctx context.Context, l net.Listener) net.Listener {
		context.AfterFunc(ctx, func() { _ = l.Close() })
		return l
	}}
	closesHalf := flawed{dialed: func(_ context.Context, c net.Conn) net.Conn { return halfClosing{c} }}
	oneLock := flawed{dialed: func(_ context.Context, c net.Conn) net.Conn { return halfDuplex{c, make(chan struct{}, 1)} }}
	dropsRest := flawed{listening: func(_ context.Context, l net.Listener) net.Listener {
		return wrapping{l, func(c net.Conn) net.Conn { return messageConn{c} }}
	}}

	for _, c := range []struct {
		rule    string
		network flawed
		want    string
	}{
		{"ConnOutlivesContext", endsWithDial, "unexpected error"},
		{"ConnOutlivesContext", keepsDeadline, "timeout"},
		{"Ensemble", endsWithDial, "still blocks"},
		{"ListenerOutlivesContext", endsWithListen, "refused"},
		{"OwnClose", closesHalf, "still blocks"},
		{"PendingCalls", closesHalf, "still blocks"},
		{"Duplex", oneLock, "still blocks"},
		{"Buffers", dropsRest, "still blocks"},
	} {
		t.Run(c.rule, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := rules[slices.IndexFunc(rules, func(r rule) bool { return r.name == c.rule })]
				require.NoError(t, r.check(t.Context(), zk.NewMemoryNetwork(), "a"))
				c.network.Network = zk.NewMemoryNetwork()
				require.ErrorContains(t, r.check(t.Context(), c.network, "a"), c.want)
				time.Sleep(time.Minute) // a rule that was left behind ends
			})
		})
	}
}

// pipes is a network of net.Pipe with one listener, which has no backlog.
type pipes struct {
	net.Listener
	accepted chan net.Conn
}

func (p pipes) Listen(context.Context, string, string) (net.Listener, error) { return p, nil }

func (p pipes) DialContext(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	p.accepted <- far
	return near, nil
}

func (p pipes) Accept() (net.Conn, error) { return <-p.accepted, nil }
func (pipes) Addr() net.Addr              { return &net.TCPAddr{Port: 1} }
func (pipes) Close() error                { return nil }

func TestUnbufferedWritesEndTheSuite(t *testing.T) {
	output := failing.Output(t, func() { Test(t, pipes{accepted: make(chan net.Conn)}, "a") })
	require.Contains(t, output, "net.Pipe lacks")
	require.NotContains(t, output, "RoundTrip")
}

// lazyConn takes long for its first write, as a tunnel does that connects only then.
type lazyConn struct {
	net.Conn
	connected *bool
}

func (c lazyConn) Write(p []byte) (int, error) {
	if !*c.connected {
		time.Sleep(5 * time.Second)
		*c.connected = true
	}
	return c.Conn.Write(p)
}

func TestSlowFirstWriteIsNoMissingBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lazy := flawed{Network: zk.NewMemoryNetwork(), dialed: func(_ context.Context, c net.Conn) net.Conn { return lazyConn{c, new(bool)} }}
		require.NoError(t, rule{test: writesAreBuffered}.check(t.Context(), lazy, "a"))
	})
}

// ownErrors is a network whose failed dials wrap no errno.
type ownErrors struct{ Network }

func (n ownErrors) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Err: io.ErrUnexpectedEOF}
	}
	return c, nil
}

func TestRefusalWithoutItsErrnoIsOnlyAHint(t *testing.T) {
	r := rule{test: refused}
	require.NoError(t, r.check(t.Context(), zk.NewMemoryNetwork(), "a"))
	h, isHint := errors.AsType[hint](r.check(t.Context(), ownErrors{zk.NewMemoryNetwork()}, "a"))
	require.True(t, isHint)
	require.ErrorContains(t, h, "syscall.ECONNREFUSED")
}
