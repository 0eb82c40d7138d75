//go:build integration

package exchange_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// loseRace acts as if another client had created a topic just before the next request to create it, which gets an
// error.
func (s *stage) loseRace(topic string, code mq.Error) {
	s.cluster.Inject(kmsg.CreateTopics, mqtest.Fault{Topic: topic, Err: code, Applied: true})
}

func (s *stage) hasTopic(name string) bool {
	_, err := s.kafka.DescribeTopic(s.ctx, name)
	if err != nil {
		require.ErrorIs(s, err, mq.ErrUnknownTopicOrPartition)
	}
	return err == nil
}

func TestRefusedDeclarationDeletesOnlyItsOwnTopics(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		refuse := func(name string, arguments ...any) {
			_, err := c.DeclareQueue(s.ctx, exchange.QueueSpec{Name: name, Arguments: table(arguments...)})
			s.refused(exchange.PreconditionFailed, "amqp."+name, err)
			s.awaitZnodes(0, "queues", "narrow", "locks")
		}

		s.loseRace("amqp.a", mq.ErrPolicyViolation)
		refuse("a")
		require.True(s, s.hasTopic("amqp.a"))

		s.loseRace("amqp.b.priority1", mq.ErrTopicAlreadyExists)
		s.cluster.Inject(kmsg.CreateTopics, mqtest.Fault{Topic: "amqp.b.priority2", Err: mq.ErrPolicyViolation})
		refuse("b", "x-max-priority", 2)
		require.True(s, s.hasTopic("amqp.b.priority1"))
		require.False(s, s.hasTopic("amqp.b"))
	})
}

func TestAdoptingATopicThatWasJustCreatedNeedsRights(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		const topic = "amqp.ann.q.priority1"
		deny := mq.ACL{Principal: "User:ann", Operation: mq.ACLDelete, Permission: mq.ACLDeny, Resource: mq.ACLTopic, Name: topic}
		require.NoError(s, s.kafka.CreateACLs(s.ctx, deny))

		s.loseRace(topic, mq.ErrTopicAlreadyExists)
		_, err := g.connectAs("ann", "/").DeclareQueue(s.ctx, exchange.QueueSpec{Name: "ann.q", Arguments: table("x-max-priority", 1)})
		s.refused(exchange.AccessRefused, topic, err)
		require.True(s, s.hasTopic(topic))
	})
}

// Without the setting, the brokers' retention would delete messages that nobody has acknowledged.
func TestFailedRepairOfATopicIsRepeated(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		const setting = "queue.delete.finished"
		c := s.start().connect()
		c.declare("q")
		require.NoError(s, s.kafka.AlterTopicConfigs(s.ctx, "amqp.q", mq.ConfigChange{Name: setting, Value: "false"}))

		s.cluster.Inject(kmsg.IncrementalAlterConfigs, mqtest.Fault{Err: mq.ErrUnknownServerError})
		c.send("q", "first") // which makes the gateway check the topic
		s.eventually("the setting is back", func() bool {
			entries, err := s.kafka.DescribeTopicConfigs(s.ctx, "amqp.q")
			require.NoError(s, err)
			return slices.ContainsFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == setting && e.Value == "true" })
		})
	})
}

func TestQueueThatDeletesItselfAdoptsNoTopicOfOthers(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		owned := map[string]string{"queue.owned": "true"}
		for topic, configs := range map[string]map[string]string{"amqp.plain": nil, "amqp.jobs": owned, "amqp.left": owned} {
			require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: topic, Configs: configs}))
		}
		producer, err := s.kafka.NewProducer(mq.ProducerConfig{})
		require.NoError(s, err)
		defer producer.Close()
		require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "amqp.jobs", Value: []byte("tea")}))

		for _, name := range []string{"plain", "jobs"} {
			for _, spec := range []exchange.QueueSpec{{Name: name, AutoDelete: true}, {Name: name, Arguments: table("x-expires", 1000)}} {
				_, err := c.DeclareQueue(s.ctx, spec)
				s.refused(exchange.PreconditionFailed, "the topic amqp."+name+" exists", err)
			}
			require.True(s, s.hasTopic("amqp."+name))
		}
		c.declareAs(exchange.QueueSpec{Name: "left", AutoDelete: true})
		c.declare("jobs")
		require.Equal(s, []string{"tea"}, c.drain("jobs"))
	})
}
