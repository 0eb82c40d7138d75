package server

import (
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// lease is what a connection knows of its session's renewals; see lease.go. Its times count from Server.started.
type lease struct {
	opened time.Duration // before the session was created or resumed; set before registration

	// The loop owns these.
	renewed time.Duration // a leader with a quorum has restarted the session's timer at this time or later
	told    time.Duration // the renewal that the client was last sent
	awaited bool          // the client was heard from, and no leader has confirmed that yet
	since   time.Duration // when awaited was set

	clock  atomic.Pointer[clientClock] // nil: the client has not asked for leases
	pinged atomic.Bool                 // the client waits for the response to a ping
}

// await notes that the session needs a renewal.
func (l *lease) await(now time.Duration) {
	if !l.awaited {
		l.awaited, l.since = true, now
	}
}

// overdue reports whether the client must look for another server, while a third of its timeout is left for that. A
// renewal may always take a third, so a client that was silent for long is not disconnected at its next request.
func (l *lease) overdue(now, timeout time.Duration) bool {
	return l.awaited && now-l.since >= timeout/3 && now-max(l.opened, l.renewed) >= 2*timeout/3
}

// clientClock relates two clocks: when this server's showed server, the client's had passed client.
type clientClock struct{ server, client time.Duration }

// driftShare bounds how much the rates of two clocks differ: by one part in so many.
const driftShare = 64

// at returns a time that the client's clock has passed when this server's shows t.
func (k *clientClock) at(t time.Duration) time.Duration {
	d := t - k.server
	return k.client + d - d.Abs()/driftShare
}

// deferPing leaves the response to a ping to the next renewal. It reports whether the client has too much to read.
func (c *conn) deferPing(body *jute.Reader) (full bool) {
	if body.Len() == jute.LeaseBytes {
		now, sent := time.Since(c.s.started), time.Duration(body.Int64())
		if sent > c.lease.clock.Load().at(now) { // a ping that has waited in a queue tells less than an earlier one
			c.lease.clock.Store(&clientClock{server: now, client: sent})
		}
	}
	c.lease.pinged.Store(true)
	c.output.Lock()
	defer c.output.Unlock()
	return c.output.closed || c.fullLocked()
}

// extendLease records a renewal. It tells a client that has pinged, and a busy client four times in a timeout, because
// that client's pings may wait behind its requests. The loop calls it.
func (c *conn) extendLease(at time.Duration, few bool) {
	l := &c.lease
	l.renewed = max(l.renewed, at)
	l.awaited = l.awaited && at < l.since
	clock := l.clock.Load()
	if clock == nil || c.finishing() {
		return
	}
	if l.pinged.Swap(false) || at-max(l.opened, l.told) >= c.timeout/4 {
		l.told = l.renewed
		c.reply(jute.XidPing, jute.CodeOK, &jute.LeaseTime{Nanos: int64(clock.at(l.renewed))})
		c.flush(few)
	}
}

// ping handles a client's ping, or acts as if one had come. It reports whether the client has too much to read.
func (c *conn) ping(body *jute.Reader) (full bool) {
	if c.lease.clock.Load() == nil {
		full, _ = c.serveRead(jute.XidPing, jute.OpPing, body, false) // ignore the client's xid, as Apache does
	} else {
		full = c.deferPing(body)
	}
	c.s.pinged.Store(true)
	if !full { // not if the client has hung up, or reads nothing
		c.hear()
	}
	return full
}
