//go:build integration

package exchange_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// withUsers runs a cluster whose second listener takes the passwords of ann, who may do all to the queues and exchanges
// that begin with her name, of bob, who may do nothing, and of root.
func withUsers(t *testing.T, fn func(s *stage, g *gateway)) {
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener {
		users := map[string]string{"ann": "ann-secret", "bob": "bob-secret", "root": "root-secret"}
		// Its name must not hide that the listener takes passwords.
		return []mq.Listener{{Address: "mq-1:9092"}, {Name: "SSL", Address: "mq-1:0", SASL: &mq.SASLConfig{PlainUsers: users}}}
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
		for _, who := range []exchange.Credentials{{User: "ann", Password: "wrong"}, {User: "guest", Password: "guest"}, {User: "ann"}, {}} {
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

		// A dead letter gets as far as a publication of its queue's user.
		mine := ann.declareAs(exchange.QueueSpec{Name: "ann.dead", Exclusive: true})
		ann.bind("ann.x", mine, "")
		root.bind("ann.x", "secret", "")
		ann.consume(mine)
		require.NoError(s, ann.Nack(s.ctx, d.Tag, false, false))
		require.NoError(s, ann.Ack(s.ctx, ann.expect("b")[0].Tag, false))
		s.pass(time.Second)
		require.Equal(s, []string{"b"}, root.drain("secret"))

		s.deny(mq.ACLWrite, "amqp.exchange.ann.x")
		s.pass(6 * time.Second)
		ann.send("ann.q", "d")
		require.NoError(s, ann.Nack(s.ctx, ann.get("ann.q", false).Tag, false, false))
		ann.expect("d")
		s.pass(time.Second)
		require.Empty(s, root.drain("secret"))
	})
}

func (s *stage) deny(op mq.ACLOperation, topic string) {
	require.NoError(s, s.kafka.CreateACLs(s.ctx, mq.ACL{Principal: "User:ann", Permission: mq.ACLDeny, Operation: op, Resource: mq.ACLTopic, Name: topic}))
}

func TestBindingLendsTheRightToWrite(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		ann, root := g.connectAs("ann", "/"), g.connectAs("root", "/")
		ann.exchange("ann.x", "fanout")
		root.declare("secret")
		private := root.declareAs(exchange.QueueSpec{Exclusive: true})
		root.bind("ann.x", "secret", "")
		root.bind("ann.x", private, "")
		require.Equal(s, []bool{true, true}, ann.publish(messages("ann.x", "", "a", "b")...))
		require.Equal(s, []string{"a", "b"}, root.drain("secret"))
		require.Equal(s, []string{"a", "b"}, root.drain(private))

		// Nothing is delegated by the default exchange, and nobody borrows a lost right from their own binding.
		ann.exchange("ann.default", "direct", "alternate-exchange", "")
		ann.exchange("ann.alternate", "direct", "alternate-exchange", "ann.x")
		ann.exchange("ann.bound", "fanout")
		require.NoError(s, ann.Bind(s.ctx, exchange.BindingSpec{Source: "ann.bound", Destination: "ann.x", ToExchange: true}))
		ann.declare("ann.q", "x-max-priority", 1)
		ann.exchange("ann.own", "fanout")
		ann.bind("ann.own", "ann.q", "")
		through := func(name string) *exchange.Message {
			return &exchange.Message{Exchange: name, RoutingKey: "secret", Body: []byte(name), Properties: amqpfield.Properties{Priority: 1}}
		}
		require.NotContains(s, ann.publish(through("ann.default"), through("ann.alternate"), through("ann.bound"), through("ann.own")), false)
		s.deny(mq.ACLWrite, "amqp.exchange.ann.x")
		s.deny(mq.ACLWrite, "amqp.ann.q.priority1")
		s.pass(6 * time.Second)
		for name, topic := range map[string]string{
			"ann.alternate": "amqp.exchange.ann.x", "ann.bound": "amqp.exchange.ann.x", "ann.own": "amqp.ann.q.priority1",
		} {
			s.refused(exchange.AccessRefused, topic, ann.Publish(s.ctx, through(name), false))
		}
		require.Equal(s, []string{"ann.alternate", "ann.bound"}, root.drain("secret"))
		require.Equal(s, 1, root.status("ann.q").Messages)

		root.bind("ann.own", "ann.q", "") // the last binder counts
		s.deny(mq.ACLWrite, "amqp.ann.q")
		require.NoError(s, s.kafka.AlterQuotas(s.ctx, mq.QuotaEntity{User: "ann"}, mq.ConfigChange{Name: "producer_byte_rate", Value: "10000"}))
		s.pass(6 * time.Second)
		began, body := time.Now(), strings.Repeat("x", 150_000)
		require.Equal(s, []bool{true, true}, ann.publish(messages("ann.own", "", body, "a")...))
		require.Greater(s, time.Since(began), 4*time.Second, "the publisher's quota applies")
		require.Equal(s, 3, root.status("ann.q").Messages)
	})
}

