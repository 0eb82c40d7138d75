//go:build integration

package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func TestMessagesThatRetentionTookAreLogged(t *testing.T) {
	for _, restart := range []bool{false, true} {
		withStage(t, 1, func(s *stage) {
			var log testlog.Buffer
			g := s.start(1, mqtt.Config{Logger: log.Logger()})
			publisher := g.connect(clean("p"))
			devices := []string{"first", "second", "unacknowledged", "unconcerned"}
			for _, id := range devices {
				c := g.connect(durable(id))
				c.subscribe(id, 1)
				if id == "unacknowledged" {
					publisher.publish(id, "in flight", 1)
					expect[*packet.Publish](c)
				}
				c.disconnect()
			}

			testwait.Sleep(time.Second)
			publisher.publish("first", "missed", 1)
			publisher.publish("second", "missed", 1)
			testwait.Sleep(4 * time.Second)
			_, err := s.kafka.DeleteRecords(s.ctx, "mqtt.messages", map[int32]int64{0: -1})
			require.NoError(s, err)
			if restart {
				require.NoError(s, g.Close())
				g = s.start(2, mqtt.Config{Logger: log.Logger()})
			}

			for _, id := range devices {
				g.connect(durable(id))
				testwait.Sleep(2 * time.Second)
				mayMiss := id != "unconcerned" || restart // a new gateway cannot know what the records were
				require.Equal(s, mayMiss, log.Count(`or behind" client=`+id+" topic=mqtt.messages") > 0, "%s: %s", id, &log)
			}
		})
	}
}
