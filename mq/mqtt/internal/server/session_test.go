//go:build integration

package server_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/zk"
)

func TestSessionOutlastsItsGateway(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		c, publisher := a.connect(durable("c")), b.connect(clean("p"))
		require.False(s, c.ack.SessionPresent)
		c.subscribe("t", 2)
		for i, qos := range []byte{2, 1, 2} {
			publisher.publish("t", fmt.Sprint(i), qos)
		}
		released, first, second := expect[*packet.Publish](c), expect[*packet.Publish](c), expect[*packet.Publish](c)
		c.send(&packet.Pubrec{ID: released.ID})
		expect[*packet.Pubrel](c)
		a.kill()
		publisher.publish("t", "missed", 0)
		publisher.publishWith(&packet.Publish{Topic: "t", QoS: 1, Properties: packet.Properties{MessageExpiry: packet.Some[uint32](1)}})
		publisher.publish("t", "kept", 1)
		time.Sleep(2 * time.Second)

		c = b.connect(durable("c"))
		require.True(s, c.ack.SessionPresent)
		require.Equal(s, released.ID, expect[*packet.Pubrel](c).ID)
		for _, p := range []*packet.Publish{first, second} {
			p.Dup = true
			require.Equal(s, p, expect[*packet.Publish](c))
		}
		c.receive("t", "kept")
		c.quiet(time.Second)
		require.False(s, b.connect(clean("c")).ack.SessionPresent)
		s.awaitZnodes("/mqtt/sessions", 0)
	})
}

func TestTakeoverHandsOverExactly(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		gateways := []*gateway{s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})}
		id := "../" + strings.Repeat("ü/", 100)
		old, publisher := gateways[0].connect(durable(id)), gateways[0].connect(clean("p"))
		old.subscribe("t", 1)
		for i, n := range []int{0, 1, 0} {
			publisher.publish("t", fmt.Sprint(i), 1)
			old.receive("t", fmt.Sprint(i))
			synctest.Wait()
			c := gateways[n].connect(durable(id))
			old.closed(packet.SessionTakenOver)
			c.quiet(time.Second)
			old = c
		}
		require.Empty(s, gateways[1].Clients())
		require.Equal(s, id, gateways[0].Clients()[0].ID)
	})
}

// The old gateway's record reaches the log after the client has sent it again, or before.
func TestQoS2IsWrittenOnceByTwoGateways(t *testing.T) {
	for _, late := range []bool{true, false} {
		withStage(t, 1, func(s *stage) {
			a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
			c := a.connect(durable("c"))
			for range 64 { // each sequence has its producer id afterwards
				c.publish("t", "first", 2)
			}
			if late {
				s.cluster.Network.Partition(a.host, mqtest.Host(1))
			} else {
				s.cluster.Network.PartitionOneWay(mqtest.Host(1), a.host)
			}
			p := &packet.Publish{Topic: "t", Payload: []byte("once"), QoS: 2, ID: 1}
			c.send(p)
			c.quiet(time.Second)
			c, p.Dup = b.connect(durable("c")), true
			c.publishWith(p)
			c.lastID = 0
			c.publish("t", "same id", 2)
			s.cluster.Heal()
			time.Sleep(5 * time.Second)
			require.Equal(s, []string{"first", "once", "same id"}, mqtest.Values(s.cluster.Records("mqtt.messages"))[63:])
		})
	}
}

func TestReplacedGatewayChangesNothing(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		old := a.connect(durable("c"))
		s.cluster.Network.Partition(a.host, "zk-1")
		old.send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "old", QoS: 1}}})
		c := b.connect(durable("c"))
		c.subscribe("new", 1)
		s.cluster.Heal()
		old.closed(packet.SessionTakenOver)
		data, _, err := s.zookeeper().Get(s.ctx, "/mqtt/sessions/c")
		require.NoError(s, err)
		require.Contains(s, string(data), `"subscriptions":[{"filter":"new","qos":1}]`)
	})
}

func withWill(hello *packet.Connect, delay uint32) *packet.Connect {
	hello.Will = &packet.Will{Topic: "wills", Payload: []byte(hello.ClientID), QoS: 1, Properties: packet.Properties{WillDelay: delay}}
	return hello
}

