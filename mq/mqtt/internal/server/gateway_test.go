//go:build integration

package server_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/zk"
)

func TestInvalidConfig(t *testing.T) {
	for want, cfg := range map[string]mqtt.Config{
		"reachable from other machines": {Address: ":1883"},
		"Config.Address":                {Address: "localhost"},
		"no certificate":                {Address: "[::1]:1883", TLS: &tls.Config{}},
		"need an Address":               {Network: zk.NewMemoryNetwork()},
		"Config.Name":                   {Name: "a/b"},
		"Routes[0]: filter":             {Routes: []mqtt.Route{{Filter: "#/a", Topic: "t"}}},
		"is not the name":               {Routes: []mqtt.Route{{Filter: "a", Topic: "t/u"}}},
		"holds the retained":            {Routes: []mqtt.Route{{Filter: "a", Topic: "mqtt.retained"}}},
		"PacketBytesMax is -1":          {PacketBytesMax: -1},
		"KeepAliveMax":                  {KeepAliveMax: time.Millisecond},
	} {
		require.ErrorContains(t, cfg.Validate(), want)
	}
	require.NoError(t, mqtt.Config{Address: ":1883", AllowInsecure: true}.Validate())
	_, err := mqtt.Start(t.Context(), mqtt.Config{})
	require.ErrorContains(t, err, "needs Cluster, Node or Kafka.Seeds")
}

// foreign is a connection that claims to come from another machine.
type foreign struct{ net.Conn }

func (foreign) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

func TestEachConnectionIsJudged(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		open := s.start(1, mqtt.Config{})
		guarded := s.start(2, mqtt.Config{Authenticate: func(context.Context, *mqtt.Login) error { return nil }})
		careless := s.start(3, mqtt.Config{AllowInsecure: true})
		secure := &http.Request{RemoteAddr: "192.0.2.1:1", TLS: &tls.ConnectionState{}}
		proxied := &http.Request{RemoteAddr: "127.0.0.1:1", Header: http.Header{"X-Forwarded-For": {"192.0.2.1"}}}
		fromPage := func(origin string) *http.Request {
			return &http.Request{RemoteAddr: "127.0.0.1:1", Host: "example.org:8083", Header: http.Header{"Origin": {origin}}}
		}
		for i, tt := range []struct {
			serve    func(net.Conn)
			admitted bool
		}{
			{open.ServeConn, true},
			{func(c net.Conn) { open.ServeConn(foreign{c}) }, false},
			{func(c net.Conn) { guarded.ServeConn(foreign{c}) }, false},
			{func(c net.Conn) { careless.ServeConn(foreign{c}) }, true},
			{func(c net.Conn) { open.ServeUpgraded(c, &http.Request{RemoteAddr: "[::1]:1"}) }, true},
			{func(c net.Conn) { open.ServeUpgraded(c, proxied) }, false},
			{func(c net.Conn) { open.ServeUpgraded(c, fromPage("http://example.org:8083")) }, false},
			{func(c net.Conn) { open.ServeUpgraded(c, fromPage("null")) }, false},
			{func(c net.Conn) { open.ServeUpgraded(c, fromPage("http://localhost:3000")) }, true},
			{func(c net.Conn) { open.ServeUpgraded(c, fromPage("http://[::1]")) }, true},
			{func(c net.Conn) { open.ServeUpgraded(c, secure) }, false},
			{func(c net.Conn) { guarded.ServeUpgraded(c, secure) }, true},
		} {
			near, far := net.Pipe()
			go tt.serve(far)
			c := s.over(near, packet.V5)
			c.send(clean(""))
			ack := expect[*packet.Connack](c)
			require.Equal(s, tt.admitted, ack.Code == packet.Success, "case %d: %v", i, ack.Code)
			require.Equal(s, tt.admitted, ack.Properties.AssignedClientID != "")
		}
	})
}

func as(user string, hello *packet.Connect) *packet.Connect {
	hello.Username, hello.Password = packet.Some(user), []byte("secret")
	return hello
}

