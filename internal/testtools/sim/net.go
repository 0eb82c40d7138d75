package sim

import (
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
)

// Receiver is what a Net delivers to. Both methods are called from events, never
// from within a call of the Net's own methods.
type Receiver[M any] interface {
	// Deliver hands over a message.
	Deliver(to, from int, m M)
	// Reset says that at's connection with peer broke, or that a dial was refused.
	Reset(at, peer int)
}

// NetFaults are the faults of a Net that need no event of their own. The zero value is a
// perfect network without delay.
type NetFaults struct {
	// Delay is the mean of a message's exponentially distributed delay.
	Delay time.Duration
	// Loss is the probability that a message is lost though its connection stays.
	Loss float64
	// Duplicate is the probability that a message arrives a second time, later, after others.
	Duplicate float64
	// Slow is the probability that a message, and thereby all behind it, takes SlowDelay longer.
	Slow      float64
	SlowDelay time.Duration
	// Stale is the probability that a message in flight on a connection that breaks is
	// delivered all the same, late, beside the messages of the next connection.
	Stale float64
	// Silent is the probability that a crash resets no connections, as when a
	// host vanishes: its peers hear nothing.
	Silent float64
}

// DrawNetFaults draws which faults there are, and how strong.
func DrawNetFaults(r *rand.Rand) NetFaults {
	f := NetFaults{Delay: time.Duration(LogUniform(r, float64(50*time.Microsecond), float64(5*time.Millisecond)))}
	if Chance(r, 0.3) {
		f.Loss = LogUniform(r, 0.0005, 0.1)
	}
	if Chance(r, 0.3) {
		f.Duplicate = LogUniform(r, 0.001, 0.3)
	}
	if Chance(r, 0.3) {
		f.Slow = LogUniform(r, 0.0005, 0.02)
		f.SlowDelay = time.Duration(LogUniform(r, float64(5*time.Millisecond), float64(time.Second)))
	}
	if Chance(r, 0.5) {
		f.Stale = r.Float64()
	}
	if Chance(r, 0.3) {
		f.Silent = r.Float64()
	}
	return f
}

// flight is a message or a connection reset on its way to a node.
type flight[M any] struct {
	m             M
	from, to      int
	conn          uint64 // generation of the connection it travels on
	reset         bool
	survivesBreak bool // it is delivered even if its connection has broken
	next          int  // in an unused entry of Net.slab: the next unused one, encoded like Net.free
}

// link is one direction between two nodes.
type link struct {
	cut  bool          // messages vanish
	last time.Duration // latest arrival scheduled: connections are FIFO
}

// Net carries messages of type M between nodes 0..n-1. Each pair has one
// connection at a time, FIFO in each direction. Nodes are up from the start.
type Net[M any] struct {
	e        *Engine
	r        *rand.Rand
	nodes    int
	faults   NetFaults
	receiver Receiver[M]
	links    []link          // [from*nodes+to]
	conns    []uint64        // generation of the pair's connection, [from*nodes+to] for from < to
	down     []bool          // by node
	silent   []bool          // by node: it is down, and its peers get no resets
	paused   []time.Duration // by node: the time until which nothing is delivered to it
	// slab stores the flights, so that an event needs only an index, and no allocation. Unused entries form a list.
	slab []flight[M]
	free int // 1 + the index of the first unused entry; 0 if there is none
}

// NewNet returns a network of n nodes.
func NewNet[M any](e *Engine, n int, f NetFaults, to Receiver[M]) *Net[M] {
	return &Net[M]{
		e: e, r: e.Rand("net"), nodes: n, faults: f, receiver: to, links: make([]link, n*n), conns: make([]uint64, n*n),
		down: make([]bool, n), silent: make([]bool, n), paused: make([]time.Duration, n),
	}
}

// Faults returns the faults in force. The caller may change them.
func (n *Net[M]) Faults() *NetFaults { return &n.faults }

// calmStallMax is the longest that a slow message may still hold up its connection after Calm.
const calmStallMax = 3 * time.Second

// Calm ends all faults but the delay, which becomes short, and all partitions and pauses. It resets the connections
// that slow messages would block for long, since their delays have no bound.
func (n *Net[M]) Calm() {
	n.faults = NetFaults{Delay: min(n.faults.Delay, time.Millisecond)}
	n.Heal()
	clear(n.paused)
	for i := range n.links {
		if n.links[i].last > n.e.now+calmStallMax {
			n.ResetConn(i/n.nodes, i%n.nodes)
		}
	}
}

// Send sends m. If the receiver is down or crashes while m is in flight, the sender gets a reset, unless the receiver
// went down silently.
func (n *Net[M]) Send(from, to int, m M) {
	invariant.Check(from != to, "node %d sends to itself", from)
	if n.link(from, to).cut {
		n.e.Mark("net.cut")
		return
	}
	if Chance(n.r, n.faults.Loss) {
		n.e.Mark("net.lost")
		return
	}

	n.schedule(from, to, m)
	if Chance(n.r, n.faults.Duplicate) {
		n.e.Mark("net.duplicated")
		i := n.allocFlight(flight[M]{m: m, from: from, to: to, conn: n.conn(from, to), survivesBreak: true})
		n.e.Wake(n.e.now+Exp(n.r, 10*n.faults.Delay), n, uint64(i))
	}
}

