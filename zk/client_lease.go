package zk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A response proves only that its server lived when it sent the response. The server may have lost its leader, and the
// response may have been under way for long. So our servers send leases (jute.LeasePath). A lease is a time on
// the client's clock: a leader has renewed the session then or later. The client gives a connection up when its lease
// is two thirds of the session timeout old. With other servers it counts from the last response.

var errLeaseOver = errors.New("the server has not confirmed the session for two thirds of its timeout")

// clientLease is a connection's lease. Times are nanoseconds since the connection opened; cn.age() is the present.
type clientLease struct {
	enabled bool  // the server sends leases; the handshake sets enabled and origin
	origin  int64 // when the client asked for leases: the zero of times on the wire

	renewed  atomic.Int64 // the latest renewal of the session that the server has confirmed
	expired  atomic.Bool  // the connection must end once the response that is arriving is complete
	midFrame atomic.Bool  // the reader has a part of a frame
}

// extendLease takes a lease from the body of a response, and reports whether the body is one.
func (cn *clientConn) extendLease(body *jute.Reader) bool {
	if body.Len() != jute.LeaseBytes {
		return false
	}
	renewed := min(cn.lease.origin+body.Int64(), cn.age())
	cn.lease.renewed.Store(max(cn.lease.renewed.Load(), renewed))
	return true
}

// leaseAge returns the time since the last renewal, or since floor (such as the last ping) if that is later. It is 0
// without leases.
func (cn *clientConn) leaseAge(now, floor int64) time.Duration {
	if !cn.lease.enabled {
		return 0
	}
	return time.Duration(now - max(cn.lease.renewed.Load(), floor))
}

// noteConfirmationLocked takes the session's last renewal from the present connection, if there is one.
func (c *Client) noteConfirmationLocked() {
	cn := c.mu.conn
	if cn == nil || cn.readOnly {
		return
	}
	renewed := cn.lastRead.Load()
	if cn.lease.enabled {
		renewed = cn.lease.renewed.Load()
	}
	if cn.mayExcuseSilence && c.mu.online.Err() == nil { // the servers have not counted a longer silence either
		renewed = max(renewed, cn.age()-int64(cn.silenceMax()))
	}
	if at := cn.openedAt.Add(time.Duration(renewed)); at.After(c.mu.confirmedAt) {
		c.mu.confirmedAt = at
	}
}

// startLeases handles the server's consent to send leases, which the client asked for at the given time. The first
// lease counts from before the session's commit. If that commit was slow, startLeases waits for a newer lease.
func (cn *clientConn) startLeases(asked int64, body *jute.Reader) error {
	cn.lease.origin = asked
	cn.lease.enabled = cn.extendLease(body)
	cn.c.ownServers.Store(cn.lease.enabled)                        // Apache ZooKeeper sends no leases
	timeout := memnet.GraceOf(cn.c.cfg.Network).Extend(cn.timeout) // longer than cn.timeout only in tests
	if cn.leaseAge(cn.age(), 0) >= timeout/2 {
		if err := cn.awaitLease(); err != nil {
			return fmt.Errorf("first lease: %w", err)
		}
	}
	if cn.leaseAge(cn.age(), 0) >= 2*timeout/3 {
		return errLeaseOver
	}
	return nil
}

// awaitLease pings and reads the next lease. No other request may be in flight.
func (cn *clientConn) awaitLease() error {
	response, err := cn.roundTrip(cn.appendPing(nil))
	if err != nil {
		return err
	}
	d := jute.NewReader(response)
	var h jute.ReplyHeader
	h.Decode(&d)
	if h.Xid != jute.XidPing || !cn.extendLease(&d) {
		return errors.New("the response to a ping is not a lease")
	}
	return nil
}

// endLease handles an expired lease: it ends the context of WhileConnected at once, and reports whether it has also
// ended the connection. If a response is partly read, the connection ends only after that response. Otherwise a large
// response on a slow link, which delays the leases behind it, would fail on every retry.
func (cn *clientConn) endLease() (ended bool) {
	cn.c.goOffline()
	cn.lease.expired.Store(true)
	if cn.lease.midFrame.Load() {
		return false
	}
	cn.fail(errLeaseOver)
	return true
}

// checkLease returns errLeaseOver if the lease has expired, and the response that was arriving then is complete. The
// reader calls it after parsing.
func (cn *clientConn) checkLease() error {
	midFrame := cn.midFrame()
	cn.lease.midFrame.Store(midFrame)
	// If the last read completed a response (gotReply), a partial frame belongs to a later one, which is not awaited.
	stillArriving := midFrame && !cn.gotReply
	if cn.lease.expired.Load() && !stillArriving {
		return errLeaseOver
	}
	return nil
}

var pingFrame = jute.EndFrame((&jute.RequestHeader{Xid: jute.XidPing, Op: jute.OpPing}).Append(jute.BeginFrame(nil)), 0)

// appendPing appends a ping, which tells a server that sends leases the client's time.
func (cn *clientConn) appendPing(out []byte) []byte {
	start := len(out)
	out = append(out, pingFrame...)
	if !cn.lease.enabled {
		return out
	}
	out = binary.BigEndian.AppendUint64(out, uint64(cn.age()-cn.lease.origin))
	return jute.EndFrame(out, start)
}
