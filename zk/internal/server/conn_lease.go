package server

import (
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A client that holds a lock must know until when its session cannot expire (R26). An ordinary response to a ping does
// not tell, since the server may be cut off from the leader, which expires sessions. So a client may ask for leases:
//
//  1. The client pings with the time of its own clock. The server holds the response back (deferPing).
//  2. The server's event loop sends the leader a "touch": a request to renew the sessions whose clients it has heard.
//  3. When the leader has confirmed the touch (lease.go), the server responds to the ping with the time of the renewal,
//     converted to the client's clock (extendLease). The session lasts for at least its timeout from then.
//
// The frontend is the part of the server that holds the client connections.

// lease is what a connection knows of its session's renewals. Its times are uptimes of this server.
type lease struct {
	opened time.Duration // before the session was created or resumed; set before registration

	// The loop owns these.
	renewed          time.Duration // a leader with a quorum has restarted the session's timer at this time or later
	sent             time.Duration // the renewal that the client was last sent
	unconfirmed      bool          // the client was heard from, and no leader has confirmed that yet
	unconfirmedSince time.Duration

	clock  atomic.Pointer[clientClock] // nil: the client has not asked for leases
	pinged atomic.Bool                 // the client waits for the response to a ping
}

// markUnconfirmed notes that the session needs a renewal.
func (l *lease) markUnconfirmed(now time.Duration) {
	if !l.unconfirmed {
		l.unconfirmed = true
		l.unconfirmedSince = now
	}
}

// overdue reports whether the client must be disconnected, so that it can find another server before its session
// expires. With a timeout of 30 s, that is 20 s after the last renewal. But the leader must also have had 10 s to
// confirm, or a client that was silent for 20 s would be disconnected at its next request.
func (l *lease) overdue(now, timeout time.Duration) bool {
	return l.unconfirmed && now-l.unconfirmedSince >= timeout/3 && now-max(l.opened, l.renewed) >= 2*timeout/3
}

// clientClock relates the client's clock to this server's. It is a pair of readings: when this server's uptime had the
// first value, the client's clock showed at least the second.
type clientClock struct{ server, client time.Duration }

// driftShare bounds the drift of two clocks: their rates differ by at most 1/driftShare.
const driftShare = 64

// at returns the least time that the client's clock can show at the server's uptime t.
func (k *clientClock) at(t time.Duration) time.Duration {
	d := t - k.server
	return k.client + d - d.Abs()/driftShare
}

// deferPing notes a ping, to which extendLease responds after the next renewal. It reports whether the connection's
// output is full or closed.
func (c *conn) deferPing(body *jute.Reader) (full bool) {
	if body.Len() == jute.LeaseBytes { // the ping carries the time of the client's clock
		now := time.Since(c.front.started)
		sent := time.Duration(body.Int64())
		// Both values are lower bounds of the client's clock now. Keep the higher one, since this ping may have been
		// slow.
		if sent > c.lease.clock.Load().at(now) {
			c.lease.clock.Store(&clientClock{server: now, client: sent})
		}
	}
	c.lease.pinged.Store(true)
	c.output.Lock()
	defer c.output.Unlock()
	return c.output.closed || c.outputFullLocked()
}

// extendLease records a renewal, and sends it if the client waits for the response to a ping. It also sends one every
// quarter of the timeout, because a busy client's pings may wait behind its requests. With smallBatch the loop, which
// calls it, writes to the socket itself instead of waking the writer.
func (c *conn) extendLease(at time.Duration, smallBatch bool) {
	l := &c.lease
	l.renewed = max(l.renewed, at)
	if at >= l.unconfirmedSince {
		l.unconfirmed = false
	}

	clock := l.clock.Load()
	if clock == nil || c.closesAfterOutput() {
		return
	}
	pinged := l.pinged.Swap(false)
	updateDue := at-max(l.opened, l.sent) >= c.timeout/4
	if pinged || updateDue {
		l.sent = l.renewed
		c.reply(jute.XidPing, jute.CodeOK, &jute.LeaseTime{Nanos: int64(clock.at(l.renewed))})
		c.flush(smallBatch)
	}
}

// ping handles a client's ping. A client without leases gets its response at once, and any other after the next
// renewal. ping reports whether the connection's output is full or closed.
func (c *conn) ping(body *jute.Reader) (full bool) {
	if c.lease.clock.Load() == nil {
		full, _ = c.serveRead(jute.XidPing, jute.OpPing, body, cannotWait) // ignore the client's xid, as Apache does
	} else {
		full = c.deferPing(body)
	}
	c.front.touchAtNextTick.Store(true)
	if !full { // not if the client has hung up, or reads nothing
		c.MarkAlive()
	}
	return full
}

// retouchUnconfirmed puts the sessions that wait for a confirmation into the next touch.
func (f *frontend) retouchUnconfirmed() {
	f.publishMu.RLock()
	for _, c := range f.clients {
		if c.lease.unconfirmed {
			c.heardSinceTouch.Store(true)
		}
	}
	f.publishMu.RUnlock()
}

// extendLeases records at the sessions' connections that the sessions were renewed at the given time or later.
func (f *frontend) extendLeases(sessions []int64, at time.Duration) {
	for _, id := range sessions {
		f.publishMu.RLock()
		c := f.bySession[id]
		f.publishMu.RUnlock()
		if c != nil {
			c.extendLease(at, len(sessions) <= smallBatchMax)
		}
	}
}

// touchLocals renews the local sessions whose clients were heard from, and ends those that have expired. Only this
// server knows a local session, so its lease needs no leader's confirmation.
func (f *frontend) touchLocals() {
	if f.localSessions.len() == 0 {
		return
	}
	f.publishMu.RLock()
	var heard []int64
	for _, c := range f.clients {
		if c.hasLocalSession.Load() && c.heardSinceTouch.Swap(false) {
			heard = append(heard, c.session)
		}
	}
	f.publishMu.RUnlock()
	for _, id := range f.localSessions.touch(heard, f.sessionMillis()) {
		f.log.Info("local session expired", "session", sessionID(id))
		f.endSession(id, errSessionClosed)
	}
	f.extendLeases(heard, time.Since(f.started))
}
