package networktest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/zk"
)

var rules = []rule{
	{"WritesAreBuffered", "a small write returns before the other end reads: both ends of a connection may write first", writesAreBuffered},
	{"RoundTrip", "bytes arrive in order, in both directions", roundTrip},
	{"BulkAndBackpressure", "a stream larger than any buffer arrives whole while its reader keeps up", bulk},
	{"FreePorts", "port 0 picks different free ports, and Addr tells which: servers advertise it", freePorts},
	{"AddressInUse", "two servers on one address is a configuration error that must be seen", addressInUse},
	{"Refused", "a dead server is told from a silent one at once", refused},
	{"DialHonoursContext", "connecting never outlives its caller", dialContext},
	{"ConnOutlivesContext", "a dial's context ends as soon as the dial has returned, and the connection stays open", connOutlivesContext},
	{"ListenerOutlivesContext", "the context of Listen bounds only a server's start", listenerOutlivesContext},
	{"ConnOutlivesListener", "a server that shuts down closes its listener first, and then sends its last responses", connOutlivesListener},
	{"Restart", "a server that starts again at its address is reached there", restart},
	{"AcceptEnds", "closing a listener ends Accept with net.ErrClosed: how servers stop", acceptEnds},
	{"EOFAfterData", "what was written before a close is read before io.EOF", eofAfterData},
	{"OwnClose", "after Close every call fails with net.ErrClosed, pending ones too", ownClose},
	{"PeerGone", "writing to a closed peer fails sooner or later", peerGone},
	{"ReadDeadline", "a deadline ends a pending read with a timeout, and can be moved", readDeadline},
	{"WriteDeadline", "a deadline ends a write that nobody reads", writeDeadline},
	{"AtomicWrites", "concurrent writes do not mix: a frame is one Write", atomicWrites},
	{"PendingCalls", "another goroutine ends a blocked read or write, by a deadline or by Close: how servers stop", pendingCalls},
	{"Duplex", "a write that blocks delays no read of the same connection, and no other connection: heartbeats continue", duplex},
	{"Buffers", "a read may take a part of a write, and the writer reuses its buffer at once", buffers},
	{"Ensemble", "three servers elect a leader, serve a client, and take a restarted one back", ensemble},
}

var errUnbuffered = errors.New("a write of one byte blocks until the other end reads it: " +
	"connections need a buffer in each direction, which net.Pipe lacks")

// writesAreBuffered accepts during the dial, since a transport without buffers often has no backlog either.
func writesAreBuffered(f *fixture) {
	l := f.listen(f.ctx, f.address)
	var far net.Conn
	accept := begin(func() (err error) {
		far, err = l.Accept()
		return err
	})
	near, err := f.net.DialContext(f.ctx, "tcp", l.Addr().String())
	require.NoError(f, err)
	f.closeAtEnd(near)
	require.NoError(f, accept())
	f.closeAtEnd(far)

	for _, way := range [][2]net.Conn{{near, far}, {far, near}} {
		// One slow write proves nothing: the machine may be busy, or the transport may connect at its first use.
		firstWaited := f.writeAwaitsRead(way[0], way[1])
		if firstWaited && f.writeAwaitsRead(way[0], way[1]) {
			f.Errorf("%w", errUnbuffered)
			return
		}
	}
}

// writeAwaitsRead passes a byte, and reports whether its write had not returned after a second without a reader.
func (f *fixture) writeAwaitsRead(from, to net.Conn) (blocked bool) {
	var err error
	written := make(chan struct{})
	go func() {
		defer close(written)
		_, err = from.Write([]byte("x"))
	}()
	select {
	case <-written:
		require.NoError(f, err)
	case <-time.After(time.Second):
		blocked = true
	}

	_, readErr := io.ReadFull(to, make([]byte, 1))
	require.NoError(f, readErr)
	<-written
	require.NoError(f, err)
	return blocked
}

func roundTrip(f *fixture) {
	near, far := f.pair()
	require.Equal(f, near.LocalAddr().String(), far.RemoteAddr().String())
	for _, way := range [][2]net.Conn{{near, far}, {far, near}} {
		for _, text := range []string{"a", "bcd", ""} {
			n, err := way[0].Write([]byte(text))
			require.NoError(f, err)
			require.Equal(f, len(text), n)
		}
		got := make([]byte, 4)
		_, err := io.ReadFull(way[1], got)
		require.NoError(f, err)
		require.Equal(f, "abcd", string(got))
	}
}

func bulk(f *fixture) {
	near, far := f.pair()
	sent := make([]byte, 8<<20)
	for i := range sent {
		sent[i] = byte(i * 7 >> 3)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := near.Write(sent); err != nil {
			f.Errorf("write: %v", err)
			return
		}
		if err := near.Close(); err != nil {
			f.Errorf("write: %v", err)
		}
	})
	got, err := io.ReadAll(far)
	wg.Wait()
	require.NoError(f, err)
	require.True(f, bytes.Equal(sent, got))
}

