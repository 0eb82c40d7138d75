package transport

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A client may have thousands of queue receivers, each with a share session that long-polls a broker. Kafka's protocol
// responds in order, so each would need a connection. On a shared connection, vivarium's brokers respond to share
// requests out of order, so many sessions can use it.

// sharedClasses is how many shared connections a client has to one broker. Each has one reader on either side, so with
// several, busy queues use several processors.
const sharedClasses = 4

// shared returns the class of shared connections that stands in for a private one. Those classes are negative.
func (c Class) shared() Class { return -1 - c%sharedClasses }

func (c Class) isShared() bool { return c < 0 }

// Link connects one share session to its broker, over either a shared connection (see wire.SharedTag) or a connection
// of its own.
type Link struct {
	*Conn
	slot *connSlot // nil unless the connection is shared
}

// Link returns a link to addr for the owner of a private class. The caller must close it.
func (p *Pool) Link(ctx context.Context, addr string, class Class) (*Link, error) {
	conn, err := p.Get(ctx, addr, QuickClass)
	if err != nil {
		return nil, err
	}
	if conn.brokerCanShare {
		l := &Link{slot: p.addLink(connKey{addr, class.shared()})}
		if l.Conn, err = p.Get(ctx, addr, class.shared()); err == nil && l.brokerCanShare {
			return l, nil
		}
		p.removeLink(connKey{addr, class.shared()}, l.slot)
		if err != nil { // without an error, the address now has an older broker that cannot share
			return nil, err
		}
	}
	if conn, err = p.Get(ctx, addr, class); err != nil {
		return nil, err
	}
	return &Link{Conn: conn}, nil
}

// addLink counts a link of a shared connection.
func (p *Pool) addLink(key connKey) *connSlot {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.slots[key] == nil {
		p.mu.slots[key] = &connSlot{}
	}
	p.mu.slots[key].links++
	return p.mu.slots[key]
}

// removeLink undoes addLink, and closes the connection after its last link.
func (p *Pool) removeLink(key connKey, slot *connSlot) {
	var unused *Conn
	p.mu.Lock()
	slot.links--
	if slot.links == 0 {
		delete(p.mu.slots, key)
		unused = slot.conn
	}
	p.mu.Unlock()
	if unused != nil {
		unused.Fail(fmt.Errorf("%w: %w", kerr.ErrClosed, net.ErrClosed))
	}
}

// Shared reports whether the link is part of a shared connection. Then a long poll costs nothing while it waits, ends
// at the session's next request, and may last long.
func (l *Link) Shared() bool { return l.slot != nil }

// Close ends the link. The broker then ends the member's session, if that is still open, as after a lost connection.
func (l *Link) Close(group, member string, open bool) {
	if !l.Shared() {
		l.Fail(kerr.ErrClosed)
		return
	}
	l.pool.removeLink(l.key, l.slot)
	req := &kmsg.ShareAcknowledgeRequest{GroupID: &group, MemberID: &member}
	req.UnknownTags.Set(wire.DropTag, []byte{0})
	if open && l.SetVersion(req) == nil {
		_ = l.SendNow(req, 0, func([]byte, error) {}) // if it fails, so has the connection
	}
}

// mayRespondOutOfOrder reports whether the response to a request may come before those to earlier ones.
func (c *Conn) mayRespondOutOfOrder(key kmsg.Key) bool {
	return c.key.class.isShared() && (key == kmsg.ShareFetch || key == kmsg.ShareAcknowledge)
}

// keepAlive runs at each tick of Pool.watch. While share requests wait on a shared connection, it sends pings. They
// show the broker that the client is alive, and time out like any request if the broker is not. An overdue share
// request fails without closing the connection.
func (c *Conn) keepAlive(now time.Time) {
	// All connections ping at the tick that begins a second, which may come a little early by the wall clock.
	second := now.Add(c.pool.Running().Paused() + beat.IdlePeriod).Truncate(wire.PingMillis * time.Millisecond)
	if !c.key.class.isShared() || second.Equal(c.lastPingAt) {
		return
	}
	c.lastPingAt = second

	var overdue []pendingCall
	slow := false
	c.mu.Lock()
	ping := len(c.mu.unordered) > 0 && c.mu.head == len(c.mu.pending)
	for id, call := range c.mu.unordered {
		late := call.done != nil && now.After(call.slow) && now.After(c.mu.throttledUntil.Add(slowAfter))
		slow = slow || late
		if call.done != nil && now.After(call.deadline) && now.After(c.mu.throttledUntil.Add(c.pool.cfg.RequestTimeout)) {
			overdue = append(overdue, call)
			c.mu.unordered[id] = pendingCall{}
		}
	}
	c.mu.Unlock()

	if slow {
		c.pool.cluster.RefreshAvoiding(c.key.addr)
	}
	for _, call := range overdue {
		call.done(nil, fmt.Errorf("mq: %s did not answer in time: %w", c.key.addr, os.ErrDeadlineExceeded))
	}
	if ping {
		_ = c.SendNow(kmsg.NewPtrApiVersionsRequest(), 0, func([]byte, error) {}) // if it fails, so has the connection
	}
}

// skipOversized skips a response that is too long, and fails its request alone with err. It returns false if the
// connection has to fail instead.
func (c *Conn) skipOversized(r *bufio.Reader, size int, err error) bool {
	var id [4]byte
	if !c.key.class.isShared() || size < len(id) {
		return false
	}
	if _, err := io.ReadFull(r, id[:]); err != nil {
		return false
	}
	call, ok := c.takeCall(int32(binary.BigEndian.Uint32(id[:])))
	if !ok {
		return false
	}
	if call.done != nil {
		call.done(nil, err)
	}
	_, err = r.Discard(size - len(id))
	return err == nil
}
