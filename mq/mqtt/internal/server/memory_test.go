//go:build integration

package server_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testheap"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func (g *gateway) timesReached(limit string) int {
	return g.metric(fmt.Sprintf("limit_reached_total{limit=%q}", limit))
}

// beginPacket sends a publication without its last byte.
func (c *client) beginPacket(payloadBytes int) {
	data := packet.Append(nil, packet.V5, &packet.Publish{Topic: "t", QoS: 1, ID: 1, Payload: make([]byte, payloadBytes)})
	_, err := c.conn.Write(data[:len(data)-1])
	require.NoError(c.s, err)
}

func liveHeap() int {
	synctest.Wait()
	return testheap.Live()
}

// withLeastMemory sets the smallest budget for packets of 64 KiB. Connections, accounts and queues get 512 KiB each.
func withLeastMemory(cfg mqtt.Config) mqtt.Config {
	cfg.PacketBytesMax, cfg.RetainedBytesMax = 64<<10, 64<<10
	cfg.MemoryBytesMax = 2<<20 + cfg.RetainedBytesMax
	return cfg
}

func TestConnectionsAndRetainedMessagesKeepToTheBudget(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{MemoryBytesMax: 4 << 20, PacketBytesMax: 64 << 10})
		g.connect(durable("device")).disconnect()
		synctest.Wait()

		publisher, state := g.connect(clean("p")), strings.Repeat("x", 60<<10)
		for i := range 100 {
			g.try(clean(fmt.Sprint(i)))
			publisher.publishWith(retain(fmt.Sprint(i), state, 0))
		}
		require.Len(s, g.Clients(), 49)
		require.Equal(s, 8, g.metric("retained_messages"))
		require.True(s, g.connect(durable("device")).ack.SessionPresent)
	})
}

func TestDefaultBudgetAdmitsConnectionsMaxWebSockets(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		const connections = 2500 // a budget that does not grow with ConnectionsMax admits fewer than 2,000
		g := s.start(1, mqtt.Config{ConnectionsMax: connections})
		// With this request, a connection is charged about as much as a browser's with TLS.
		request := &http.Request{RemoteAddr: "127.0.0.1:1", Header: http.Header{"Cookie": {strings.Repeat("x", 36<<10)}}}

		for i := range connections {
			near, far := net.Pipe()
			go g.ServeUpgraded(far, request)
			c := s.over(near, packet.V5)
			c.send(clean(fmt.Sprint(i)))
			require.Zero(s, expect[*packet.Connack](c).Code, "connection %d", i)
		}
	})
}

func TestManyStalledClientsWithLittleOutputAreBoundedInSum(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, withLeastMemory(mqtt.Config{InFlightMax: 1}))
		publisher, good, payload := g.connect(clean("p")), g.connect(clean("good")), strings.Repeat("x", 30<<10)
		good.subscribe("good", 1)
		for i := range 26 {
			topic := fmt.Sprint(i)
			g.connect(clean(topic)).subscribe(topic, 1)
			publisher.publish(topic, "in flight", 1)
			synctest.Wait()
			publisher.publish(topic, payload, 1)
		}
		synctest.Wait()
		require.Less(s, g.metric("queued_bytes"), 20*len(payload))

		publisher.publish("good", "small", 1)
		good.receive("good", "small")
		require.Len(s, g.Clients(), 28, "a small message waits for nobody's disconnection")
		publisher.publish("good", payload, 1)
		good.receive("good", payload)
	})
}

func TestBudgetCoversTheMemoryOfSubscriptions(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		for i, format := range []string{"%d", "homeassistant/sensor/entity-%d/state", "deep%d" + strings.Repeat("/a", 20)} {
			c := g.connect(clean(fmt.Sprint(i)))
			heap, counted := liveHeap(), g.metric("memory_bytes")
			require.Equal(s, 5000, c.subscribeMany(format, 5000, 1))
			require.Less(s, liveHeap()-heap, g.metric("memory_bytes")-counted, format)
		}
		c := g.connect(clean("one by one"))
		heap, counted := liveHeap(), g.metric("memory_bytes")
		for i := range 1500 {
			c.subscribe(fmt.Sprint("single/", i, "/state"), 1)
		}
		require.Less(s, liveHeap()-heap, g.metric("memory_bytes")-counted)
		require.Equal(s, 4800, g.connect(durable("stored")).subscribeMany("homeassistant/sensor/entity-%d/state", 4800, 1))
	})
}

func TestIncompletePacketTimesOutOnlyWhenMemoryIsShort(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, withLeastMemory(mqtt.Config{}))
		slow := g.connect(clean("slow"))
		slow.beginPacket(60 << 10)
		slow.quiet(20500 * time.Millisecond) // at each whole second the gateway reclaims memory, and would admit "new"

		for i := range 3 {
			g.connect(clean(fmt.Sprint(i))).beginPacket(60 << 10)
		}
		synctest.Wait()
		require.Equal(s, packet.QuotaExceeded, g.try(clean("new")).ack.Code)
		slow.closed(packet.QuotaExceeded)
		testwait.Sleep(2 * time.Second)
		g.connect(clean("new"))
	})
}

func TestUserShareLeavesMemoryToOthers(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{UserMemoryBytesMax: 64 << 10, PacketBytesMax: 4 << 10})
		first, second := g.connect(as("ann", clean("1"))), g.connect(as("ann", clean("2")))
		require.Less(s, first.subscribeMany("a/%d", 100, 1), 100)
		require.Equal(s, packet.QuotaExceeded, second.subscribe("b/10", 1))
		require.Positive(s, g.timesReached("UserMemoryBytesMax"))
		require.Equal(s, 50, g.connect(as("bob", clean("3"))).subscribeMany("a/%d", 50, 1))

		first.send(&packet.Unsubscribe{ID: 1, Filters: []string{"a/10"}})
		expect[*packet.Unsuback](first)
		require.Equal(s, packet.GrantedQoS1, second.subscribe("b/10", 1))
	})
}

