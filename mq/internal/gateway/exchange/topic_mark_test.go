//go:build integration

package exchange_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// leaveQueue writes the znode that a gateway leaves if it dies while it creates or deletes the queue q.
func (s *stage) leaveQueue(state topology.State) {
	session, err := s.cluster.Ensemble().Connect(s.ctx)
	require.NoError(s, err)
	defer session.Close()
	z := topology.Znode{Queue: &topology.Queue{ID: "id", VirtualHost: "/", Name: "q", Topic: "amqp.q", State: state, Marked: true}}
	_, err = session.Create(s.ctx, "/amqp/queues/"+topology.Key("/", "q"), z.Encode(), zk.Persistent)
	require.NoError(s, err)
}

func TestSweeperLeavesAForeignTopic(t *testing.T) {
	jobQueue := map[string]string{"queue.owned": "true", "queue.delete.finished": "true"}
	for _, state := range []topology.State{topology.Creating, topology.Deleting, topology.Deleted} {
		for _, configs := range []map[string]string{nil, jobQueue} {
			withStage(t, 1, func(s *stage) {
				s.start()
				require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "amqp.q", Configs: configs}))
				s.cluster.Produce("amqp.q", "foreign")

				s.leaveQueue(state)
				s.awaitZnodes(0, "queues")
				require.Equal(s, []string{"foreign"}, mqtest.Values(s.cluster.Records("amqp.q")))
			})
		}
	}
}

func TestSweeperFinishesAQueueWithItsMarkedTopic(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start()
		require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "amqp.q", Configs: map[string]string{"gateway.queue": "id"}}))
		s.leaveQueue(topology.Creating)
		s.pass(time.Minute)
		require.True(s, g.connect().exists("q"))
	})
}

func TestExpiryLeavesATopicThatReplacedTheQueues(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		var log testlog.Buffer
		c := s.startWith(exchange.Config{Logger: log.Logger()}).connect()
		c.declare("q", "x-expires", 30_000)
		require.NoError(s, s.kafka.DeleteTopics(s.ctx, "amqp.q"))
		s.cluster.CreateTopic("amqp.q", 1)
		c.send("q", "first") // which makes the sweeper look at the topic

		s.awaitZnodes(0, "queues")
		require.True(s, s.hasTopic("amqp.q"))
		require.Regexp(s, "keeps a topic of a deleted queue.*amqp.q", log.String())
	})
}

func TestQueueOnBrokersThatRefuseTheMark(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		s.cluster.Inject(kmsg.CreateTopics, mqtest.Fault{Topic: "amqp.q", Err: mq.ErrInvalidConfig})
		c.declare("q", "x-expires", 30_000)
		require.True(s, s.hasTopic("amqp.q"))

		s.awaitZnodes(0, "queues")
		require.False(s, s.hasTopic("amqp.q"))
	})
}

func TestForeignTopicHoldsUpNoPolicy(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q")
		c.declare("other")
		require.NoError(s, s.kafka.DeleteTopics(s.ctx, "amqp.q"))
		s.cluster.CreateTopic("amqp.q", 1)

		policy := `{"policies": [{"vhost": "/", "name": "all", "pattern": ".", "definition": {"expires": 30000}}]}`
		s.startWith(exchange.Config{Definitions: []byte(policy)})
		s.awaitZnodes(0, "queues")
		require.True(s, s.hasTopic("amqp.q"))
	})
}

// The older request AlterConfigs replaces all settings of a topic.
func TestMarkOutlastsAReplacedConfiguration(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q")
		topic := kmsg.AlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "amqp.q"}
		resp, err := s.kafka.RoundTrip(s.ctx, 1, &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{topic}})
		require.NoError(s, err)
		require.Zero(s, resp.(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode)

		_, err = c.DeleteQueue(s.ctx, "q", false, false)
		require.NoError(s, err)
		require.False(s, s.hasTopic("amqp.q"))
	})
}
