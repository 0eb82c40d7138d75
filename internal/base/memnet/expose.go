package memnet

import (
	"cmp"
	"context"
	"io"
	"net"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/spawn"
)

// Expose lets other processes reach the listeners of an in-memory network, through a TCP proxy on the loopback address.

const (
	loopback       = "127.0.0.1"
	reserveTimeout = 5 * time.Second
)

// exposure is the state of Expose.
type exposure struct {
	ctx         context.Context
	wg          sync.WaitGroup
	privatePort int
	ports       map[Addr]int // by the address that was asked for; guarded by Network.mu
}

// Expose gives each later listener a TCP port of 127.0.0.1, unless its port number equals private. The listener reports
// that as its address, and can be dialed under it both in memory and over TCP. A TCP connection is carried to the
// listener from the host "", so faults apply to it. A listener that asks for the same address again gets the same port.
//
// stop closes the TCP ports and connections, and waits for their goroutines.
func (n *Network) Expose(private int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	e := &exposure{ctx: ctx, privatePort: private, ports: map[Addr]int{}}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.exposure = e
	return func() {
		n.mu.Lock()
		n.mu.exposure = nil
		n.mu.Unlock()
		cancel()
		e.wg.Wait()
	}
}

// exposeLocked opens a listener's TCP port, and changes its address to that. Binding a port does not block.
func (n *Network) exposeLocked(l *listener, asked Addr) error {
	e := n.mu.exposure
	if e == nil || asked.Port == e.privatePort {
		return nil
	}

	// Prefer the port that this address had before, then a loopback port that was asked for. With 0 the system chooses.
	port := e.ports[asked]
	if asked.Host == loopback || asked.Host == "localhost" {
		port = cmp.Or(port, asked.Port)
	}
	// Keep-alive probes and Multipath TCP are of no use on the loopback address, and slow down every new connection.
	plain := net.ListenConfig{KeepAlive: -1}
	plain.SetMultipathTCP(false)
	tcp, err := plain.Listen(e.ctx, "tcp", Addr{loopback, port}.String())
	if err != nil {
		return err
	}

	l.addr = Addr{loopback, tcp.Addr().(*net.TCPAddr).Port}
	if asked.Port != 0 {
		e.ports[asked] = l.addr.Port
	}
	l.tcp = &tcpPort{listener: tcp.(*net.TCPListener), closed: make(chan struct{})}
	reserves := port == 0 && asked.Port != 0 // the system chose the port, and a restarted listener will need the same one
	e.wg.Go(func() {
		defer close(l.tcp.closed)
		defer tcp.Close()
		defer context.AfterFunc(e.ctx, l.tcp.interrupt)()
		for {
			outer, err := tcp.Accept()
			if err != nil {
				break
			}
			e.wg.Go(func() { n.proxy(e.ctx, outer, l.addr) })
		}
		if reserves && e.ctx.Err() == nil {
			e.reserve(l.tcp.listener)
		}
	})
	return nil
}

// tcpPort is the TCP side of an exposed listener. The goroutine that accepts its connections also closes it.
type tcpPort struct {
	listener *net.TCPListener
	closed   chan struct{}
}

// interrupt makes Accept fail, but leaves the port open for reserve.
func (p *tcpPort) interrupt() { _ = p.listener.SetDeadline(time.Unix(1, 0)) } // it may be closed already

// close returns when the port refuses connections.
func (p *tcpPort) close() {
	p.interrupt()
	<-p.closed
}

// reserve connects to a listener that is about to close, and keeps that connection until Expose ends. The system then
// refuses connections to the port, but does not choose it for another socket. After an error the port is merely free.
func (e *exposure) reserve(tcp *net.TCPListener) {
	dialer := net.Dialer{Deadline: time.Now().Add(reserveTimeout)}
	if tcp.SetDeadline(dialer.Deadline) != nil {
		return
	}
	near, err := dialer.DialContext(e.ctx, "tcp", tcp.Addr().String())
	if err != nil {
		return
	}
	e.hold(near)

	for {
		far, err := tcp.Accept()
		if err != nil {
			return
		}
		if far.RemoteAddr().String() == near.LocalAddr().String() {
			e.hold(far)
			return
		}
		_ = far.Close() // a client that came too late
	}
}

// hold closes a connection when Expose ends.
func (e *exposure) hold(c net.Conn) {
	e.wg.Go(func() {
		<-e.ctx.Done()
		_ = c.Close()
	})
}

// proxy copies between a TCP connection and a new one to addr, until the listener's end closes it or ctx ends.
func (n *Network) proxy(ctx context.Context, outer net.Conn, addr Addr) {
	spawn.GrowStack()
	defer outer.Close()
	inner, err := n.DialContext(ctx, "tcp", addr.String())
	if err != nil {
		return
	}

	end := func() {
		_ = inner.Close()
		_ = outer.Close()
	}
	defer context.AfterFunc(ctx, end)()
	var sending sync.WaitGroup
	sending.Go(func() {
		relay(inner, outer)
		inner.(*conn).out.closeWriter() // a client may close its half, and still read the response
	})
	relay(outer, inner)
	end()
	sending.Wait()
}

// relayBuffers spares each connection two new buffers, which would be a quarter of what a small test allocates.
var relayBuffers = sync.Pool{New: func() any { return new([32 << 10]byte) }}

// relay copies until either side fails. io.CopyBuffer would ignore the buffer for a TCP connection.
func relay(to io.Writer, from io.Reader) {
	buffer := relayBuffers.Get().(*[32 << 10]byte)
	defer relayBuffers.Put(buffer)
	for {
		n, readErr := from.Read(buffer[:])
		if n > 0 {
			if _, err := to.Write(buffer[:n]); err != nil {
				return
			}
		}
		if readErr != nil {
			return
		}
	}
}