func freePorts(f *fixture) {
	a := f.listen(f.ctx, f.address)
	b := f.listen(f.ctx, f.address)
	require.NotEqual(f, a.Addr().String(), b.Addr().String())
	_, port, err := net.SplitHostPort(a.Addr().String())
	require.NoError(f, err)
	require.NotEqual(f, "0", port)
}

func addressInUse(f *fixture) {
	l := f.listen(f.ctx, f.address)
	_, err := f.net.Listen(f.ctx, "tcp", l.Addr().String())
	require.Error(f, err)
	require.NoError(f, l.Close())
	again, err := f.net.Listen(f.ctx, "tcp", l.Addr().String())
	require.NoError(f, err)
	require.NoError(f, again.Close())
}

func refused(f *fixture) {
	l := f.listen(f.ctx, f.address)
	require.NoError(f, l.Close())
	_, err := f.net.DialContext(f.ctx, "tcp", l.Addr().String())
	var op *net.OpError
	require.ErrorAs(f, err, &op)
	require.Equal(f, "dial", op.Op)
	if !syserr.Refused.Has(err) {
		f.Errorf("%w", hint(fmt.Sprintf("the error %q of a dial without a listener does not wrap syscall.ECONNREFUSED, "+
			"so a dead broker is replaced only when its ZooKeeper session expires: after seconds, instead of milliseconds", err)))
	}
}

func dialContext(f *fixture) {
	l := f.listen(f.ctx, f.address)
	ctx, cancel := context.WithCancel(f.ctx)
	cancel()
	_, err := f.net.DialContext(ctx, "tcp", l.Addr().String())
	require.Error(f, err)
}

func acceptEnds(f *fixture) {
	l := f.listen(f.ctx, f.address)
	pending := begin(func() error {
		_, err := l.Accept()
		return err
	})
	require.NoError(f, l.Close())
	require.ErrorIs(f, pending(), net.ErrClosed)
	_, err := l.Accept()
	require.ErrorIs(f, err, net.ErrClosed)
}

func eofAfterData(f *fixture) {
	near, far := f.pair()
	_, err := near.Write([]byte("last words"))
	require.NoError(f, err)
	require.NoError(f, near.Close())
	got, err := io.ReadAll(far)
	require.NoError(f, err)
	require.Equal(f, "last words", string(got))
}

func ownClose(f *fixture) {
	near, _ := f.pair()
	pending := beginRead(near)
	require.NoError(f, near.Close())
	require.ErrorIs(f, pending(), net.ErrClosed)
	_, err := near.Write([]byte("x"))
	require.ErrorIs(f, err, net.ErrClosed)
	require.ErrorIs(f, near.Close(), net.ErrClosed)
}

func peerGone(f *fixture) {
	near, far := f.pair()
	require.NoError(f, far.Close())
	chunk := make([]byte, 64<<10)
	for range 1000 {
		if _, err := near.Write(chunk); err != nil {
			var op *net.OpError
			require.ErrorAs(f, err, &op)
			return
		}
	}
	f.Errorf("64 MB were written to a closed peer")
}

func readDeadline(f *fixture) {
	near, far := f.pair()
	require.NoError(f, near.SetReadDeadline(time.Now().Add(10*time.Millisecond)))
	_, err := near.Read(make([]byte, 1))
	require.ErrorIs(f, err, os.ErrDeadlineExceeded)
	var ne net.Error
	require.ErrorAs(f, err, &ne)
	require.True(f, ne.Timeout())

	require.NoError(f, near.SetReadDeadline(time.Time{}))
	_, err = far.Write([]byte("x"))
	require.NoError(f, err)
	_, err = near.Read(make([]byte, 1))
	require.NoError(f, err)
}

func writeDeadline(f *fixture) {
	near, _ := f.pair()
	require.NoError(f, near.SetWriteDeadline(time.Now().Add(20*time.Millisecond)))
	require.ErrorIs(f, beginFlood(near)(), os.ErrDeadlineExceeded)
}

func atomicWrites(f *fixture) {
	near, far := f.pair()
	const writers, each, size = 4, 50, 3000
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			frame := bytes.Repeat([]byte{byte(w)}, size)
			for i := range each {
				binary.BigEndian.PutUint32(frame, uint32(i))
				if _, err := near.Write(frame); err != nil {
					f.Errorf("write: %v", err)
					return
				}
			}
		})
	}
	next := make(map[byte]uint32)
	frame := make([]byte, size)
	for range writers * each {
		_, err := io.ReadFull(far, frame)
		require.NoError(f, err)
		w := frame[4]
		require.Equal(f, bytes.Repeat([]byte{w}, size-4), frame[4:])
		require.Equal(f, next[w], binary.BigEndian.Uint32(frame))
		next[w]++
	}
	wg.Wait()
	require.False(f, errors.Is(near.SetDeadline(time.Time{}), net.ErrClosed))
}

