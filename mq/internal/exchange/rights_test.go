package exchange_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/exchange"
)

// withUsers runs a cluster whose second listener takes the passwords of ann, who may do all to the queues and exchanges
// that begin with her name, and of root.
func withUsers(t *testing.T, fn func(s *stage, g *gateway)) {
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener {
		users := map[string]string{"ann": "ann-secret", "root": "root-secret"}
		return []mq.Listener{{Address: "mq-1:9092"}, {Name: "USERS", Address: "mq-1:0", SASL: &mq.SASLConfig{PlainUsers: users}}}
	}}
	cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS", "User:root"}}
	withCluster(t, cfg, func(s *stage) {
		all := func(resource mq.ACLResource, prefix string) mq.ACL {
			return mq.ACL{Principal: "User:ann", Operation: mq.ACLAll, Resource: resource, Name: prefix, Pattern: mq.ACLPrefixed}
		}
		require.NoError(s, s.kafka.CreateACLs(s.ctx, all(mq.ACLTopic, "amqp.ann"), all(mq.ACLTopic, "amqp.exchange.ann"),
			mq.ACL{Principal: "User:ann", Operation: mq.ACLRead, Resource: mq.ACLGroup, Name: "amqp.ann.q"},
			mq.ACL{Principal: "User:ann", Operation: mq.ACLDescribeConfigs, Resource: mq.ACLGroup, Name: "amqp.ann.q"},
			mq.ACL{Principal: "User:ann", Operation: mq.ACLCreate, Resource: mq.ACLTopic, Name: "amqp.theirs"},
			mq.ACL{Principal: "User:ann", Operation: mq.ACLDescribe, Resource: mq.ACLTopic, Name: "amqp.theirs"}))
		s.pass(time.Second)
		fn(s, s.start())
	})
}

func TestRights(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		const denied = exchange.AccessRefused
		ann, root := g.connectAs("ann", "/"), g.connectAs("root", "/")
		for _, who := range []exchange.Credentials{{User: "ann", Password: "wrong"}, {User: "guest", Password: "guest"}, {}} {
			_, err := g.Login(s.ctx, who)
			s.refused(denied, "Login was refused", err)
		}
		root.declare("secret")
		private := root.declareAs(exchange.QueueSpec{Exclusive: true})
		ann.exchange("ann.x", "fanout")
		ann.declare("ann.q", "x-dead-letter-exchange", "ann.x")
		ann.send("ann.q", "a", "b", "c")
		require.Equal(s, "a", string(ann.get("ann.q", true).Body))
		ann.Qos(1, false)
		tag := ann.consume("ann.q")
		d := ann.expect("b")[0]
		require.NoError(s, ann.Channel.Cancel(s.ctx, tag))
		n, err := ann.Purge(s.ctx, "ann.q")
		require.NoError(s, err)
		require.Equal(s, 1, n)

		declare := func(spec exchange.QueueSpec) error {
			_, err := ann.DeclareQueue(s.ctx, spec)
			return err
		}
		s.refused(denied, "configure access to queue 'other' in vhost '/' refused for user 'ann'", declare(exchange.QueueSpec{Name: "other", Exclusive: true}))
		s.refused(denied, "amqp.secret", declare(exchange.QueueSpec{Name: "ann.r", Arguments: table("x-dead-letter-exchange", "", "x-dead-letter-routing-key", "secret")}))
		require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "amqp.theirs"}))
		s.refused(denied, "READ on the topic amqp.theirs", declare(exchange.QueueSpec{Name: "theirs", AutoDelete: true}))
		s.refused(denied, "amqp.exchange.other", ann.DeclareExchange(s.ctx, exchange.ExchangeSpec{Name: "other", Type: "direct"}))
		s.refused(denied, "read access to exchange", ann.Bind(s.ctx, exchange.BindingSpec{Source: "amq.topic", Destination: "ann.q", Key: "#"}))
		s.refused(denied, "write access to queue", ann.Bind(s.ctx, exchange.BindingSpec{Source: "ann.x", Destination: "secret"}))
		s.refused(denied, "read access", ann.Consume(s.ctx, exchange.ConsumerSpec{Queue: "secret"}, nil))
		_, err = ann.DeleteQueue(s.ctx, "secret", false, false)
		s.refused(denied, "DELETE", err)
		for _, m := range []*exchange.Message{{RoutingKey: "secret"}, {RoutingKey: private}, {Exchange: "amq.topic"}} {
			s.refused(denied, "write access", ann.Publish(s.ctx, m, false))
		}

		// A dead letter has the rights of its queue's user, whoever has made the binding.
		mine := ann.declareAs(exchange.QueueSpec{Name: "ann.dead", Exclusive: true})
		ann.bind("ann.x", mine, "")
		root.bind("ann.x", "secret", "")
		ann.consume(mine)
		require.NoError(s, ann.Nack(s.ctx, d.Tag, false, false))
		ann.expect("b")
		s.pass(time.Second)
		require.Empty(s, root.drain("secret"))
	})
}

func TestQuotasApplyToExclusiveQueues(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		require.NoError(s, s.kafka.AlterQuotas(s.ctx, mq.QuotaEntity{User: "ann"},
			mq.ConfigChange{Name: "producer_byte_rate", Value: "2000"}, mq.ConfigChange{Name: "consumer_byte_rate", Value: "1000"}))
		s.pass(time.Second)
		c, body := kind{g.connectAs("ann", "/"), true}, strings.Repeat("x", 20_000)
		c.declare("ann.q")
		began := time.Now()
		c.send("ann.q", body, body, body)
		require.Greater(s, time.Since(began), 10*time.Second)
		began = time.Now()
		c.consumeAs(exchange.ConsumerSpec{Queue: "ann.q", NoAck: true})
		c.expect(body, body, body)
		require.Greater(s, time.Since(began), 30*time.Second)
	})
}