// schedule sends m with a random delay, but behind the link's earlier messages. The Engine calls Act when m arrives.
func (n *Net[M]) schedule(from, to int, m M) {
	l := n.link(from, to)
	at := n.e.now + Exp(n.r, n.faults.Delay)
	if Chance(n.r, n.faults.Slow) {
		n.e.Mark("net.slow")
		at += Exp(n.r, n.faults.SlowDelay)
	}
	at = max(at, l.last)
	l.last = at
	n.e.Wake(at, n, uint64(n.allocFlight(flight[M]{m: m, from: from, to: to, conn: n.conn(from, to)})))
}

// Act delivers the flight i; it is called by the Engine only.
func (n *Net[M]) Act(i uint64) {
	f := n.slab[i]
	if until := n.paused[f.to]; until > n.e.now {
		n.e.Wake(until, n, i) // order is kept: flights of one link are woken in order, ties too
		return
	}

	n.slab[i] = flight[M]{next: n.free}
	n.free = int(i) + 1
	switch {
	case f.reset:
		if !n.down[f.to] {
			n.receiver.Reset(f.to, f.from)
		}
	case n.down[f.to]:
		n.sendReset(f.to, f.from)
	case f.conn != n.conn(f.from, f.to) && !f.survivesBreak: // the connection broke while the message was in flight
		if Chance(n.r, n.faults.Stale) {
			n.e.Mark("net.stale")
			f.survivesBreak = true
			n.e.Wake(n.e.now+Exp(n.r, 20*n.faults.Delay), n, uint64(n.allocFlight(f)))
		}
	default:
		n.receiver.Deliver(f.to, f.from, f.m)
	}
}

// sendReset tells node to that its connection with node from is reset, unless the reset cannot reach it.
func (n *Net[M]) sendReset(from, to int) {
	if n.down[to] || n.silent[from] || n.link(from, to).cut {
		return
	}
	i := n.allocFlight(flight[M]{from: from, to: to, reset: true})
	n.e.Wake(n.e.now+Exp(n.r, n.faults.Delay), n, uint64(i))
}

// ResetConn breaks the connection between a and b: what is on its way is lost, or arrives
// late, and both ends are told.
func (n *Net[M]) ResetConn(a, b int) {
	n.breakConn(a, b)
	n.sendReset(a, b)
	n.sendReset(b, a)
}

// breakConn starts a new generation of the connection between a and b. New messages do not queue behind the old ones.
func (n *Net[M]) breakConn(a, b int) {
	n.conns[min(a, b)*n.nodes+max(a, b)]++
	n.link(a, b).last = 0
	n.link(b, a).last = 0
}

// Down crashes node x. Its connections break and senders are refused, unless it goes down silently.
func (n *Net[M]) Down(x int) {
	if n.down[x] {
		return
	}
	n.down[x] = true
	n.silent[x] = Chance(n.r, n.faults.Silent)
	for y := range n.nodes {
		if y != x {
			n.breakConn(x, y)
			n.sendReset(x, y)
		}
	}
}

// Up restarts node x.
func (n *Net[M]) Up(x int) {
	n.down[x] = false
	n.silent[x] = false
	n.paused[x] = 0
}

// IsDown reports whether x is down.
func (n *Net[M]) IsDown(x int) bool { return n.down[x] }

// Pause holds back all that is delivered to x until virtual time t. The caller
// holds back x's own timers, see Paused.
func (n *Net[M]) Pause(x int, t time.Duration) { n.paused[x] = t }

// Paused returns until when x is paused; zero or a past time if it is not.
func (n *Net[M]) Paused(x int) time.Duration { return n.paused[x] }

// CutOneWay makes all messages from a to b vanish, silently.
func (n *Net[M]) CutOneWay(a, b int) { n.link(a, b).cut = true }

// Cut makes all messages between a and b vanish, silently.
func (n *Net[M]) Cut(a, b int) {
	n.CutOneWay(a, b)
	n.CutOneWay(b, a)
}

// Isolate cuts x from everybody.
func (n *Net[M]) Isolate(x int) {
	for y := range n.nodes {
		if y != x {
			n.Cut(x, y)
		}
	}
}

// Partition cuts every pair whose members have different values in side, which
// has one value a node.
func (n *Net[M]) Partition(side []int) {
	for a := range n.nodes {
		for b := range a {
			if side[a] != side[b] {
				n.Cut(a, b)
			}
		}
	}
}

// Heal ends all cuts.
func (n *Net[M]) Heal() {
	for i := range n.links {
		n.links[i].cut = false
	}
}

// IsCut reports whether messages from a to b vanish.
func (n *Net[M]) IsCut(a, b int) bool { return n.link(a, b).cut }

func (n *Net[M]) link(from, to int) *link { return &n.links[from*n.nodes+to] }

// conn returns the current generation of the connection between a and b.
func (n *Net[M]) conn(a, b int) uint64 { return n.conns[min(a, b)*n.nodes+max(a, b)] }

// allocFlight stores f in the slab, and returns its index.
func (n *Net[M]) allocFlight(f flight[M]) int {
	if n.free == 0 {
		n.slab = append(n.slab, f)
		return len(n.slab) - 1
	}
	i := n.free - 1
	n.free = n.slab[i].next
	n.slab[i] = f
	return i
}