func TestHooks(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{
			Authenticate: func(_ context.Context, login *mqtt.Login) error {
				login.User = strings.ToLower(login.User)
				if string(login.Password) != "secret" {
					return errors.New("wrong password")
				}
				return nil
			},
			Authorize: func(c *mqtt.ClientInfo, _ mqtt.Action, topic string) bool {
				return c.User == "root" || (topic != "private" && topic != "wills")
			},
		})
		require.Equal(s, packet.NotAuthorized, g.try(clean("c")).ack.Code)
		require.Equal(s, packet.NotAuthorized, g.try(as("ann", withWill(clean("c"), 0))).ack.Code)
		ann, root := g.connect(as("Ann", durable("c"))), g.connect(as("root", clean("root")))
		require.Equal(s, packet.NotAuthorized, ann.subscribe("private", 1))
		require.Equal(s, packet.NotAuthorized, ann.subscribe("$share/g/private", 1))
		require.Equal(s, packet.NotAuthorized, ann.publishWith(&packet.Publish{Topic: "private", QoS: 2}))
		ann.subscribe("#", 1)
		root.publish("private", "1", 1)
		root.publish("public", "2", 1)
		ann.receive("public", "2")

		require.Equal(s, packet.NotAuthorized, g.try(as("bob", clean("c"))).ack.Code)
		data, _, err := s.zookeeper().Get(s.ctx, "/mqtt/clients/c")
		require.NoError(s, err)
		var info mqtt.ClientInfo
		require.NoError(s, json.Unmarshal(data, &info))
		require.Equal(s, "c ann 5", fmt.Sprint(info.ID, " ", info.User, " ", info.Version))
		ann.disconnect()
		require.Equal(s, packet.NotAuthorized, g.try(as("bob", clean("c"))).ack.Code)

		hello := as("ann", durable("c"))
		hello.Version = packet.V311
		ann = g.connect(hello)
		require.True(s, ann.ack.SessionPresent)
		ann.send(&packet.Publish{Topic: "private", QoS: 1, ID: 1})
		ann.closed(0)
		require.Len(s, s.cluster.Records("mqtt.messages"), 2)
	})
}

func TestZnodesAreClosedWithALogin(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{Zookeeper: zk.ClientConfig{Auth: []zk.Auth{zk.DigestAuth("gateway", "secret")}}})
		g.connect(withWill(durable("c"), 0))
		_, _, err := s.zookeeper().Get(s.ctx, "/mqtt/sessions/c")
		require.ErrorIs(s, err, zk.ErrNoAuth)
		_, err = mqtt.Start(s.ctx, mqtt.Config{Cluster: s.cluster.Cluster})
		require.ErrorIs(s, err, zk.ErrNoAuth)
	})
}

func TestZnodesAreClosedWhenEveryGatewayHasALogin(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		guarded := mqtt.Config{Zookeeper: zk.ClientConfig{Auth: []zk.Auth{zk.DigestAuth("gateway", "secret")}}}
		old, outsider := s.start(1, mqtt.Config{}), s.zookeeper()
		g := s.start(2, guarded)
		g.connect(durable("c")).subscribe("$share/g/t", 1)
		time.Sleep(12 * time.Second)
		require.True(s, old.connect(durable("c")).ack.SessionPresent)
		require.NoError(s, old.Shutdown(s.ctx))
		s.eventually("the root is closed", func() bool {
			_, _, err := outsider.Get(s.ctx, "/mqtt")
			return errors.Is(err, zk.ErrNoAuth)
		})
		require.True(s, g.connect(durable("c")).ack.SessionPresent)
		for _, path := range []string{"sessions", "sessions/c", "clients/c", "shares/%24share%2Fg%2Ft/c"} {
			_, _, err := outsider.Get(s.ctx, "/mqtt/"+path)
			require.ErrorIs(s, err, zk.ErrNoAuth, path)
		}
	})
}

func TestBadPacketEndsOnlyItsConnection(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{PacketBytesMax: 2000})
		bystander := g.connect(clean("bystander"))
		for bytes, code := range map[string]packet.ReasonCode{
			"\x30\xff\xff\xff\x7f":                           packet.PacketTooLarge,
			"\x36\x04\x00\x01a\x00":                          packet.MalformedPacket,
			"\x30\x07\x00\x01a\x03\x23\x01\x00":              packet.TopicAliasInvalid,
			string(packet.Append(nil, packet.V5, clean(""))): packet.ProtocolError,
		} {
			c := g.connect(clean("c"))
			_, err := io.WriteString(c.conn, bytes)
			require.NoError(s, err)
			c.closed(code)
		}
		bystander.publish("t", "x", 1)
		require.Equal(s, 4, g.metric("protocol_errors_total"))
	})
}

// halfCloser has the method of a TCP connection by which the gateway knows that closing may reset it.
type halfCloser struct{ net.Conn }

func (halfCloser) CloseWrite() error { return nil }

func TestClientFinishesWritingAndReadsTheReason(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{PacketBytesMax: 2000})
		l, err := s.cluster.Network.Listen(s.ctx, "tcp", "other:1883")
		require.NoError(s, err)
		defer l.Close()
		near, err := s.cluster.Network.DialContext(s.ctx, "tcp", "other:1883")
		require.NoError(s, err)
		far, err := l.Accept()
		require.NoError(s, err)
		go g.ServeConn(halfCloser{far})
		c := s.over(near, packet.V5)
		c.send(clean("c"))
		expect[*packet.Connack](c)
		c.send(&packet.Publish{Topic: "t", Payload: make([]byte, 4<<20)})
		c.closed(packet.PacketTooLarge)
	})
}

