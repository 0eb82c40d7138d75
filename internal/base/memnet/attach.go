package memnet

import (
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/beat"
)

// All servers of a test share its in-memory network, so the network also carries values from the test to the servers,
// such as hooks and clocks. One such value is the pace, which slows the timers of an idle cluster.

// Handle refers to a Network. A type of another package embeds it, so that Of finds the Network behind that type
// without an exported method.
type Handle struct{ net *Network }

// Handle returns the network's handle.
func (n *Network) Handle() Handle { return Handle{n} }

// inMemory is what Of looks for in a network.
type inMemory interface{ memory() *Network }

var _ = []inMemory{Handle{}, (*Host)(nil), (*Network)(nil)}

func (h Handle) memory() *Network   { return h.net }
func (h *Host) memory() *Network    { return h.net }
func (n *Network) memory() *Network { return n }

// Of returns the Network behind a Network, a Host or a Handle, and nil for anything else.
func Of(network any) *Network {
	if m, ok := network.(inMemory); ok {
		return m.memory()
	}
	return nil
}

// attachments has the values of Attach. Each key is a nil pointer to its value's type.
type attachments struct {
	mu     sync.RWMutex
	values map[any]any
}

func (a *attachments) store(key, value any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.values == nil {
		a.values = map[any]any{}
	}
	a.values[key] = value
}

func (a *attachments) load(key any) any {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return a.values[key]
}

// Attach leaves a value on a network, in place of an earlier one of its type. That is how a test's tools reach the
// servers that start on it afterwards.
func Attach[T any](n *Network, value T) { n.attached.store((*T)(nil), value) }

// Attached returns what Attach has left on a network. It returns the zero value if there is none, or if the network is
// not in memory.
func Attached[T any](network any) (value T) {
	if n := Of(network); n != nil {
		value, _ = n.attached.load((*T)(nil)).(T)
	}
	return value
}

// Pace returns the pace of the parties on a network, which is nil unless EnableIdleMode was called.
func Pace(network any) *beat.Pace { return Attached[*beat.Pace](network) }

// Hurry returns what a test kit has attached to a network to bring its clients' periodic work forward, or nil.
func Hurry(network any) *beat.Hurry { return Attached[*beat.Hurry](network) }

// EnableIdleMode gives the network a pace, unless something listens on it already: all servers of a cluster must share
// it, or none. Every fault of the network wakes them, and keeps them awake while it lasts.
func (n *Network) EnableIdleMode() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.mu.listeners) == 0 && Pace(n) == nil {
		Attach(n, beat.NewPace())
		n.publishFaultsLocked()
	}
}

// publishFaultsLocked keeps the cluster out of idle mode while a host is down or a link has a fault. The fault of a
// link also suspends the Grace, which otherwise keeps the ZooKeeper sessions of silent connections from expiring.
func (n *Network) publishFaultsLocked() {
	faultyLink := false
	for _, l := range n.mu.links {
		faultyLink = faultyLink || l != link{}
	}

	Pace(n).Hold(faultyLink || len(n.mu.down) > 0)
	if grace := GraceOf(n); grace != nil {
		grace.suspended.Store(faultyLink)
	}
}