func TestWills(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		watcher := b.connect(clean("watcher"))
		watcher.subscribe("wills", 1)
		a.connect(withWill(clean("polite"), 0)).disconnect()
		a.connect(withWill(clean("asked"), 0)).send(&packet.Disconnect{Code: packet.DisconnectWithWill})
		watcher.receive("wills", "asked")

		silent := withWill(clean("silent"), 60) // the session ends before the delay
		silent.KeepAlive = 2
		c := a.connect(silent)
		watcher.quiet(2900 * time.Millisecond)
		c.closed(packet.KeepAliveTimeout)
		watcher.receive("wills", "silent")

		for _, id := range []string{"back", "delayed"} {
			require.NoError(s, a.connect(withWill(durable(id), 5)).conn.Close())
		}
		watcher.quiet(4 * time.Second)
		b.connect(durable("back"))
		watcher.receive("wills", "delayed")
		watcher.quiet(5 * time.Second)

		orphan := withWill(clean("orphan"), 0)
		orphan.Will.Retain = true
		a.connect(orphan)
		a.kill()
		watcher.receive("wills", "orphan")
		watcher.subscribe("wills", 1)
		require.True(s, watcher.receive("wills", "orphan").Retain)
	})
}

func TestWillOutlastsEveryProcess(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		g.connect(withWill(clean("c"), 0))
		s.cluster.Kill(1)
		require.NoError(s, s.cluster.Ensemble().Kill(1))
		g.kill()
		g = s.start(1, mqtt.Config{})
		require.Error(s, g.Health())
		require.Equal(s, packet.ServerUnavailable, g.try(clean("early")).ack.Code)
		require.NoError(s, s.cluster.Ensemble().Restart(s.ctx, 1))
		s.cluster.Restart(1)
		require.Equal(s, []string{"c"}, mqtest.Values(s.cluster.WaitRecords("mqtt.messages", 1)))
		require.NoError(s, g.Health())
	})
}

func TestSessionsExpire(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{SessionExpiryMax: 5 * time.Second, SessionsMax: 1})
		c := g.connect(durable("c"))
		require.EqualValues(s, 5, c.ack.Properties.SessionExpiry.Value)
		require.Equal(s, packet.QuotaExceeded, g.try(durable("d")).ack.Code)
		c.disconnect()
		time.Sleep(4 * time.Second)
		c = g.connect(durable("c"))
		require.True(s, c.ack.SessionPresent)
		c.disconnect()
		for _, dir := range []string{"sessions", "clients", "fences"} {
			s.awaitZnodes("/mqtt/"+dir, 0)
		}
		c = g.connect(durable("d"))
		c.send(&packet.Disconnect{Properties: packet.Properties{SessionExpiry: packet.Some[uint32](0)}})
		synctest.Wait()
		require.False(s, g.connect(durable("d")).ack.SessionPresent)
	})
}

// The first format, as this release writes it, must keep opening. A later one is left to the release that knows it.
func TestStoredFormats(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g, store := s.start(1, mqtt.Config{}), s.zookeeper()
		for name, data := range map[string]string{
			"first": `{"format":1,"id":"first","expiry":60,"saved":1,"news":true,"subscriptions":[{"filter":"t","qos":1,"id":4}],` +
				`"sent":[{"log":"x@0","partition":0,"offset":1,"id":9,"qos":2,"released":true}],"received":{"5":null}}`,
			"later": `{"format":3}`,
		} {
			_, err := store.Create(s.ctx, "/mqtt/sessions/"+name, []byte(data), zk.Persistent)
			require.NoError(s, err)
		}
		c := g.connect(durable("first"))
		require.EqualValues(s, 9, expect[*packet.Pubrel](c).ID)
		c.lastID = 4
		c.publish("t", "repeated", 2)
		g.connect(clean("p")).publish("t", "new", 1)
		require.Equal(s, []uint32{4}, c.receive("t", "new").Properties.SubscriptionIDs)

		require.Equal(s, packet.ServerUnavailable, g.try(durable("later")).ack.Code)
		time.Sleep(time.Second)
		s.awaitZnodes("/mqtt/sessions", 2)
		g.connect(clean("later"))
		s.awaitZnodes("/mqtt/sessions", 1)
	})
}
