//go:build integration

package server_test

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

func TestPanicOfAHookIsARefusal(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{
			Logger: slog.New(slog.DiscardHandler),
			Authenticate: func(_ context.Context, login *mqtt.Login) error {
				_ = login.Password[0]
				return nil
			},
			Authorize: func(_ *mqtt.ClientInfo, _ mqtt.Action, topic string) bool { return topic[1] != 0 },
		})
		require.Equal(s, packet.NotAuthorized, g.try(clean("c")).ack.Code)
		c := g.connect(as("ann", clean("c")))
		require.Equal(s, packet.NotAuthorized, c.subscribe("t", 1))
		require.Equal(s, packet.NotAuthorized, c.publishWith(&packet.Publish{Topic: "t", QoS: 1}))
		c.publish("long", "x", 1)
	})
}

func TestBlockedHookDelaysOnlyItsClient(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		release := make(chan struct{})
		defer close(release)
		g := s.start(1, mqtt.Config{Authorize: func(_ *mqtt.ClientInfo, _ mqtt.Action, topic string) bool {
			if topic == "stuck" {
				<-release
			}
			return true
		}})
		c := g.connect(clean("c"))
		c.send(&packet.Publish{Topic: "stuck"})
		s.cluster.Network.Partition(g.host, "zk-1")
		c.closed(packet.ServerShuttingDown)
		s.cluster.Heal()
		s.eventually("the gateway serves again", func() bool { return g.Health() == nil })
		g.connect(clean("other")).publish("t", "x", 1)
		require.ErrorContains(s, g.Close(), "has not returned")
	})
}

func TestMemberThatLostItsRightTakesNoSharedMessages(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		var revoked atomic.Bool
		g := s.start(1, mqtt.Config{Authorize: func(c *mqtt.ClientInfo, _ mqtt.Action, _ string) bool { return c.ID != "old" || !revoked.Load() }})
		old, worker := g.connect(durable("old")), g.connect(clean("worker"))
		old.subscribe("$share/g/t", 1)
		worker.subscribe("$share/g/t", 1)
		old.disconnect()
		revoked.Store(true)
		old = g.connect(durable("old"))
		publisher := g.connect(clean("publisher"))
		for _, payload := range []string{"1", "2", "3"} {
			publisher.publish("t", payload, 1)
			worker.receive("t", payload)
		}
		old.send(&packet.Unsubscribe{ID: 1, Filters: []string{"$share/g/t"}})
		expect[*packet.Unsuback](old)
		s.awaitZnodes("/mqtt/shares/%24share%2Fg%2Ft", 1)
	})
}

// The session is what a connection leaves that ends between the save of a sequence id and the write of its record.
func TestSequenceIDGivesNoRightToAnotherTopic(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{Authorize: func(_ *mqtt.ClientInfo, _ mqtt.Action, topic string) bool { return topic != "private" }})
		producer, err := s.kafka.NewProducerID(s.ctx)
		require.NoError(s, err)
		now := time.Now().UnixMilli()
		state := session.State{ClientID: "c", Expiry: 3600, Saved: now, Left: now, Received: map[uint16]*session.SequenceID{1: {Topic: "mqtt.messages", Producer: producer}}}
		_, err = s.zookeeper().Create(s.ctx, "/mqtt/sessions/c", state.Encode(), zk.Persistent)
		require.NoError(s, err)
		c := g.connect(durable("c"))
		require.True(s, c.ack.SessionPresent)
		require.Equal(s, packet.NotAuthorized, c.publishWith(&packet.Publish{Topic: "private", QoS: 2, Dup: true}))
		require.Empty(s, s.cluster.Records("mqtt.messages"))
	})
}

func TestShutdownDoesNotWaitForTLSClientThatDoesNotRead(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		keys := testcert.New(s.TempDir()).Issue("gateway")
		certificate, err := tls.LoadX509KeyPair(keys, keys)
		require.NoError(s, err)
		g := s.start(1, mqtt.Config{})
		near, far := net.Pipe()
		defer near.Close()
		go g.ServeConn(tls.Server(far, &tls.Config{Certificates: []tls.Certificate{certificate}, SessionTicketsDisabled: true}))
		c := s.over(tls.Client(near, &tls.Config{InsecureSkipVerify: true}), packet.V5)
		c.send(withWill(clean("c"), 0))
		expect[*packet.Connack](c)
		ctx, cancel := context.WithTimeout(s.ctx, 4*time.Second)
		defer cancel()
		require.NoError(s, g.Shutdown(ctx))
		require.Len(s, s.cluster.Records("mqtt.messages"), 1)
	})
}

func TestShutdownEndsWhileAPartitionHasNoLeader(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		spec := mq.TopicSpec{Name: "mqtt.messages", Assignment: [][]int32{{3}}}
		require.NoError(s, s.kafka.CreateTopic(s.ctx, spec))
		g := s.start(1, mqtt.Config{})
		c := g.connect(clean("c"))
		s.cluster.Stop(3)
		c.send(&packet.Publish{Topic: "t", QoS: 1, ID: 1})
		synctest.Wait()
		ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()
		require.NoError(s, g.Shutdown(ctx))
	})
}

// Any Kafka client may create the topic. The program must start all the same, since it may have the only brokers.
func TestGatewayWaitsUntilAWrongTopicIsDeleted(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("mqtt.retained", 2)
		g := s.start(1, mqtt.Config{})
		require.ErrorContains(s, g.Health(), "mqtt.retained has 2 partitions")
		require.NoError(s, s.kafka.DeleteTopics(s.ctx, "mqtt.retained"))
		s.eventually("the gateway serves", func() bool { return g.Health() == nil })
	})
}

func TestConnectHasFewUserProperties(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g, hello := s.start(1, mqtt.Config{}), clean("c")
		hello.Properties.User = make([]packet.UserProperty, 1025)
		require.Equal(s, packet.PacketTooLarge, g.try(hello).ack.Code)
		require.Equal(s, 1, g.timesReached("size of a CONNECT"))
		hello.Properties.User = hello.Properties.User[1:]
		g.connect(hello)
	})
}

func TestWillIsAuthorizedAgainWhenItIsSent(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		old := s.start(1, mqtt.Config{})
		for _, user := range []string{"ann", "bob"} {
			hello := as(user, withWill(clean(user+"-1"), 0))
			hello.Will.Retain = user == "bob"
			old.connect(hello)
		}
		old.kill()
		s.start(2, mqtt.Config{Authorize: func(c *mqtt.ClientInfo, action mqtt.Action, topic string) bool {
			return c.User == "ann" && c.ID == "ann-1" && c.Address != "" && action == mqtt.Publish && topic == "wills"
		}})
		s.awaitZnodes("/mqtt/sessions", 0)
		require.Equal(s, []string{"ann-1"}, s.values())
		require.Empty(s, s.cluster.Records("mqtt.retained"))
	})
}

func TestDisconnectReachesALoginUnderWay(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		checked := make(chan struct{})
		g := s.start(1, mqtt.Config{Authenticate: func(context.Context, *mqtt.Login) error {
			<-checked
			return nil
		}})
		c := g.dial(packet.V5)
		c.send(clean("c"))
		synctest.Wait()

		g.Disconnect(func(mqtt.ClientInfo) bool { return true })
		close(checked)
		require.Equal(s, packet.ServerUnavailable, expect[*packet.Connack](c).Code)
	})
}