func TestBindingOutlastsItsMakersRights(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		ann, root := g.connectAs("ann", "/"), g.connectAs("root", "/")
		ann.exchange("ann.x", "fanout")
		ann.declare("ann.q")
		ann.bind("ann.x", "ann.q", "")
		s.deny(mq.ACLAll, "amqp.ann.q")
		require.NoError(s, s.kafka.CreateACLs(s.ctx, mq.ACL{Principal: "User:bob", Operation: mq.ACLWrite, Resource: mq.ACLTopic, Name: "amqp.exchange.ann.x"}))
		s.pass(6 * time.Second)
		require.Equal(s, []bool{true}, g.connectAs("bob", "/").publish(messages("ann.x", "", "a")...))
		require.Equal(s, []string{"a"}, root.drain("ann.q"))
	})
}

func TestNewRightKeepsTheOrder(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		ann, root := g.connectAs("ann", "/"), g.connectAs("root", "/")
		ann.exchange("ann.x", "fanout")
		root.declare("q")
		root.bind("ann.x", "q", "")
		held := s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "amqp.q", Hold: true})
		require.NoError(s, ann.Publish(s.ctx, messages("ann.x", "", "a")[0], false))
		held.Wait(1)
		require.NoError(s, s.kafka.CreateACLs(s.ctx, mq.ACL{Principal: "User:ann", Operation: mq.ACLWrite, Resource: mq.ACLTopic, Name: "amqp.q"}))
		s.pass(100 * time.Millisecond)
		time.AfterFunc(time.Second, held.Remove)
		ann.send("q", "b")
		require.Equal(s, []string{"a", "b"}, root.drain("q"))
	})
}

func TestGroupRightsApplyWithoutPasswords(t *testing.T) {
	authority := testcert.New(t.TempDir())
	secure, err := mq.TLSStores{KeyStore: authority.Issue("own", "mq-1"), TrustStore: authority.File}.Load()
	require.NoError(t, err)
	secure.ClientAuth = tls.RequireAndVerifyClientCert
	for _, open := range []bool{false, true} {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener { return []mq.Listener{{Address: "mq-1:9092", TLS: secure}} }}
		cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:CN=own,O=Example"}, AllowEveryoneIfNoACLFound: open}
		withCluster(t, cfg, func(s *stage) {
			grant := func(principal string, permission mq.ACLPermission, op mq.ACLOperation, resource mq.ACLResource) {
				require.NoError(s, s.kafka.CreateACLs(s.ctx, mq.ACL{Principal: principal, Permission: permission, Operation: op, Resource: resource, Name: "amqp.", Pattern: mq.ACLPrefixed}))
				s.pass(6 * time.Second)
			}
			var gw exchange.Config
			gw.Kafka.TLS = secure
			c := s.startWith(gw).connect()
			if open {
				c.declare("q")
				require.Nil(s, c.get("q", true))
				grant("User:other", mq.ACLAllow, mq.ACLAll, mq.ACLGroup)
			} else {
				grant("User:ANONYMOUS", mq.ACLAllow, mq.ACLAll, mq.ACLTopic)
				c.declare("q")
			}
			const text = "READ on the group amqp.q"
			s.refused(exchange.AccessRefused, text, c.Consume(s.ctx, exchange.ConsumerSpec{Queue: "q"}, func(string) {}))
			_, err := c.Get(s.ctx, "q", true, nil)
			s.refused(exchange.AccessRefused, text, err)
			_, err = c.Purge(s.ctx, "q")
			s.refused(exchange.AccessRefused, text, err)

			grant("User:*", mq.ACLAllow, mq.ACLAll, mq.ACLGroup)
			c.consume("q")
			grant("User:ANONYMOUS", mq.ACLDeny, mq.ACLRead, mq.ACLGroup)
			c.send("q", "a")
			s.refused(exchange.AccessRefused, text, c.awaitFailure(func() {}))
		})
	}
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

		began = time.Now()
		for range 4 { // a new connection has the debt of the last
			c.conn.Close(s.ctx)
			c.client = g.connectAs("ann", "/")
			c.declare("ann.q")
			c.send("ann.q", body)
		}
		require.Greater(s, time.Since(began), 15*time.Second)
	})
}

