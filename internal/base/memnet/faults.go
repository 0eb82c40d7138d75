package memnet

import "time"

// This file injects faults. A test's cluster may be in idle mode, in which its periodic timers slow down (beat.Pace).
// To let it react at normal speed, a single fault wakes it, and publishFaultsLocked keeps it awake while a fault lasts.

// Partition cuts a from b in both directions until Heal. Bytes in flight are held back, and dials hang.
func (n *Network) Partition(a, b string) {
	n.setLinks(func(l *link) { l.blocked = true }, direction{a, b}, direction{b, a})
}

// PartitionOneWay blocks one direction between two hosts and leaves the other open. Dials hang both ways, since a
// connection needs both directions.
func (n *Network) PartitionOneWay(from, to string) {
	n.setLinks(func(l *link) { l.blocked = true }, direction{from, to})
}

// Connects reports whether traffic passes between two hosts in both directions.
func (n *Network) Connects(a, b string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	partitioned := n.mu.links[direction{a, b}].blocked || n.mu.links[direction{b, a}].blocked
	return !partitioned && !n.mu.down[a] && !n.mu.down[b]
}

// Join ends a partition between a and b.
func (n *Network) Join(a, b string) {
	n.setLinks(func(l *link) { l.blocked = false }, direction{a, b}, direction{b, a})
}

// Isolate cuts host from each of others.
func (n *Network) Isolate(host string, others ...string) {
	for _, o := range others {
		if o != host {
			n.Partition(host, o)
		}
	}
}

// Delay lets each write between a and b arrive d later; zero ends it.
func (n *Network) Delay(a, b string, d time.Duration) {
	n.setLinks(func(l *link) { l.latency = d }, direction{a, b}, direction{b, a})
}

// Heal ends every partition and delay. Hosts that are down stay down.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.mu.links)
	n.applyAllFaultsLocked()
}

func (n *Network) setLinks(change func(*link), ds ...direction) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, d := range ds {
		l := n.mu.links[d]
		change(&l)
		n.mu.links[d] = l
	}
	n.applyAllFaultsLocked()
}

func (n *Network) applyAllFaultsLocked() {
	n.publishFaultsLocked()
	for c := range n.mu.conns {
		n.applyFaultsLocked(c)
	}
	n.mu.cond.Broadcast()
}

// Reset breaks every connection between a and b; both ends learn at once.
func (n *Network) Reset(a, b string) {
	n.resetWhere(func(c *conn) bool {
		forward := c.localHost == a && c.remoteHost == b
		backward := c.localHost == b && c.remoteHost == a
		return forward || backward
	})
}

// Down resets every connection of host, closes its listeners and refuses its dials, as when its processes die. Up
// reverses it.
func (n *Network) Down(host string) {
	n.mu.Lock()
	n.mu.down[host] = true
	n.publishFaultsLocked()
	var ls []*listener
	for _, l := range n.mu.listeners {
		if l.host == host {
			ls = append(ls, l)
		}
	}

	n.mu.cond.Broadcast()
	n.mu.Unlock()
	for _, l := range ls {
		_ = l.Close() // it may be closed already
	}
	n.resetWhere(func(c *conn) bool { return c.localHost == host || c.remoteHost == host })
}

// Up lets a host that was Down listen and dial again.
func (n *Network) Up(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.down, host)
	n.publishFaultsLocked()
	n.mu.cond.Broadcast()
}

// CutAfter resets each existing connection between a and b after count more bytes from a to b, for example in the
// middle of a frame.
func (n *Network) CutAfter(a, b string, count int64) {
	Pace(n).Wake()
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.mu.conns {
		switch {
		case c.localHost == a && c.remoteHost == b:
			c.out.resetAfter(count, c.reset)
		case c.localHost == b && c.remoteHost == a:
			c.in.resetAfter(count, c.reset)
		}
	}
}

func (n *Network) resetWhere(match func(*conn) bool) {
	Pace(n).Wake()
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.mu.conns {
		if match(c) {
			c.reset()
			delete(n.mu.conns, c)
		}
	}
}

// Connections returns how many connections have an open end.
func (n *Network) Connections() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.mu.conns)
}
