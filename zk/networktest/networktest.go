// Package networktest is a conformance test suite for a custom Network. It tests the behaviour that the servers,
// brokers and clients of zk and mq rely on, and a failing rule explains why it is needed. See [the page on transports].
//
// [the page on transports]: https://github.com/vivarium-go/vivarium/blob/main/zk/docs/guides/transports.md
package networktest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// ruleTimeMax is the time limit of each rule. A transport that breaks a rule often blocks instead of failing.
const ruleTimeMax = 20 * time.Second

// Network is what is tested; zk.Network and mq.Network have the same methods.
type Network interface {
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// Test runs every rule on n as a subtest, listening on port 0 of host. It accepts a connection only after its dial has
// returned, so a listener needs a backlog. A rule fails if it takes more than 20 s. The last rule runs three servers in
// memory, without TLS.
//
// If writes have no buffer, as with net.Pipe, Test fails within seconds and skips the other rules, most of which would
// block. If a refused dial does not wrap syscall.ECONNREFUSED, Test passes, and logs a hint that go test -v shows.
func Test(t *testing.T, n Network, host string) {
	for _, r := range rules {
		var err error
		t.Run(r.name, func(t *testing.T) {
			t.Log(r.why)
			err = r.check(t.Context(), n, host)
			if h, isHint := errors.AsType[hint](err); isHint {
				t.Log("hint:", h)
			} else if err != nil {
				t.Error(err)
			}
		})
		if errors.Is(err, errUnbuffered) {
			return
		}
	}
}

// hint is the result of a rule that a transport keeps, but at a price. A rule that gives one has no other failure.
type hint string

func (h hint) Error() string { return string(h) }

type rule struct {
	name string
	why  string
	test func(*fixture)
}

// check runs the rule on a goroutine of its own, which it leaves behind if the transport blocks it for good.
func (r rule) check(ctx context.Context, n Network, host string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	f := &fixture{ctx: ctx, net: n, address: net.JoinHostPort(host, "0")}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer f.closeAll()
		r.test(f)
	}()

	select {
	case <-done:
		return f.err()
	case <-time.After(ruleTimeMax):
		defer func() { go f.closeAll() }() // may unblock the rule, whose further failures say nothing
		return errors.Join(f.err(), fmt.Errorf("a call on the transport still blocks after %v", ruleTimeMax))
	}
}

// fixture is one run of a rule. It stands in for a testing.T, which a rule that is left behind must not use.
type fixture struct {
	ctx     context.Context
	net     Network
	address string

	mu       sync.Mutex
	failures []error
	opened   []io.Closer
}

// Errorf implements require.TestingT.
func (f *fixture) Errorf(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failures = append(f.failures, fmt.Errorf(format, args...))
}

// FailNow implements require.TestingT. It ends the calling goroutine.
func (f *fixture) FailNow() { runtime.Goexit() }

func (f *fixture) err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return errors.Join(f.failures...)
}

func (f *fixture) closeAtEnd(c io.Closer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.opened = append(f.opened, c)
}

func (f *fixture) closeAll() {
	f.mu.Lock()
	opened := f.opened
	f.opened = nil
	f.mu.Unlock()
	for _, c := range slices.Backward(opened) {
		_ = c.Close() // the rule may have closed it
	}
}

func (f *fixture) listen(ctx context.Context, address string) net.Listener {
	l, err := f.net.Listen(ctx, "tcp", address)
	require.NoError(f, err)
	f.closeAtEnd(l)
	return l
}

// connect returns both ends of a new connection to l. near has dialed with ctx.
func (f *fixture) connect(ctx context.Context, l net.Listener) (near, far net.Conn) {
	near, err := f.net.DialContext(ctx, "tcp", l.Addr().String())
	require.NoError(f, err)
	f.closeAtEnd(near)
	far, err = l.Accept()
	require.NoError(f, err)
	f.closeAtEnd(far)
	return near, far
}

func (f *fixture) pair() (near, far net.Conn) { return f.connect(f.ctx, f.listen(f.ctx, f.address)) }

// exchange requires that a byte passes each way.
func (f *fixture) exchange(near, far net.Conn) {
	for _, way := range [][2]net.Conn{{far, near}, {near, far}} {
		_, err := way[0].Write([]byte("x"))
		require.NoError(f, err)
		_, err = io.ReadFull(way[1], make([]byte, 1))
		require.NoError(f, err)
	}
}

// settleTime is given to something that the transport does in the background, or to a call that is meant to block. If
// it is too short on a busy machine, a rule tests less, but does not fail.
const settleTime = 50 * time.Millisecond

// begin starts a call that is meant to block, and returns a function that waits for its error.
func begin(call func() error) (wait func() error) {
	result := make(chan error, 1)
	go func() { result <- call() }()
	time.Sleep(settleTime)
	return func() error { return <-result }
}

func beginRead(c net.Conn) (wait func() error) {
	return begin(func() error {
		_, err := c.Read(make([]byte, 1))
		return err
	})
}

// beginFlood writes until that fails. It returns nil instead of an error once it has written 1 GB.
func beginFlood(c net.Conn) (wait func() error) {
	return begin(func() error {
		chunk := make([]byte, 1<<20)
		for range 1000 {
			if _, err := c.Write(chunk); err != nil {
				return err
			}
		}
		return nil
	})
}
