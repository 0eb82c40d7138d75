//go:build integration

package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

const messagesTopic = "mqtt.messages"

// startWorker finishes each message as a job. A JobQueue deletes from a topic that is in use only if it is told to.
func (s *stage) startWorker() {
	require.NoError(s, s.kafka.AlterTopicConfigs(s.ctx, messagesTopic, mq.ConfigChange{Name: "queue.delete.finished", Value: "true"}))
	jobs, err := s.kafka.NewQueue(mq.JobQueue(messagesTopic))
	require.NoError(s, err)
	go jobs.Receive(s.ctx, func(context.Context, *mq.Message) error { return nil })
}

// recordsLeft lets the gateways commit and the brokers delete, and then counts the messages.
func (s *stage) recordsLeft() int {
	testwait.Sleep(2 * time.Minute)
	return len(s.cluster.Records(messagesTopic))
}

func TestQueueLeavesTheMessagesOfAStoredSession(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		device := g.connect(durable("valve"))
		device.subscribe("valves/7", 1)
		device.disconnect()
		g.connect(clean("centre")).publish("valves/7", "close", 1)
		s.startWorker()
		require.Equal(s, 1, s.recordsLeft())

		require.NoError(s, g.Close())
		require.NoError(s, s.kafka.CreatePartitions(s.ctx, messagesTopic, 2))
		producer, err := s.cluster.Connect().NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(s, err)
		require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: messagesTopic, Partition: 1, Key: []byte("valves/7"), Value: []byte("close")}))
		require.Equal(s, 2, s.recordsLeft(), "without a gateway, and in a new partition")

		device = s.start(2, mqtt.Config{}).connect(durable("valve"))
		device.receive("valves/7", "close")
		device.receive("valves/7", "close")
		device.disconnect()
		require.Zero(s, s.recordsLeft())
	})
}

func TestGatewayHoldsWhatAnotherGatewaysClientHasNotAcknowledged(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a := s.start(1, mqtt.Config{})
		b := s.start(2, mqtt.Config{})
		s.startWorker()
		device := b.connect(durable("valve"))
		device.subscribe("valves/7", 1)
		a.connect(clean("centre")).publish("valves/7", "close", 1)
		expect[*packet.Publish](device)
		require.Equal(s, 1, s.recordsLeft())
	})
}

func TestWhatEndsASessionsHold(t *testing.T) {
	for name, c := range map[string]struct {
		cfg mqtt.Config
		qos byte
		age time.Duration // of the record, in a topic with a retention of one day
	}{
		"the session expires":       {cfg: mqtt.Config{SessionExpiryMax: 30 * time.Second}, qos: 1},
		"it has QoS 0":              {},
		"the record is over a week": {qos: 1, age: 8 * 24 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			withStage(t, 1, func(s *stage) {
				device := s.start(1, c.cfg).connect(durable("valve"))
				device.subscribe("valves/7", c.qos)
				device.disconnect()
				require.NoError(s, s.kafka.AlterTopicConfigs(s.ctx, messagesTopic, mq.ConfigChange{Name: "retention.ms", Value: "86400000"}))
				s.startWorker()

				producer, err := s.kafka.NewProducer(mq.ProducerConfig{})
				require.NoError(s, err)
				require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: messagesTopic, Key: []byte("valves/7"), Timestamp: time.Now().Add(-c.age)}))
				require.Zero(s, s.recordsLeft())
			})
		})
	}
}
