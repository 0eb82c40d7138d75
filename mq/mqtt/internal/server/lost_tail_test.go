//go:build integration

package server_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// withFragileLog runs a test whose messages are on the brokers 1 and 2, either of which may commit alone. The client
// "c" has subscribed to "t", and has received one message.
func withFragileLog(t *testing.T, fn func(s *stage, g *gateway, c *client)) {
	withStage(t, 3, func(s *stage) {
		spec := mq.TopicSpec{Name: "mqtt.messages", Assignment: [][]int32{{1, 2}}, Configs: map[string]string{"min.insync.replicas": "1"}}
		require.NoError(s, s.kafka.CreateTopic(s.ctx, spec))
		g := s.start(1, mqtt.Config{})
		hello := durable("c")
		hello.Properties.ReceiveMaximum = 2
		c := g.connect(hello)
		c.subscribe("t", 1)
		s.writeWords("t", "kept")
		c.receiveWords("t", "kept")
		fn(s, g, c)
	})
}

// writeWords appends one batch with a message for each word.
func (s *stage) writeWords(topic, words string) {
	producer, err := s.kafka.NewProducer(mq.ProducerConfig{Linger: 10 * time.Millisecond})
	require.NoError(s, err)
	defer producer.Close()
	var records []*mq.Record
	for word := range strings.FieldsSeq(words) {
		records = append(records, &mq.Record{Topic: "mqtt.messages", Key: []byte(topic), Value: []byte(word)})
	}
	require.NoError(s, producer.SendSync(s.ctx, records...))
}

// receiveWords expects just these messages, each for the first time.
func (c *client) receiveWords(topic, words string) {
	c.s.Helper()
	for word := range strings.FieldsSeq(words) {
		require.False(c.s, c.receive(topic, word).Dup)
	}
	c.quiet(2 * time.Second)
}

// receiveDoomed has the client receive two messages that only broker 1 has, and disconnect.
func (c *client) receiveDoomed() {
	c.s.cluster.Stop(2)
	c.s.writeWords("t", "lost1 lost2")
	c.receiveWords("t", "lost1 lost2")
	c.disconnect()
}

// replaceByStaleReplica leaves the partition without a leader, and with only broker 2.
func (s *stage) replaceByStaleReplica() {
	s.cluster.Kill(1)
	testwait.Sleep(5 * time.Second)
	require.NoError(s, s.cluster.Cluster.Restart(s.ctx, 2))
	testwait.Sleep(time.Second)
}

func (s *stage) acceptLoss() {
	require.NoError(s, s.kafka.ElectLeaders(s.ctx, mq.ElectUnclean, mq.TopicPartition{Topic: "mqtt.messages"}))
	s.cluster.Restart(1)
}

func (s *stage) loseTail() {
	s.replaceByStaleReplica()
	s.acceptLoss()
}

func TestSessionGetsNewMessagesAfterALostTail(t *testing.T) {
	for _, words := range []string{"x", "x y z"} {
		for _, newGateway := range []bool{false, true} {
			t.Run(fmt.Sprint(words, " new gateway ", newGateway), func(t *testing.T) {
				withFragileLog(t, func(s *stage, g *gateway, c *client) {
					c.receiveDoomed()
					s.loseTail()
					s.writeWords("t", words)
					testwait.Sleep(10 * time.Second)
					if newGateway {
						g = s.start(2, mqtt.Config{})
					}
					c = g.connect(durable("c"))
					c.receiveWords("t", words)
					c.disconnect()
					g.connect(durable("c")).quiet(2 * time.Second)
				})
			})
		}
	}
}

// The gateway's consumer has read nothing, and gets no response until the log has grown beyond its offset again.
func TestIdleGatewayNoticesALostTail(t *testing.T) {
	withFragileLog(t, func(s *stage, g *gateway, c *client) {
		c.receiveDoomed()
		require.NoError(s, g.Shutdown(s.ctx))
		g = s.start(2, mqtt.Config{})
		c = g.connect(durable("c"))
		s.replaceByStaleReplica()
		s.cluster.Network.Partition(g.host, "mq-2")
		s.acceptLoss()
		s.writeWords("t", "x y z")
		s.cluster.Heal()
		c.closed(packet.ServerShuttingDown)
		g.connect(durable("c")).receiveWords("t", "x y z")
	})
}

