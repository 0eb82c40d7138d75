package zk

import (
	"context"
	"net"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

// MemoryNetwork is an in-process Network with named hosts, connections with bounded buffers, and fault injection for
// tests. Used directly it is the host program's view, which reaches every host; servers and brokers dial from their own
// hosts. Its methods are safe for concurrent use.
type MemoryNetwork struct {
	net *memnet.Network
	memoryHandle
}

// memoryHandle lets the servers and clients on a network find what a test has attached to it.
type memoryHandle = memnet.Handle

// NewMemoryNetwork returns an empty network. Hosts need not be declared.
func NewMemoryNetwork() *MemoryNetwork {
	n := memnet.New()
	return &MemoryNetwork{n, n.Handle()}
}

// Listen listens on address ("host:port") in this process.
func (m *MemoryNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return m.net.Listen(ctx, network, address)
}

// DialContext connects to an address in this process. It can serve as the dialer of a third-party client.
func (m *MemoryNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return m.net.DialContext(ctx, network, address)
}

// Host returns the network as seen from the named host. Its connections originate at that host, so faults between hosts
// apply to them.
func (m *MemoryNetwork) Host(name string) Network { return m.net.Host(name) }

// Partition cuts a from b in both directions until Heal or Join: bytes stop arriving, dials hang, and neither side gets
// an error.
func (m *MemoryNetwork) Partition(a, b string) { m.net.Partition(a, b) }

// PartitionOneWay is Partition for one direction only.
func (m *MemoryNetwork) PartitionOneWay(from, to string) { m.net.PartitionOneWay(from, to) }

// Join ends a partition between a and b.
func (m *MemoryNetwork) Join(a, b string) { m.net.Join(a, b) }

// Isolate cuts host from each of others. Without others it cuts nothing.
func (m *MemoryNetwork) Isolate(host string, others ...string) { m.net.Isolate(host, others...) }

// Delay makes each write between a and b arrive d later. Zero removes the delay.
func (m *MemoryNetwork) Delay(a, b string, d time.Duration) { m.net.Delay(a, b, d) }

// Reset breaks every connection between a and b. Both ends get an error at once.
func (m *MemoryNetwork) Reset(a, b string) { m.net.Reset(a, b) }

// CutAfter resets each existing connection between a and b once count more bytes have gone from a to b, for example in
// the middle of a frame.
func (m *MemoryNetwork) CutAfter(a, b string, count int64) { m.net.CutAfter(a, b, count) }

// Heal ends every partition and delay.
func (m *MemoryNetwork) Heal() { m.net.Heal() }
