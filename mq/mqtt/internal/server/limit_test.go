//go:build integration

package server_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func TestRaisedPacketLimitHoldsOnExistingTopics(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		require.NoError(s, s.start(1, mqtt.Config{}).Close())
		c := s.start(2, mqtt.Config{PacketBytesMax: 4_000_000}).connect(clean("camera"))
		picture := strings.Repeat("x", 2_000_000)
		c.publish("picture", picture, 1)
		require.Len(s, s.cluster.Records("mqtt.messages")[0].Value, len(picture))
	})
}

func TestPacketLimitThatCannotHoldIsLogged(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		require.NoError(s, s.start(1, mqtt.Config{}).Close())
		s.cluster.Inject(kmsg.IncrementalAlterConfigs, mqtest.Fault{Err: mq.ErrTopicAuthorizationFailed, Times: mqtest.Always})
		var log testlog.Buffer
		c := s.start(2, mqtt.Config{PacketBytesMax: 4_000_000, Logger: log.Logger()}).connect(clean("camera"))
		c.publish("picture", "small", 1)
		require.Contains(s, log.String(), "cannot raise a topic's max.message.bytes")
	})
}