// Such a gateway has no consumer, and only asks where the logs end.
func TestGatewayWithoutSubscribersNoticesALostTail(t *testing.T) {
	withFragileLog(t, func(s *stage, g *gateway, c *client) {
		c.receiveDoomed()
		g.connect(clean("c")).disconnect() // deletes the session
		require.NoError(s, g.Shutdown(s.ctx))
		g = s.start(2, mqtt.Config{})
		s.loseTail()
		s.writeWords("t", "history")
		testwait.Sleep(20 * time.Second)

		c = g.connect(durable("c"))
		c.subscribe("t", 1)
		s.writeWords("t", "x")
		c.receiveWords("t", "x")
	})
}

func TestSessionResumesBeforeALostTailIsAccepted(t *testing.T) {
	withFragileLog(t, func(s *stage, g *gateway, c *client) {
		c.receiveDoomed()
		require.NoError(s, g.Shutdown(s.ctx))
		s.replaceByStaleReplica()
		g = s.start(2, mqtt.Config{})
		g.connect(durable("c")).disconnect() // the save keeps the epoch
		c = g.connect(durable("c"))
		s.acceptLoss()
		s.writeWords("t", "x y z")
		c.receiveWords("t", "x y z")
	})
}

func TestOffsetIsHeldWhileALostTailIsPossible(t *testing.T) {
	withFragileLog(t, func(s *stage, g *gateway, c *client) {
		c.receiveDoomed()
		require.NoError(s, g.Shutdown(s.ctx))
		s.loseTail()
		s.writeWords("t", "w x y")
		s.writeWords("later", "history")
		s.cluster.Inject(kmsg.OffsetForLeaderEpoch, mqtest.Fault{Drop: true, Times: mqtest.Always})
		g = s.start(2, mqtt.Config{})
		c = g.connect(durable("c"))
		c.subscribe("later", 1)
		s.writeWords("t", "z")
		c.quiet(10 * time.Second)
		c.disconnect()

		c = g.connect(durable("c"))
		s.cluster.Heal()
		c.receiveWords("t", "w x y z")
	})
}

// The client has two packets in flight and one waiting, so it has not reached the start of its second subscription.
func TestPacketsAndSubscriptionsInALostTail(t *testing.T) {
	withFragileLog(t, func(s *stage, g *gateway, c *client) {
		s.cluster.Stop(2)
		c.subscribe("t", 2)
		publisher := g.connect(clean("p"))
		for _, qos := range []byte{2, 1, 1} {
			publisher.publish("t", "lost", qos)
		}
		id := expect[*packet.Publish](c).ID
		expect[*packet.Publish](c)
		c.subscribe("later", 1)
		c.disconnect()
		require.NoError(s, g.Shutdown(s.ctx))
		s.loseTail()
		s.writeWords("later", "w x y z")

		c = s.start(2, mqtt.Config{}).connect(durable("c"))
		require.Equal(s, id, expect[*packet.Pubrel](c).ID)
		c.send(&packet.Pubcomp{ID: id})
		c.receiveWords("later", "w x y z")
	})
}

// An idle gateway asks where its epoch has ended, and so does a resumed session.
func TestChangeOfLeaderIsNoLostTail(t *testing.T) {
	for name, fail := range map[string]func(*mqtest.Cluster, int32){"kill": (*mqtest.Cluster).Kill, "isolate": (*mqtest.Cluster).Isolate} {
		t.Run(name, func(t *testing.T) {
			withFragileLog(t, func(s *stage, _ *gateway, c *client) {
				c.disconnect()
				g := s.start(2, mqtt.Config{})
				present := g.connect(durable("present"))
				present.subscribe("t", 1)
				fail(s.cluster, 1)
				s.cluster.WaitLeader("mqtt.messages", 0, 1)
				s.writeWords("t", "x y")
				present.receiveWords("t", "x y")
				g.connect(durable("c")).receiveWords("t", "x y")
			})
		})
	}
}