// awaitFailure waits until the channel has failed.
func (c *client) awaitFailure(meanwhile func()) (failure *exchange.Error) {
	c.s.eventually("the channel fails", func() bool {
		meanwhile()
		c.with(func() { failure = c.failure })
		return failure != nil
	})
	return failure
}

func TestLostRightEndsConsumers(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		root := g.connectAs("root", "/")
		for name, exclusive := range map[string]bool{"ann.q": false, "ann.own": true} {
			ann := kind{g.connectAs("ann", "/"), exclusive}
			ann.declare(name)
			ann.consumeAs(exchange.ConsumerSpec{Queue: name, NoAck: true})
			for range 2 {
				s.pass(6 * time.Second)
				root.send(name, "a")
				ann.expect("a")
			}
			s.deny(mq.ACLRead, "amqp."+name)
			require.Equal(s, exchange.AccessRefused, ann.awaitFailure(func() { root.send(name, "b") }).Code)
		}
	})
}

func TestGatewayThatCannotSeeTheListenersAdmitsNobody(t *testing.T) {
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener {
		users := &mq.SASLConfig{PlainUsers: map[string]string{"root": "root-secret"}}
		return []mq.Listener{{Address: "mq-1:9092", SASL: users}, {Address: "mq-1:9093"}}
	}}
	cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:root"}}
	cfg.Broker.InterBrokerSASL = &mq.SASLLogin{Mechanism: "PLAIN", User: "root", Password: "root-secret"}
	withCluster(t, cfg, func(s *stage) {
		gw := exchange.Config{Logger: slog.New(slog.DiscardHandler)}
		gw.Cluster, gw.Kafka.Seeds = s.cluster.Cluster, []string{"mq-1:9093"}
		settings, err := gw.Check("AMQP")
		require.NoError(s, err)
		br := exchange.New(settings)
		defer br.Close()
		require.ErrorContains(s, br.AwaitStart(s.ctx), "Config.Users")
		_, err = br.Login(s.ctx, exchange.Credentials{User: "guest", Password: "guest"})
		require.Error(s, err)
	})
}

// withPasswordsOnOneBroker runs two brokers, of which only the second takes passwords.
func withPasswordsOnOneBroker(t *testing.T, fn func(s *stage)) {
	withCluster(t, mq.ClusterConfig{Brokers: 2, Servers: 1, Listen: func(id int32) []mq.Listener {
		users := &mq.SASLConfig{PlainUsers: map[string]string{"ann": "ann-secret"}}
		return []mq.Listener{{Address: mqtest.Host(id) + ":9092"}, {Name: "USERS", Address: mqtest.Host(id) + ":9093", SASL: users}}[:id]
	}}, fn)
}

// tryUnknownUser logs in with a password that no broker knows.
func (g *gateway) tryUnknownUser() error {
	ctx, cancel := context.WithTimeout(g.s.ctx, time.Second)
	defer cancel()
	_, err := g.Login(ctx, exchange.Credentials{User: "guest", Password: "guest"})
	return err
}

func TestMissingBrokerWithPasswordsLetsNobodyIn(t *testing.T) {
	withPasswordsOnOneBroker(t, func(s *stage) {
		s.cluster.Network.Isolate("gw-1", "mq-2")
		g := s.start()
		require.Error(s, g.tryUnknownUser())
		s.eventually("the gateway says why", func() bool { return strings.Contains(fmt.Sprint(g.Health()), "broker 2") })
		s.cluster.Heal()
		g.connectAs("ann", "/")
		g.Close()

		s.cluster.Stop(2)
		s.pass(time.Second)
		g = s.start()
		s.refused(exchange.ConnectionForced, "/amqp/passwords/2", g.tryUnknownUser())
		s.cluster.Restart(2)
		g.connectAs("ann", "/")
		s.refused(exchange.AccessRefused, "Login was refused", g.tryUnknownUser())
	})
}

