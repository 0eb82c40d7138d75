//go:build integration

package server_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func TestClientsCannotPublishToSystemTopics(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		earlier := []mq.Header{{Key: "mqtt.client", Value: []byte("of an earlier release")}}
		s.cluster.ProduceRecords(&mq.Record{Topic: "mqtt.retained", Key: []byte("$SYS/old"), Value: []byte("x"), Headers: earlier})
		c := g.connect(clean("c"))
		c.subscribe("$SYS/#", 1)

		for _, topic := range []string{"$SYS", "$SYS/broker/uptime"} {
			require.Equal(s, packet.NotAuthorized, c.publishWith(retain(topic, "forged", 0)))
			hello := clean("will")
			hello.Will = &packet.Will{Topic: topic}
			require.Equal(s, packet.NotAuthorized, g.try(hello).ack.Code)
		}
		c.publish("$SYSTEM", "allowed", 1)
		c.quiet(time.Second)
	})
}

func TestBridgeGetsRetainFlagsAndNoEchoes(t *testing.T) {
	for _, version := range []packet.Version{packet.V31, packet.V311} {
		withStage(t, 1, func(s *stage) {
			const state = "$SYS/broker/connection/edge/state"
			onlySite := func(_ *mqtt.ClientInfo, _ mqtt.Action, topic string) bool { return strings.HasPrefix(topic, "site/") }
			g := s.start(1, mqtt.Config{Authorize: onlySite})
			hello := &packet.Connect{Version: version, Bridge: true, ClientID: "edge", Will: &packet.Will{Topic: state, QoS: 1, Retain: true}}
			bridge := g.connect(hello)
			bridge.publishWith(retain(state, "1", 0))
			bridge.subscribe("site/#", 1)
			bridge.publish("site/up", "own", 1)
			require.NoError(s, bridge.conn.Close())

			g.connect(clean("centre")).publishWith(retain("site/down", "kept", 0))
			require.True(s, g.connect(hello).receive("site/down", "kept").Retain)
			require.Equal(s, []string{"own", "kept"}, s.values())
		})
	}
}

func TestEmptyPropertiesPassUnaltered(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		empty := packet.Properties{
			PayloadIsUTF8: packet.Some(false), ContentType: packet.Some(""), CorrelationData: []byte{}, User: []packet.UserProperty{{}},
		}
		c, hello := g.connect(clean("c")), clean("p")
		c.subscribe("t", 1)
		hello.Will = &packet.Will{Topic: "t", Payload: []byte("will"), Retain: true, Properties: empty}
		publisher := g.connect(hello)

		publisher.publishWith(&packet.Publish{Topic: "t", QoS: 1, Properties: empty})
		require.Equal(s, empty, c.receive("t", "").Properties)
		require.NoError(s, publisher.conn.Close())
		require.Equal(s, empty, c.receive("t", "will").Properties)
		c.subscribe("t", 1)
		require.Equal(s, empty, c.receive("t", "will").Properties)
	})
}
