//go:build integration

package server_test

import (
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/mqtt/sessionadmin"
	"github.com/vivarium-go/vivarium/internal/testtools/testheap"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// Clients fill every count and every size to its limit, while two well-behaved clients go on working. Without the
// budget, the subscriptions alone would take over 300 MB, and the unfinished CONNECT packets 128 MB.
func TestEveryLimitAtOnce(t *testing.T) {
	testheap.Capped(t, 192<<20, func(t *testing.T) { withStage(t, 1, fillEveryLimit) })
}

func fillEveryLimit(s *stage) {
	const partBytes = 4 << 20 // for the connections, the accounts, the queues and the stored sessions
	cfg := mqtt.Config{
		MemoryBytesMax: 17 << 20, RetainedBytesMax: 1 << 20, UserMemoryBytesMax: 2 << 20, PacketBytesMax: 128 << 10,
		ConnectionsMax: 200, SessionsMax: 12, SubscriptionsMax: 1000, SharedSubscriptionsMax: 2, InFlightMax: 2,
	}
	g := s.start(1, cfg)
	good, sender := g.connect(durable("good")), g.connect(clean("sender"))
	good.subscribe("good", 1)

	f := &limitFiller{s: s, g: g, cfg: cfg, publisher: sender}
	for _, fill := range []func(){
		f.packetSize, f.storedSessions, f.retainedMessages, f.connections, f.exchanges, f.subscriptions, f.queues,
		f.incompletePackets, f.logins,
	} {
		fill()
		synctest.Wait()
		sender.publish("good", "small", 1)
		good.receive("good", "small")
	}

	s.Logf("the gateway counts %d MiB; with its cluster and its clients it holds %d MiB", g.metric("memory_bytes")>>20, liveHeap()>>20)
	for _, limit := range []string{
		"MemoryBytesMax", "UserMemoryBytesMax", "RetainedBytesMax", "PacketBytesMax", "StoredFilterBytes",
		"ConnectionsMax", "SessionsMax", "SubscriptionsMax", "SharedSubscriptionsMax", "connections before their login",
	} {
		require.Positive(s, g.timesReached(limit), limit)
	}
	require.Equal(s, cfg.ConnectionsMax, g.metric("clients"))
	require.Equal(s, cfg.SessionsMax, g.metric("stored_sessions"))
	require.InEpsilon(s, partBytes, g.metric("stored_session_bytes"), 0.2)
	require.InEpsilon(s, partBytes, g.metric("queued_bytes"), 0.2)
	require.InEpsilon(s, partBytes/2, g.metric("index_bytes"), 0.3)
	require.InEpsilon(s, cfg.RetainedBytesMax, g.metric("retained_bytes"), 0.1)
	require.InDelta(s, 0.85, float64(g.metric("memory_bytes"))/float64(cfg.MemoryBytesMax), 0.15)

	sender.publish("good", largeText, 1) // it may wait until stalled clients have been disconnected
	good.receive("good", largeText)

	for _, c := range append(f.leaked, good, sender) {
		_ = c.conn.Close()
	}
	s.awaitZnodes("/mqtt/clients", 0)
	_, _, err := sessionadmin.Store{Client: s.zookeeper(), Name: "mqtt"}.Delete(s.ctx, sessionadmin.Selection{})
	require.NoError(s, err)
	s.eventually("only the retained messages take memory", func() bool {
		return g.metric("memory_bytes")+g.metric("stored_session_bytes") == g.metric("retained_bytes")
	})
	s.awaitZnodes("/mqtt/shares", 0)
}

var largeText = strings.Repeat("x", 60<<10)

// limitFiller plays the greedy clients. They connect by pipes, which buffer nothing that the gateway has not read.
type limitFiller struct {
	s         *stage
	g         *gateway
	cfg       mqtt.Config
	publisher *client
	leaked    []*client
}

func (f *limitFiller) pipe(serve func(net.Conn)) *client {
	near, far := net.Pipe()
	go serve(far)
	return f.s.over(near, packet.V5)
}

// leak connects a client with the longest id, and keeps it if the gateway admits it. Each user gets 50 clients.
func (f *limitFiller) leak(serve func(net.Conn)) (admitted bool) {
	c, n := f.pipe(serve), len(f.leaked)
	c.send(as(fmt.Sprint("user", n/50), clean(fmt.Sprintf("%01024d", n))))
	if expect[*packet.Connack](c).Code.Failed() {
		synctest.Wait()
		return false
	}

	c.subscribe(fmt.Sprint("flood/", n), 1)
	f.leaked = append(f.leaked, c)
	return true
}

func (f *limitFiller) packetSize() {
	c := f.g.connect(clean("oversized"))
	c.beginPacket(f.cfg.PacketBytesMax)
	c.closed(packet.PacketTooLarge)
	require.NoError(f.s, c.conn.Close())
}

// storedSessions fills the number of sessions and of shared subscriptions first, and then the sessions' sizes.
func (f *limitFiller) storedSessions() {
	var admitted []*client
	for i := range f.cfg.SessionsMax {
		hello := durable(fmt.Sprint("absent", i))
		hello.Will = &packet.Will{Topic: "will", Payload: []byte(largeText), Properties: packet.Properties{WillDelay: 3000}}
		if c := f.g.try(hello); c.ack.Code == packet.Success {
			c.subscribe(fmt.Sprint("$share/g", i, "/flood/0"), 1)
			c.subscribe("flood/#", 1)
			admitted = append(admitted, c)
		}
	}

	for _, c := range admitted {
		for i := range 5 {
			c.subscribeMany(fmt.Sprint(i, "-%d", largeText[:55<<10]), 2, 1)
		}
		require.NoError(f.s, c.conn.Close())
		synctest.Wait()
	}
}

func (f *limitFiller) retainedMessages() {
	for i := range 20 {
		f.publisher.publishWith(retain(fmt.Sprint("state/", i), largeText, 0))
	}
}

// connections fills the connections' memory with WebSockets, and then their number with plain ones, which take less.
func (f *limitFiller) connections() {
	for range f.cfg.ConnectionsMax - 9 {
		require.True(f.s, f.leak(f.g.ServeConn))
	}

	request := httptest.NewRequest("GET", "/", nil)
	request.RemoteAddr = "127.0.0.1:1"
	request.Header.Set("Cookie", largeText[:24<<10])
	for f.leak(func(conn net.Conn) { f.g.ServeUpgraded(conn, request) }) {
	}

	before := len(f.leaked)
	for f.leak(f.g.ServeConn) {
	}
	require.Greater(f.s, len(f.leaked), before, "memory has stopped the WebSockets")
}

// exchanges fills each client's topic aliases. One client also fills the user properties of a packet, and the
// publications that await PUBREL.
func (f *limitFiller) exchanges() {
	for _, c := range f.leaked {
		for alias := range f.publisher.ack.Properties.TopicAliasMaximum {
			c.send(&packet.Publish{Topic: largeText[:256], Properties: packet.Properties{TopicAlias: alias + 1}})
		}
	}

	c := f.leaked[len(f.leaked)-1]
	manyProperties := packet.Properties{User: make([]packet.UserProperty, 16_384)}
	c.publishWith(&packet.Publish{Topic: "t", QoS: 1, Properties: manyProperties})
	for id := range f.publisher.ack.Properties.ReceiveMaximum {
		c.send(&packet.Publish{Topic: "t", QoS: 2, ID: id + 1})
		require.Equal(f.s, packet.Success, expect[*packet.Pubrec](c).Code)
	}
}

func (f *limitFiller) subscriptions() {
	f.leaked[0].subscribe("$share/g0/flood/0", 1)
	f.leaked[0].subscribeMany("%d", f.cfg.SubscriptionsMax, 1)
	for i, c := range f.leaked {
		c.subscribeMany(fmt.Sprint(i, "-%d", strings.Repeat("/a", 15)), f.cfg.SubscriptionsMax, 1)
	}
}

// queues fills each client's window, and then its queue. The same messages fill the index of the stored sessions.
func (f *limitFiller) queues() {
	for i, c := range f.leaked {
		for range f.cfg.InFlightMax {
			f.publisher.publish(fmt.Sprint("flood/", i), "never acknowledged", 1)
			expect[*packet.Publish](c)
		}
	}
	for i := range f.leaked {
		f.publisher.publish(fmt.Sprint("flood/", i), largeText[:28<<10], 1)
	}
}

func (f *limitFiller) incompletePackets() {
	data := packet.Append(nil, packet.V5, &packet.Publish{Topic: "t", Payload: make([]byte, f.cfg.PacketBytesMax-100)})
	for _, c := range f.leaked {
		go c.sendAllButLastByte(data)
	}
}

// logins takes every place for pending logins, each with an incomplete CONNECT whose user name and
// password are large. One more connection waits for a place.
func (f *limitFiller) logins() {
	hello := as(largeText, clean("pending"))
	hello.Password = []byte(largeText)
	data := packet.Append(nil, packet.V5, hello)
	for range 1024 + 1 {
		go f.pipe(f.g.ServeConn).sendAllButLastByte(data)
	}
}

// sendAllButLastByte returns when the gateway has read those bytes, or the connection has ended.
func (c *client) sendAllButLastByte(data []byte) { _, _ = c.conn.Write(data[:len(data)-1]) }

func TestUnreadRepliesShowAsALimit(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		near, far := net.Pipe()
		go g.ServeConn(far)
		c := s.over(near, packet.V5)
		c.send(clean("never reads"))
		expect[*packet.Connack](c)

		pings := strings.Repeat("\xc0\x00", 64<<10)
		require.NoError(s, near.SetWriteDeadline(time.Time{}))
		_, err := io.WriteString(near, pings)
		require.ErrorIs(s, err, io.ErrClosedPipe)
		require.Equal(s, 1, g.timesReached("seconds for a client to read"))
	})
}
