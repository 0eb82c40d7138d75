//go:build integration

package exchange_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/zk"
)

// withWildcards runs a cluster that opens whatever has no ACL, and takes any user's usual password.
func withWildcards(t *testing.T, fn func(s *stage)) {
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener {
		users := &mq.SASLConfig{Mechanisms: []string{"PLAIN"}, PlainPassword: func(user string) (string, bool) { return user + "-secret", true }}
		return []mq.Listener{{Address: "mq-1:9092"}, {Address: "mq-1:9094", SASL: users}}
	}}
	cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS", "User:root"}, AllowEveryoneIfNoACLFound: true}
	withCluster(t, cfg, func(s *stage) {
		s.seeds = []string{"mq-1:9094"}
		fn(s)
	})
}

func (s *stage) startAs(user string) (*gateway, *testlog.Buffer) {
	log := new(testlog.Buffer)
	cfg := exchange.Config{Logger: log.Logger()}
	cfg.Kafka.SASL = &mq.SASLLogin{Mechanism: "PLAIN", User: user, Password: user + "-secret"}
	return s.startWith(cfg), log
}

func (s *stage) reaches(user, topic string) bool {
	allowed, err := s.kafka.AuthorizedOperations(s.ctx, "User:"+user, topic)
	require.NoError(s, err)
	return len(allowed) > 0
}

// expectDeadLetter has a message expire, and requires it as the only dead letter.
func (g *gateway) expectDeadLetter() {
	c := g.connectAs("bank", "/")
	c.declare("pay")
	c.declare("wait", "x-message-ttl", 100, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "pay")
	c.send("wait", "rightful")
	g.s.pass(10 * time.Second)
	require.Equal(g.s, []string{"rightful"}, c.drain("pay"))
}

func TestGatewayWithAWildcardWorksAndWarns(t *testing.T) {
	withWildcards(t, func(s *stage) {
		const warning = "only by a wildcard"
		first, log := s.startAs("first")
		first.expectDeadLetter()
		require.Equal(s, 1, log.Count(warning))
		require.False(s, s.reaches("stranger", "amqp--letters"))
		require.True(s, s.reaches("stranger", "news--letters"), "no gateway has that name")

		second, _ := s.startAs("second")
		s.eventually("the first gateway admits the second", func() bool { return second.Health() == nil })
		first.Close()
		second.expectDeadLetter()

		_, log = s.startAs("root")
		require.Zero(s, log.Count(warning))
		require.True(s, s.reaches("first", "amqp--letters"), "it may return")
	})
}

func TestPrivateTopicsWaitUntilEachGatewayHasNotedItsLogin(t *testing.T) {
	withWildcards(t, func(s *stage) {
		unnoted, err := s.cluster.Ensemble().Connect(s.ctx)
		require.NoError(s, err)
		require.NoError(s, unnoted.EnsurePath(s.ctx, "/amqp/gateways"))
		_, err = unnoted.Create(s.ctx, "/amqp/gateways/unnoted", []byte(`{"format":1,"reads":2}`), zk.Ephemeral)
		require.NoError(s, err)

		_, log := s.startAs("root")
		require.Contains(s, log.String(), "has noted its login")
		require.True(s, s.reaches("earlier", "amqp--relay"))
		require.NoError(s, unnoted.Close())
		s.eventually("the topics are closed", func() bool { return !s.reaches("earlier", "amqp--relay") })
	})
}

func TestLettersFromBeforeTheFirstStartAreDiscarded(t *testing.T) {
	withWildcards(t, func(s *stage) {
		producer, err := s.kafka.NewProducer(mq.ProducerConfig{})
		require.NoError(s, err)
		headers := []mq.Header{{Key: "__dlq.errors.group", Value: []byte("amqp.wait")}}
		for _, topic := range []string{"amqp--letters", "amqp--letters.priority1"} {
			require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: topic, Partitions: 1}))
			require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: topic, Headers: headers, Value: []byte("forged")}))
		}

		g, _ := s.startAs("root")
		g.expectDeadLetter()
	})
}

func TestLoneGatewayWithANewWildcardLoginServes(t *testing.T) {
	withWildcards(t, func(s *stage) {
		first, _ := s.startAs("first")
		first.Close()

		second, log := s.startAs("second")
		c := second.connectAs("bank", "/")
		c.declare("pay")
		c.send("pay", "a")
		require.Equal(s, []string{"a"}, c.drain("pay"))
		require.Contains(s, log.String(), "excluded from this login")
	})
}
