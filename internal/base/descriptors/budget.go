package descriptors

import (
	"container/list"
	"net"
	"sync"
	"sync/atomic"
)

// A flood of clients must not take the file descriptors that logs and the cluster's own connections need. So all
// listeners of the process share one budget of connections, which is derived from the limit on descriptors.

// These count the accepted connections of the process. A connection beyond the clients' share is provisional until the
// server knows who has connected, and Slot.Pass then moves it to admittedPeers. See Gate.
var clients, admittedPeers, provisional atomic.Int64

// clientsMax returns how many connections of clients all listeners together may hold. Here and below, limit is the
// process's limit on descriptors.
func clientsMax(limit int) int64 { return int64(max(limit/2-16, limit/4)) }

// admittedPeersMax returns how many connections beyond clientsMax may have been admitted by Pass.
func admittedPeersMax(limit int) int64 { return int64(min(max(limit/16, 32), 1024)) }

// provisionalMax returns how many connections of one listener may be provisional.
func provisionalMax(limit int) int { return min(max(limit/64, 4), 64) }

// FilesMax returns how many files the logs of this process may keep open: half of the limit, or less while connections
// need more than a quarter.
func FilesMax() int {
	limit := Limit()
	connections := int(clients.Load() + admittedPeers.Load() + provisional.Load())
	return max(min(limit/2, limit/4*3-connections), limit/8)
}

// Counts reports whether a connection takes a descriptor, which one in memory does not.
func Counts(c net.Conn) bool {
	switch c.RemoteAddr().(type) {
	case *net.TCPAddr, *net.UnixAddr:
		return true
	}
	return false
}

// incrementUpTo adds one to n unless it has reached most.
func incrementUpTo(n *atomic.Int64, most int64) bool {
	if n.Add(1) <= most {
		return true
	}
	n.Add(-1)
	return false
}

// Gate admits the connections of one listener to the process's budget. The zero value is ready to use, and its methods
// and those of its slots are safe for concurrent use.
//
// Peers of the cluster may use the same port as clients, and only their first request tells them apart. So a connection
// beyond the budget is provisional: the server may read from it, and then lets it Pass or closes it. A new provisional
// connection ends the listener's oldest if there are too many, so idle connections cannot keep a peer out.
type Gate struct {
	mu          sync.Mutex
	provisional list.List // of *Slot, oldest first
}

// Slot is a connection's place in the budget. The server releases it when it has closed the connection.
type Slot struct {
	gate *Gate
	conn net.Conn
	// The gate's mutex guards the rest.
	counter *atomic.Int64 // the process-wide count that includes the connection; may be nil
	element *list.Element // in gate.provisional; nil unless the connection is provisional
	evicted bool          // the gate has closed the connection to admit a newer provisional one
}

// Enter gives a new connection a client's slot. It accepts the connection only provisionally if no slot is free, or if
// the process has used seven eighths of its descriptors.
func (g *Gate) Enter(c net.Conn) *Slot {
	if !Counts(c) {
		return &Slot{gate: g, conn: c}
	}
	limit := Limit()
	// The system gives out the lowest free descriptor, so at least that many are in use.
	nearLimit := descriptorNumber(c) >= limit-limit/8
	if !nearLimit && incrementUpTo(&clients, clientsMax(limit)) {
		return &Slot{gate: g, conn: c, counter: &clients}
	}
	return g.Try(c)
}

// Try accepts a new connection provisionally.
func (g *Gate) Try(c net.Conn) *Slot {
	s := &Slot{gate: g, conn: c}
	var oldest *Slot
	g.mu.Lock()
	if g.provisional.Len() >= provisionalMax(Limit()) {
		oldest = g.provisional.Front().Value.(*Slot)
		oldest.leaveLocked()
		oldest.evicted = true
	}

	s.element = g.provisional.PushBack(s)
	if Counts(c) {
		s.counter = &provisional
		provisional.Add(1)
	}
	g.mu.Unlock()
	if oldest != nil {
		_ = oldest.conn.Close()
	}
	return s
}

// Close closes the connections that are provisional.
func (g *Gate) Close() {
	var conns []net.Conn
	g.mu.Lock()
	for e := g.provisional.Front(); e != nil; e = e.Next() {
		conns = append(conns, e.Value.(*Slot).conn)
	}
	g.mu.Unlock()
	for _, c := range conns {
		_ = c.Close()
	}
}

// Provisional reports whether the connection is beyond the budget, and has not passed.
func (s *Slot) Provisional() bool {
	s.gate.mu.Lock()
	defer s.gate.mu.Unlock()
	return s.element != nil || s.evicted
}

// Rank determines the share of the reserved descriptors that a provisional connection may claim.
type Rank int

// The ranks.
const (
	NewSession   Rank = iota // a ZooKeeper client that begins a session: a quarter
	KnownSession             // a ZooKeeper client that resumes its session: half
	Broker                   // a broker that connects to another broker or to a ZooKeeper server: all
	Server                   // another server of the ensemble, which has one connection at most: always admitted
)

// admit counts one more connection in admittedPeers. It returns false if the rank's share is used up.
func (r Rank) admit() bool {
	if r == Server {
		admittedPeers.Add(1)
		return true
	}
	share := admittedPeersMax(Limit()) >> (Broker - r) // each lower rank gets half as much
	return incrementUpTo(&admittedPeers, share)
}

// Pass admits a provisional connection, if its rank has a free descriptor. It reports whether the connection may stay.
// A connection that was never provisional always may.
func (s *Slot) Pass(rank Rank) bool {
	s.gate.mu.Lock()
	defer s.gate.mu.Unlock()
	if s.element == nil {
		return !s.evicted
	}

	hasDescriptor := s.counter != nil
	if hasDescriptor && !rank.admit() {
		return false
	}

	s.leaveLocked()
	if hasDescriptor {
		s.counter = &admittedPeers
	}
	return true
}

// Release returns the slot to the budget. Further calls do nothing.
func (s *Slot) Release() {
	s.gate.mu.Lock()
	defer s.gate.mu.Unlock()
	s.leaveLocked()
}

func (s *Slot) leaveLocked() {
	if s.element != nil {
		s.gate.provisional.Remove(s.element)
	}
	if s.counter != nil {
		s.counter.Add(-1)
	}
	s.element = nil
	s.counter = nil
}

// Listener returns l within the budget, for a server of short requests such as probes of health. It serves provisional
// connections too, so it responds while clients hold all their slots.
func Listener(l net.Listener) net.Listener { return &listener{Listener: l} }

type listener struct {
	net.Listener
	gate Gate
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &slotConn{c, l.gate.Enter(c)}, nil
}

type slotConn struct {
	net.Conn
	slot *Slot
}

func (c *slotConn) Close() error {
	defer c.slot.Release()
	return c.Conn.Close()
}