func TestFirstPasswordsEndTheConnectionsWithout(t *testing.T) {
	withPasswordsOnOneBroker(t, func(s *stage) {
		s.cluster.Stop(2)
		s.pass(time.Second)
		g := s.start()
		guest := g.connect()
		s.cluster.Restart(2)
		s.eventually("the connection ends", func() bool { return guest.conn.Context().Err() != nil })
		s.eventually("the gateway serves again", func() bool { return g.Health() == nil })
		s.refused(exchange.AccessRefused, "Login was refused", g.tryUnknownUser())
	})
}

func TestSilentBrokerWithoutPasswordsStopsNobody(t *testing.T) {
	withCluster(t, mq.ClusterConfig{Brokers: 2, Servers: 1}, func(s *stage) {
		client, err := s.cluster.Ensemble().Connect(s.ctx)
		require.NoError(s, err)
		defer client.Close()
		require.NoError(s, client.EnsurePath(s.ctx, "/amqp/passwords/1")) // it once took them
		s.cluster.Network.Isolate("gw-1", "mq-2")
		s.start().connect()
		s.awaitZnodes(0, "passwords")
	})
}

func TestHeadersCountAsMemory(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.startWith(exchange.Config{MemoryBytesMax: 100 << 10}).connect()
		name := c.declareAs(exchange.QueueSpec{Exclusive: true})
		for _, headers := range []amqpfield.Table{make(amqpfield.Table, 500), table("BCC", amqpfield.Array(amqpfield.String(strings.Repeat("x", 30<<10))))} {
			require.Equal(s, []bool{false}, c.publish(&exchange.Message{RoutingKey: name, Properties: amqpfield.Properties{Headers: headers}}))
		}
		c.send(name, "small")
	})
}

func TestRepeatedDeclarationIgnoresNoArgument(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("q", "x-consumer-timeout", 5000)
		c.declare("q")
		for name, value := range map[string]amqpfield.Value{
			"x-max-age": amqpfield.String("1h"), "x-message-deduplication": amqpfield.Bool(true), "x-delayed-retry-min": amqpfield.Int(1),
			"x-consumer-timeout": amqpfield.Int(1000), "x-quorum-initial-group-size": amqpfield.String("3"),
		} {
			_, err := c.DeclareQueue(s.ctx, exchange.QueueSpec{Name: "q", Durable: true, Arguments: table(name, value)})
			s.refused(exchange.PreconditionFailed, name, err)
		}
	})
}

func TestDeadLettersPassQueuesWithoutTimeToLive(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start().connect()
		c.declare("c")
		c.declare("b", "x-message-ttl", 0, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "c")
		c.declare("a", "x-message-ttl", 0, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", "b")
		c.send("a", "m")
		c.consume("c")
		require.Regexp(s, `"queue":"b".*"queue":"a"`, c.expect("m")[0].Properties.Headers.String())
	})
}

func TestTwinNameCannotLeaveItsACLs(t *testing.T) {
	withUsers(t, func(s *stage, g *gateway) {
		root := g.connectAs("root", "/")
		root.declare("hr_pay")
		root.send("hr_pay", "a")
		_, err := root.DeclareQueue(s.ctx, exchange.QueueSpec{Name: "hr.pay"})
		s.refused(exchange.PreconditionFailed, `"amqp.hr.pay" collides with "amqp.hr_pay"`, err)
		require.Equal(s, []string{"a"}, root.drain("hr_pay"))
		s.awaitZnodes(1, "queues")

		// An earlier release has allowed the name.
		client, err := s.cluster.Ensemble().Connect(s.ctx)
		require.NoError(s, err)
		defer client.Close()
		const twin = `{"format":1,"queue":{"id":"1","vhost":"/","name":"hr.pay","durable":true,"state":"creating","topic":"amqp.hr--2epay"}}`
		_, err = client.Create(s.ctx, "/amqp/queues/%2F:hr.pay", []byte(twin), zk.Persistent)
		require.NoError(s, err)
		var log testlog.Buffer
		root = s.startWith(exchange.Config{Logger: log.Logger()}).connectAs("root", "/")
		root.declare("hr.pay")
		root.send("hr.pay", "b")
		s.eventually("the gateway warns", func() bool { return log.Count("topic=amqp.hr--2epay") == 1 })
	})
}