func TestLimits(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{ConnectionsMax: 1, SubscriptionsMax: 2, SharedSubscriptionsMax: 1, RetainedBytesMax: 1000, KeepAliveMax: time.Minute})
		c := g.connect(clean("c"))
		require.EqualValues(s, 60, c.ack.Properties.ServerKeepAlive.Value)
		require.Equal(s, packet.QuotaExceeded, g.try(clean("d")).ack.Code)
		require.Equal(s, packet.ClientIdentifierNotValid, g.try(clean(strings.Repeat("x", 1025))).ack.Code)
		for _, step := range []struct {
			filter string
			code   packet.ReasonCode
		}{{"$share/g/x", 0}, {"$share/h/x", packet.QuotaExceeded}, {"y", 0}, {"z", packet.QuotaExceeded}, {"y", 0}} {
			require.Equal(s, step.code, c.subscribe(step.filter, 0), step.filter)
		}
		half := strings.Repeat("x", 400)
		for _, step := range []struct {
			p    *packet.Publish
			code packet.ReasonCode
		}{{retain("a", half, 0), 0}, {retain("b", half, 0), packet.QuotaExceeded}, {retain("a", half, 0), 0}, {retain("a", "", 0), 0}, {retain("b", half, 0), 0}} {
			require.Equal(s, step.code, c.publishWith(step.p))
			synctest.Wait()
		}
		largest := &packet.Publish{Topic: "t", QoS: 1, Payload: make([]byte, c.ack.Properties.MaximumPacketSize-10)}
		require.Equal(s, packet.Success, c.publishWith(largest))
		for id := range c.ack.Properties.ReceiveMaximum {
			c.send(&packet.Publish{Topic: "t", QoS: 2, ID: id + 1})
			expect[*packet.Pubrec](c)
		}
		c.send(&packet.Publish{Topic: "t", QoS: 2, ID: 60_000})
		c.closed(packet.ReceiveMaximumExceeded)
	})
}

func TestSilentConnectionsKeepNobodyOut(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		var last *client
		for range 1100 {
			last = g.dial(packet.V311)
			synctest.Wait()
		}
		began := time.Now()
		g.connect(clean("c"))
		require.Less(s, time.Since(began), 5*time.Second)
		last.closed(0)
		require.Positive(s, g.timesReached("connections before their login"))
	})
}

func TestIdleClientHasOneGoroutine(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		g.connect(durable("first")).subscribe("t", 1)
		synctest.Wait()
		before := runtime.NumGoroutine()
		for i := range 200 {
			g.connect(durable(fmt.Sprint(i))).subscribe("t", 1)
		}
		synctest.Wait()
		require.InDelta(s, 200, runtime.NumGoroutine()-before, 50)
	})
}

func TestLostZookeeperSession(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c := g.connect(durable("c"))
		c.subscribe("t", 1)
		s.cluster.Network.Partition(g.host, "zk-1")
		c.closed(packet.ServerShuttingDown)
		require.ErrorContains(s, g.Health(), "ZooKeeper")
		s.cluster.Produce("mqtt.messages", "x")
		s.cluster.Heal()
		g.connect(clean("p")).publish("t", "meanwhile", 1)
		g.connect(durable("c")).receive("t", "meanwhile")
		require.NoError(s, g.Health())
	})
}

// Its clients are better off with another gateway.
func TestGatewayCutOffFromALeaderDisconnectsItsClients(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c := g.connect(withWill(clean("c"), 0))
		s.cluster.Network.Partition(g.host, mqtest.Host(s.cluster.WaitLeader("mqtt.messages", 0)))
		c.quiet(16 * time.Second)
		require.Error(s, g.Health())
		c.closed(packet.ServerShuttingDown)
		s.cluster.Heal()
		s.cluster.WaitRecords("mqtt.messages", 1)
	})
}

func TestTopicsGainReplicasWhenBrokersCome(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		s.cluster.Stop(3)
		g := s.start(1, mqtt.Config{})
		s.eventually("the gateway serves", func() bool { return g.Health() == nil })
		g.connect(clean("c")).publish("t", "x", 1)
		s.cluster.Restart(3)
		s.cluster.WaitInSync("mqtt.messages", 0, 3)
		s.cluster.WaitInSync("mqtt.retained", 0, 3)
		s.awaitZnodes("/mqtt/narrow", 0)
	})
}

func TestShutdown(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		l, err := s.cluster.Network.Listen(s.ctx, "tcp", "other:1883")
		require.NoError(s, err)
		served := make(chan error, 1)
		go func() { served <- g.Serve(l) }()
		c, silent := g.connect(withWill(clean("c"), 0)), g.dial(packet.V311)
		synctest.Wait()
		require.NoError(s, g.Shutdown(s.ctx))
		c.closed(packet.ServerShuttingDown)
		silent.closed(0)
		require.ErrorIs(s, <-served, mq.ErrClosed)
		require.ErrorIs(s, g.Health(), mq.ErrClosed)
		require.Len(s, s.cluster.Records("mqtt.messages"), 1)

		g = s.start(2, mqtt.Config{})
		g.connect(withWill(clean("c"), 0))
		s.cluster.Network.Isolate(g.host, clusterHosts(1)...)
		ctx, cancel := context.WithTimeout(s.ctx, time.Second)
		defer cancel()
		require.ErrorIs(s, g.Shutdown(ctx), context.DeadlineExceeded)
	})
}
