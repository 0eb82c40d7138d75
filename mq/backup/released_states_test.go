package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	amqpframe "github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

var gatewaysVersion1 = storedState{
	populate: func(t *testing.T, c gatewayCluster) { c.gateways().Populate(t) },
	check:    func(t *testing.T, c gatewayCluster) { c.gateways().Check(t) },
}

// A queue with more than eight levels of priority and a delayed exchange have znodes of format 2.
var amqpVersion2 = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		desk := c.connectAMQP(t)
		levels := amqpArgument("x-max-priority", amqpfield.Int(10))
		testamqp.Call[*amqpframe.QueueDeclareOK](desk, &amqpframe.QueueDeclare{Queue: "tickets", Durable: true, Arguments: levels})
		routing := amqpArgument("x-delayed-type", amqpfield.String("direct"))
		desk.Do(&amqpframe.ExchangeDeclare{Exchange: "later", Type: "x-delayed-message", Durable: true, Arguments: routing}, amqpframe.ExchangeDeclareOK)
		desk.Do(&amqpframe.QueueBind{Queue: "tickets", Exchange: "later", Key: "ticket"}, amqpframe.QueueBindOK)
		desk.Publish("later", "ticket", "old")
		desk.Close()
	},
	check: func(t *testing.T, c gatewayCluster) {
		desk := c.connectAMQP(t)
		desk.Publish("later", "ticket", "new")
		desk.Consume("tickets")
		require.Equal(t, []string{"old", "new"}, []string{desk.Receive(), desk.Receive()})
		desk.Close()
	},
}

// A connected session that has many subscriptions and uses QoS 2 has format 2.
var mqttVersion2 = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		panel := c.connectMQTT(t, "panel")
		for i := range 100 {
			require.EqualValues(t, 1, panel.Subscribe(fmt.Sprintf("plant/boilers/%d/pressure", i)))
		}
		for range 3 {
			require.Equal(t, packet.Success, panel.PublishExactlyOnce("plant/panel", "on"))
		}
		session := must(c.Ensemble().Connect(t.Context()))(t)
		defer session.Close()
		split, _, err := session.Children(t.Context(), "/mqtt/progress")
		require.NoError(t, err)
		require.Len(t, split, 1)
	},
	check: func(t *testing.T, c gatewayCluster) {
		require.Equal(t, packet.Success, c.connectMQTT(t, "boiler").Publish("plant/boilers/99/pressure", "3"))
		panel := c.connectMQTT(t, "panel")
		require.True(t, panel.Connack.SessionPresent)
		require.Equal(t, "plant/boilers/99/pressure 3", panel.Receive())
	},
}

var groupOffsets = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		c.CreateTopic("payments", 1)
		c.Produce("payments", "first", "second")
		require.Equal(t, "first", c.consumeOne(t, "payments"))
	},
	check: func(t *testing.T, c gatewayCluster) {
		require.Equal(t, "second", c.consumeOne(t, "payments"))
	},
}

// The record of a committed offset ends with a trailer, which has the id of the topic.
var offsetTrailer = storedState{
	populate: groupOffsets.populate,
	check: func(t *testing.T, c gatewayCluster) {
		var ids [][16]byte
		for _, r := range c.Records("__consumer_offsets") {
			if bytes.Contains(r.Key, []byte("payments")) {
				ids = append(ids, must(classicgroup.ParseOffsetValue(r.Value))(t).TopicID)
			}
		}
		require.Contains(t, ids, must(c.Connect().DescribeTopic(t.Context(), "payments"))(t).ID)
		groupOffsets.check(t, c)
	},
}

// Each job's value names its state.
var jobsInEveryState = storedState{
	populate: func(t *testing.T, c gatewayCluster) {
		jobs := must(c.Connect().NewQueue(mq.JobQueue("mail")))(t)
		for _, state := range []string{"retrying", "done", "dead", "running", "ready"} {
			require.NoError(t, jobs.Send(t.Context(), &mq.Message{Value: []byte(state)}))
		}
		require.NoError(t, jobs.Send(t.Context(), &mq.Message{Value: []byte("delayed"), Delay: 20 * time.Minute}))

		verdicts := map[string]error{"retrying": mq.RetryAfter(15*time.Minute, errors.New("busy")), "dead": mq.Reject(nil)}
		go jobs.Receive(t.Context(), func(_ context.Context, m *mq.Message) error {
			if string(m.Value) == "running" {
				<-t.Context().Done()
			}
			return verdicts[string(m.Value)]
		})
		c.WaitRecords("dlq.mail", 1)
		testwait.Sleep(time.Second)
	},
	check: func(t *testing.T, c gatewayCluster) {
		ctx, cancel := context.WithTimeout(t.Context(), 11*time.Minute)
		defer cancel()
		var handled []string
		jobs := must(c.Connect().NewQueue(mq.JobQueue("mail")))(t)
		require.NoError(t, jobs.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			handled = append(handled, string(m.Value))
			return nil
		}))
		require.ElementsMatch(t, []string{"running", "ready", "retrying", "delayed"}, handled)
		require.Equal(t, []string{"retrying", "delayed"}, handled[2:])
		require.Equal(t, []string{"dead"}, mqtest.Values(c.Records("dlq.mail")))
	},
}

func (c gatewayCluster) connectAMQP(t *testing.T) *testamqp.Client {
	return testamqp.Connect(t, must(c.Dial("tcp", c.gateways().AMQP))(t), "guest", "guest")
}

func (c gatewayCluster) connectMQTT(t *testing.T, id string) *testmqtt.Client {
	return testmqtt.Connect(t, must(c.Dial("tcp", c.gateways().MQTT))(t), id, "", "")
}

func amqpArgument(name string, value amqpfield.Value) amqpframe.Table {
	return amqpframe.Table(amqpfield.Table{}.With(name, value).Append(nil))
}

// consumeOne returns the next record of a topic for a group, and commits it.
func (c gatewayCluster) consumeOne(t *testing.T, topic string) (value string) {
	cfg := mq.ConsumerConfig{Group: "billing", Topics: []string{topic}, AutoOffsetReset: mq.ResetEarliest}
	consumer := must(c.Connect().NewConsumer(cfg))(t)
	for r, err := range consumer.Records(t.Context()) {
		require.NoError(t, err)
		value = string(r.Value)
		require.NoError(t, consumer.CommitRecords(t.Context(), r))
		break
	}
	require.NoError(t, consumer.Shutdown(t.Context()))
	return value
}