func connOutlivesContext(f *fixture) {
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	l := f.listen(f.ctx, f.address)
	near, far := f.connect(ctx, l)
	cancel()
	time.Sleep(settleTime)
	f.exchange(near, far)

	// Nor may the context's deadline stay on the connection. It grows until the dial makes it in time.
	for timeout := 4 * settleTime; ; timeout *= 2 {
		ctx, cancel := context.WithTimeout(f.ctx, timeout)
		defer cancel()
		l := f.listen(f.ctx, f.address)
		near, err := f.net.DialContext(ctx, "tcp", l.Addr().String())
		if err != nil && timeout < ruleTimeMax/4 {
			continue
		}
		require.NoError(f, err)
		f.closeAtEnd(near)
		far, err := l.Accept()
		require.NoError(f, err)
		f.closeAtEnd(far)

		<-ctx.Done()
		time.Sleep(settleTime)
		f.exchange(near, far)
		return
	}
}

func listenerOutlivesContext(f *fixture) {
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	l := f.listen(ctx, f.address)
	cancel()
	time.Sleep(settleTime)
	f.exchange(f.connect(f.ctx, l))
}

func connOutlivesListener(f *fixture) {
	l := f.listen(f.ctx, f.address)
	near, far := f.connect(f.ctx, l)
	require.NoError(f, l.Close())
	time.Sleep(settleTime)
	f.exchange(near, far)
}

// restart tolerates failed attempts, since clients and servers dial again.
func restart(f *fixture) {
	l := f.listen(f.ctx, f.address)
	address := l.Addr().String()
	near, far := f.connect(f.ctx, l)
	require.NoError(f, errors.Join(l.Close(), near.Close(), far.Close()))

	l = f.listen(f.ctx, address)
	accepted := make(chan error, 1)
	go func() {
		conn, err := l.Accept()
		if err == nil {
			_ = conn.Close()
		}
		accepted <- err
	}()
	for f.ctx.Err() == nil {
		if conn, err := f.net.DialContext(f.ctx, "tcp", address); err == nil {
			f.closeAtEnd(conn)
		}
		select {
		case err := <-accepted:
			require.NoError(f, err)
			return
		case <-time.After(settleTime):
		}
	}
}

// pendingCalls tries both ends, which a transport often builds in different ways.
func pendingCalls(f *fixture) {
	interruptions := []struct {
		interrupt func(net.Conn) error
		want      error
	}{
		{func(c net.Conn) error { return c.SetDeadline(time.Now()) }, os.ErrDeadlineExceeded},
		{net.Conn.Close, net.ErrClosed},
	}
	for _, i := range interruptions {
		near, _ := f.pair()
		_, far := f.pair()
		for _, c := range []net.Conn{near, far} {
			read := beginRead(c)
			write := beginFlood(c)
			require.NoError(f, i.interrupt(c))
			require.ErrorIs(f, read(), i.want)
			require.ErrorIs(f, write(), i.want)
		}
	}
}

func duplex(f *fixture) {
	l := f.listen(f.ctx, f.address)
	near, far := f.connect(f.ctx, l)
	otherNear, otherFar := f.connect(f.ctx, l)
	beginFlood(near)

	f.exchange(otherNear, otherFar)
	f.exchange(f.connect(f.ctx, l))
	_, err := far.Write([]byte("x"))
	require.NoError(f, err)
	_, err = io.ReadFull(near, make([]byte, 1))
	require.NoError(f, err)

	require.NoError(f, near.Close())
	f.exchange(otherNear, otherFar)
}

func buffers(f *fixture) {
	near, far := f.pair()
	const text = "abcdefgh"
	buf := []byte(text)
	_, err := near.Write(buf)
	require.NoError(f, err)
	clear(buf)

	for i := range buf {
		_, err := io.ReadFull(far, buf[i:i+1])
		require.NoError(f, err)
	}
	require.Equal(f, text, string(buf))
}

// onHost listens at one address for port 0, whatever host was asked for.
type onHost struct {
	Network
	address string
}

func (n onHost) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	if _, port, _ := net.SplitHostPort(address); port == "0" {
		address = n.address
	}
	return n.Network.Listen(ctx, network, address)
}

func ensemble(f *fixture) {
	e, err := zk.StartEnsemble(f.ctx, zk.EnsembleConfig{
		Network: onHost{f.net, f.address}, Server: zk.Config{AllowInsecure: true, SyncLimit: 40}, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(f, err)
	f.closeAtEnd(e)
	writer, err := e.Connect(f.ctx)
	require.NoError(f, err)
	f.closeAtEnd(writer)
	data := bytes.Repeat([]byte("znode"), 100_000)
	for written := false; !written; {
		_, err = writer.Create(f.ctx, "/data", data, zk.Persistent)
		written = !errors.Is(err, zk.ErrConnectionLoss)
	}
	if !errors.Is(err, zk.ErrNodeExists) {
		require.NoError(f, err)
	}

	const restarted = 3 // in a new ensemble the highest id usually leads
	require.NoError(f, e.Kill(restarted))
	require.NoError(f, e.Restart(f.ctx, restarted))
	cfg := e.ClientConfig()
	cfg.Servers = cfg.Servers[restarted-1:]
	reader, err := zk.Connect(f.ctx, cfg)
	require.NoError(f, err)
	f.closeAtEnd(reader)
	got, _, err := reader.Get(f.ctx, "/data")
	require.NoError(f, err)
	require.True(f, bytes.Equal(data, got))
}