func TestStalledClientsGiveWayWhenTheQueuesAreFull(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, withLeastMemory(mqtt.Config{InFlightMax: 1}))
		publisher, large := g.connect(clean("p")), strings.Repeat("x", 60<<10)
		stall := func(id int, topic string) {
			g.connect(clean(fmt.Sprint(topic, id))).subscribe(topic, 1)
		}
		for i := range 10 {
			stall(i, "firmware")
		}
		publisher.publish("firmware", large, 1)
		publisher.publish("firmware", large, 1)
		synctest.Wait()
		require.Less(s, g.metric("queued_bytes"), 2*len(large), "one message for many counts once")

		for i := range 7 {
			stall(i, fmt.Sprint(i))
			publisher.publish(fmt.Sprint(i), large, 1)
			publisher.publish(fmt.Sprint(i), large, 1)
		}
		synctest.Wait()
		require.Less(s, g.metric("queued_bytes"), 1<<18+len(large))
		good := g.connect(clean("good"))
		good.subscribe("good", 1)
		publisher.publish("good", large, 1)
		good.receive("good", large)
	})
}

func TestStalledSharedSubscriptionsFetchLittleAhead(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{MemoryBytesMax: 9 << 20, PacketBytesMax: 128 << 10, InFlightMax: 1})
		c, publisher := g.connect(clean("c")), g.connect(clean("p"))
		c.subscribeMany("$share/g%d/t", 8, 1)
		c.quiet(time.Second)
		for range 40 {
			publisher.publish("t", strings.Repeat("x", 100<<10), 1)
		}
		require.Less(s, s.fetched(), int64(8<<20), "all messages for all subscriptions are 32 MB")

		for range 8 * 40 {
			c.send(&packet.Puback{ID: expect[*packet.Publish](c).ID})
		}
	})
}

func TestStoredSessionsAreBoundedInSum(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, withLeastMemory(mqtt.Config{}))
		for i := range 9 {
			c := g.connect(durable(fmt.Sprint(i)))
			c.subscribe(strings.Repeat("x", 60<<10), 1)
			c.disconnect()
			synctest.Wait()
		}
		require.Equal(s, packet.QuotaExceeded, g.try(durable("new")).ack.Code)
		require.Equal(s, packet.QuotaExceeded, g.connect(durable("0")).subscribe("more", 1))
		require.Equal(s, packet.GrantedQoS1, g.connect(clean("clean")).subscribe("more", 1))
	})
}

func TestLoweredExpiryEndsStoredSessions(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		var log bytes.Buffer
		g := s.start(1, mqtt.Config{SessionsMax: 1, Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))})
		g.connect(durable("leaked")).disconnect()
		require.Equal(s, packet.QuotaExceeded, g.try(durable("new")).ack.Code)
		require.NoError(s, g.Shutdown(s.ctx))
		require.Regexp(s, "SessionsMax.*vivarium mqtt-sessions", log.String())

		g = s.start(1, mqtt.Config{SessionsMax: 1, SessionExpiryMax: 10 * time.Second})
		testwait.Sleep(8 * time.Second)
		require.Equal(s, 1, g.metric("stored_sessions"))
		testwait.Sleep(3 * time.Second)
		g.connect(durable("new"))
	})
}

func TestStalledClientsWithLittleMemoryStopNoLargeMessage(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, withLeastMemory(mqtt.Config{InFlightMax: 1}))
		for i := range 12 {
			g.connect(clean(fmt.Sprint(i))).subscribe("news", 1)
		}
		publisher, good, news := g.connect(clean("p")), g.connect(clean("good")), strings.Repeat("x", 30<<10)
		good.subscribe("good", 1)
		publisher.publish("news", news, 1)
		publisher.publish("news", news, 1)
		publisher.publish("good", news+news, 1)
		good.receive("good", news+news)
	})
}

func TestStoredSessionReturnsWhileNewClientsAreRefused(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, withLeastMemory(mqtt.Config{}))
		user := strings.Repeat("x", 3000) // takes more than a refused subscription leaves
		device := g.connect(as(user, durable("device")))
		device.subscribeMany("t/%d", 10, 1)
		device.disconnect()
		synctest.Wait()

		greedy := g.connect(clean("greedy"))
		greedy.subscribeMany("%d", 1000, 1)
		greedy.subscribeMany("more%d", 100, 1) // takes what the first packet had reserved
		require.Equal(s, packet.QuotaExceeded, g.try(as(user, durable("new"))).ack.Code)
		require.True(s, g.connect(as(user, durable("device"))).ack.SessionPresent)
	})
}

func TestSubscriptionsThatWouldOverflowTheZnodeAreRefused(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("mqtt.messages", 64)
		g := s.start(1, mqtt.Config{InFlightMax: 1})
		c, publisher := g.connect(durable("c")), g.connect(clean("p"))
		c.subscribe("t", 1)
		publisher.publish("t", "in flight", 1)
		publisher.publish("t", "waits, so that each subscription stores its start", 1)
		expect[*packet.Publish](c)
		require.InDelta(s, 3000, c.subscribeMany("homeassistant/sensor/entity-%d/state", 4800, 1), 500)
	})
}
