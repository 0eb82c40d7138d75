//go:build integration

package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// A subscriber rejects the command "open", and redrives it after "close". A device must not get "open" again.
func TestDevicesGetNoCopyThatWasRedrivenForAQueue(t *testing.T) {
	cfg := mqtt.Config{Routes: []mqtt.Route{{Filter: "door", Topic: "doors"}}}
	for name, later := range map[string][]string{"the copy is last": nil, "a message follows": {"lock"}} {
		t.Run(name, func(t *testing.T) {
			withStage(t, 1, func(s *stage) {
				withHistory := map[string]string{"retention.ms": "3600000"} // in memory the subscriber would free its events
				require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "doors", Configs: withHistory}))
				g := s.start(1, cfg)
				live := g.connect(clean("live"))
				live.subscribe("door", 1)
				for _, id := range []string{"stored", "stored elsewhere"} {
					absent := g.connect(durable(id))
					absent.subscribe("door", 1)
					absent.disconnect()
				}

				publisher := g.connect(clean("publisher"))
				publisher.publish("door", "open", 1)
				publisher.publish("door", "close", 1)
				s.rejectAndRedrive("doors", "open")
				for _, command := range later {
					publisher.publish("door", command, 1)
				}

				// The second gateway has no index of these records, and reads them from the log.
				devices := []*client{live, g.connect(durable("stored")), s.start(2, cfg).connect(durable("stored elsewhere"))}
				for _, device := range devices {
					for _, command := range append([]string{"open", "close"}, later...) {
						device.receive("door", command)
					}
				}
				for _, device := range devices {
					device.quiet(2 * time.Second)
				}
				publisher.publish("door", "end", 1)
				for _, device := range devices {
					device.receive("door", "end")
				}
			})
		})
	}
}

// rejectAndRedrive lets a subscriber of a topic reject the event with a value, and redrives that event.
func (s *stage) rejectAndRedrive(topic, value string) {
	audit, err := s.kafka.NewQueue(mq.EventQueue("audit."+topic, topic))
	require.NoError(s, err)
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
	defer cancel()
	require.NoError(s, audit.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		if string(m.Value) == value {
			return mq.Reject(nil)
		}
		return nil
	}))

	redriven, err := audit.Redrive(s.ctx)
	require.NoError(s, err)
	require.Equal(s, 1, redriven)
}
