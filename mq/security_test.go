package mq

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
)

// secured is a cluster with an authorizer and two listeners: SASL_SSL on port 9092, where brokers log in too, and SSL
// with client certificates on 9093.
type secured struct {
	*Cluster
	t     *testing.T
	ctx   context.Context
	ca    *testcert.Authority
	admin *Client
}

var securedHosts = []string{"mq-1", "mq-2", "mq-3"}

func loaded(t *testing.T, s TLSStores) *tls.Config {
	c, err := s.Load()
	require.NoError(t, err)
	return c
}

func withSecured(t *testing.T, brokers int, logins SASLConfig, fn func(ctx context.Context, t *testing.T, s *secured)) {
	withAuthorizer(t, brokers, logins, &AuthorizerConfig{SuperUsers: []string{"User:broker"}}, fn)
}

func withAuthorizer(t *testing.T, brokers int, logins SASLConfig, authorizer *AuthorizerConfig, fn func(ctx context.Context, t *testing.T, s *secured)) {
	ca := testcert.New(t.TempDir())
	keys := ca.Issue("broker", securedHosts...)
	logins.PlainUsers = map[string]string{"broker": "b", "alice": "a", "bob": "b"}
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		s := &secured{t: t, ctx: ctx, ca: ca}
		s.Cluster = startTestCluster(ctx, t, ClusterConfig{
			Brokers: brokers, Servers: 1,
			Broker: Config{InterBrokerSASL: plainLogin("broker"), Authorizer: authorizer},
			Listen: func(id int32) []Listener {
				return []Listener{
					{Address: fmt.Sprintf("mq-%d:9092", id), TLS: loaded(t, TLSStores{KeyStore: keys, TrustStore: ca.File}), SASL: &logins},
					{
						Address: fmt.Sprintf("mq-%d:9093", id), PrincipalMappingRules: "RULE:^CN=([A-Z].*),O=Example$/$1/L",
						TLS: loaded(t, TLSStores{KeyStore: keys, TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}),
					},
				}
			},
		})
		var err error
		s.admin, err = s.Connect(ctx)
		require.NoError(t, err)
		defer s.admin.Close()
		require.NoError(t, s.admin.CreateTopic(ctx, TopicSpec{Name: "orders"}))
		fn(ctx, t, s)
	})
}

func plainLogin(user string) *SASLLogin {
	return &SASLLogin{Mechanism: "PLAIN", User: user, Password: user[:1]}
}

func (s *secured) connect(seed string, cfg ClientConfig) (*Client, error) {
	ctx, cancel := context.WithTimeout(s.ctx, 300*time.Millisecond)
	defer cancel()
	cfg.Seeds, cfg.Network = []string{seed}, cmp.Or(cfg.Network, s.Network())
	c, err := Connect(ctx, cfg)
	if err == nil {
		s.t.Cleanup(func() { _ = c.Close() })
	}
	return c, err
}

func (s *secured) logIn(login *SASLLogin) (*Client, error) {
	return s.connect("mq-1:9092", ClientConfig{SASL: login, TLS: loaded(s.t, TLSStores{TrustStore: s.ca.File})})
}

func (s *secured) as(user string) *Client {
	c, err := s.logIn(plainLogin(user))
	require.NoError(s.t, err)
	return c
}

func (s *secured) allow(user string, op ACLOperation, kind ACLResource, name string) {
	require.NoError(s.t, s.admin.CreateACLs(s.ctx, ACL{Principal: "User:" + user, Operation: op, Resource: kind, Name: name}))
	synctest.Wait()
}

// send produces records of a size to orders, one after the other.
func (s *secured) send(c *Client, n, size int) error {
	p, err := c.NewProducer(ProducerConfig{})
	require.NoError(s.t, err)
	defer p.Close()
	for i := 0; i < n && err == nil; i++ {
		err = p.SendSync(s.ctx, &Record{Topic: "orders", Value: bytes.Repeat([]byte{byte(i)}, size)})
	}
	return err
}

// take consumes n records, or up to the first error.
func (s *secured) take(c *Consumer, n int) error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	for _, err := range c.Records(ctx) {
		n--
		if err != nil || n == 0 {
			return err
		}
	}
	return ctx.Err()
}

func (s *secured) consumer(c *Client, group string) *Consumer {
	consumer, err := c.NewConsumer(ConsumerConfig{Group: group, Topics: []string{"orders"}})
	require.NoError(s.t, err)
	return consumer
}

func TestLogins(t *testing.T) {
	token := func(text string) *SASLLogin {
		return &SASLLogin{Token: func(context.Context) (string, error) { return text, nil }, Extensions: map[string]string{"team": "a"}}
	}
	knock := func(word string) *SASLLogin {
		return &SASLLogin{Mechanism: "KNOCK", Custom: func(_ context.Context, exchange func([]byte) ([]byte, error)) error {
			question, err := exchange([]byte("knock"))
			if err == nil {
				_, err = exchange(append(question, word...))
			}
			return err
		}}
	}
	unless := func(ok bool) error { return map[bool]error{false: errors.New("the directory says no")}[ok] }
	withSecured(t, 1, SASLConfig{
		SCRAMUsers:    map[string]string{"carol": "configured"},
		CheckPassword: func(_ context.Context, _, password string) error { return unless(password == "hook") },
		OAuth: &OAuthConfig{CheckToken: func(_ context.Context, token string, extensions map[string]string) (string, time.Time, error) {
			return "carol", time.Time{}, unless(token == "good" && extensions["team"] == "a")
		}},
		Custom: map[string]func() SASLStep{"KNOCK": func() SASLStep {
			return func(_ context.Context, message []byte) ([]byte, string, error) {
				if string(message) == "knock" {
					return []byte("who? "), "", nil
				}
				return nil, "carol", unless(string(message) == "who? me")
			}
		}},
	}, func(ctx context.Context, t *testing.T, s *secured) {
		s.allow("carol", ACLWrite, ACLTopic, "orders")
		try := func(good, bad *SASLLogin) {
			c, err := s.logIn(good)
			require.NoError(t, err)
			require.NoError(t, s.send(c, 1, 1))
			_, err = s.logIn(bad)
			require.ErrorIs(t, err, ErrSASLAuthenticationFailed)
			require.NotErrorIs(t, err, context.DeadlineExceeded, "Connect gives up at once")
			require.NotContains(t, err.Error(), "directory")
		}
		try(&SASLLogin{Mechanism: "PLAIN", User: "carol", Password: "hook"}, &SASLLogin{Mechanism: "PLAIN", User: "alice", Password: "hook"})
		try(token("good"), token("bad"))
		try(knock("me"), knock("you"))
		configured, stored := &SASLLogin{User: "carol", Password: "configured"}, &SASLLogin{Mechanism: "SCRAM-SHA-256", User: "carol", Password: "pä,ss="}
		try(configured, stored)
		carol := SCRAMUser{Name: "carol", Mechanism: "SCRAM-SHA-256", Iterations: 4097}
		require.NoError(t, s.admin.SetSCRAMPassword(ctx, carol, stored.Password))
		try(stored, configured)
		users, err := s.admin.SCRAMUsers(ctx)
		require.NoError(t, err)
		require.Equal(t, []SCRAMUser{carol}, users)
		require.ErrorIs(t, s.as("alice").DeleteSCRAMPassword(ctx, carol), ErrClusterAuthorizationFailed)
		require.NoError(t, s.admin.DeleteSCRAMPassword(ctx, carol))
		require.ErrorIs(t, s.admin.DeleteSCRAMPassword(ctx, carol), ErrResourceNotFound)
		try(configured, stored)

		other := knock("me")
		other.Mechanism = "RING"
		_, err = s.logIn(other)
		require.ErrorIs(t, err, ErrUnsupportedSASLMechanism)
		_, err = s.logIn(nil)
		require.ErrorContains(t, err, "is the listener's protocol SSL?")
		_, err = s.connect("mq-1:9092", ClientConfig{})
		require.ErrorContains(t, err, "is the listener's protocol PLAINTEXT?")
	})
}

func TestClientCertificates(t *testing.T) {
	other := testcert.New(t.TempDir())
	withSecured(t, 1, SASLConfig{}, func(_ context.Context, t *testing.T, s *secured) {
		s.allow("alice", ACLWrite, ACLTopic, "orders")
		send := func(secure *tls.Config) error {
			c, err := s.connect("SSL://mq-1:9093", ClientConfig{TLS: secure})
			if err != nil {
				return err
			}
			return s.send(c, 1, 1)
		}
		with := func(keys, trust string) *tls.Config { return loaded(t, TLSStores{KeyStore: keys, TrustStore: trust}) }
		alice := with(s.ca.Issue("Alice"), s.ca.File)
		require.NoError(t, send(alice))
		require.ErrorIs(t, send(with(s.ca.Issue("Bob"), s.ca.File)), ErrTopicAuthorizationFailed)
		require.ErrorContains(t, send(with(s.ca.Issue("unruly"), s.ca.File)), "mq: connect")
		require.ErrorContains(t, send(with("", s.ca.File)), "mq: connect")
		require.ErrorContains(t, send(with(other.Issue("Alice"), s.ca.File)), "mq: connect")
		require.ErrorContains(t, send(with(s.ca.Issue("Alice"), other.File)), "unknown authority")

		// Another certificate authority takes over, in the same files. A broken file in between changes nothing.
		trust, err := os.ReadFile(s.ca.File)
		require.NoError(t, err)
		former := loaded(t, TLSStores{KeyStore: s.ca.Issue("Former"), TrustStorePEM: string(trust)})
		require.NoError(t, os.WriteFile(s.ca.File, trust[:100], 0o600))
		time.Sleep(time.Second)
		require.NoError(t, send(alice))
		next := testcert.New(filepath.Dir(s.ca.File))
		next.Issue("broker", securedHosts...)
		next.Issue("Alice")
		time.Sleep(time.Second)
		require.NoError(t, send(alice))
		require.ErrorContains(t, send(former), "unknown authority")
		require.ErrorContains(t, send(with(filepath.Join(filepath.Dir(next.File), "Former.pem"), next.File)), "mq: connect")
	})
}

// closeCountingNetwork counts how many of the connections that it dialed were closed.
type closeCountingNetwork struct {
	Network
	closed atomic.Int32
}

func (n *closeCountingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return closeCountingConn{conn, &n.closed}, nil
}

type closeCountingConn struct {
	net.Conn
	closed *atomic.Int32
}

func (c closeCountingConn) Close() error {
	c.closed.Add(1)
	return c.Conn.Close()
}

// SASL sessions of three seconds are renewed on the same connections, also between brokers. A user whose password was
// deleted is rejected when the session ends.
func TestSessionsAreRenewed(t *testing.T) {
	withSecured(t, 3, SASLConfig{SessionMax: 3 * time.Second}, func(ctx context.Context, t *testing.T, s *secured) {
		require.NoError(t, s.admin.SetSCRAMPassword(ctx, SCRAMUser{Name: "carol"}, "c"))
		s.allow("carol", ACLAll, ACLTopic, "*")
		s.allow("carol", ACLAll, ACLGroup, "*")
		s.allow("carol", ACLAll, ACLTransactionalID, "*")
		network := &closeCountingNetwork{Network: s.Network()}
		c, err := s.connect("mq-1:9092", ClientConfig{
			Network: network, SASL: &SASLLogin{User: "carol", Password: "c"}, TLS: loaded(t, TLSStores{TrustStore: s.ca.File}),
		})
		require.NoError(t, err)
		p, err := c.NewProducer(ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		consumer := s.consumer(c, "g")
		round := func() {
			require.NoError(t, p.Transact(ctx, func(tx *Transaction) error { return tx.Send(&Record{Topic: "orders", Value: make([]byte, 300<<10)}) }))
			require.NoError(t, s.take(consumer, 1))
		}
		round()
		closed := network.closed.Load()
		for i := range 5 {
			time.Sleep(time.Duration(i) * time.Second)
			round()
		}
		require.Equal(t, closed, network.closed.Load())
		require.Len(t, s.InSync("orders", 0), 3)

		require.NoError(t, s.admin.DeleteSCRAMPassword(ctx, SCRAMUser{Name: "carol"}))
		time.Sleep(3 * time.Second)
		_, err = c.DescribeTopic(ctx, "orders")
		require.ErrorIs(t, err, ErrSASLAuthenticationFailed)
		require.ErrorIs(t, s.take(consumer, 1), ErrSASLAuthenticationFailed)
	})
}

// A session ends with its token, also on a listener that sets no bound.
func TestTokensEndSessions(t *testing.T) {
	check := func(_ context.Context, token string, _ map[string]string) (string, time.Time, error) {
		expiry, err := time.Parse(time.RFC3339, token)
		return "broker", expiry, err
	}
	withSecured(t, 1, SASLConfig{OAuth: &OAuthConfig{CheckToken: check}}, func(ctx context.Context, t *testing.T, s *secured) {
		token := time.Now().Add(5 * time.Second).Format(time.RFC3339)
		c, err := s.logIn(&SASLLogin{Token: func(context.Context) (string, error) { return token, nil }})
		require.NoError(t, err)
		time.Sleep(6 * time.Second)
		_, err = c.Topics(ctx)
		require.ErrorIs(t, err, ErrSASLAuthenticationFailed)
	})
}

// Each denial reaches the program, and granting or revoking a permission affects running clients.
func TestClientUnderACLs(t *testing.T) {
	withSecured(t, 3, SASLConfig{}, func(ctx context.Context, t *testing.T, s *secured) {
		alice := s.as("alice")
		require.ErrorIs(t, s.send(alice, 1, 1), ErrTopicAuthorizationFailed)
		alone := s.consumer(alice, "")
		require.ErrorIs(t, s.take(alone, 1), ErrTopicAuthorizationFailed)
		require.NoError(t, alone.Close())
		s.allow("alice", ACLRead, ACLTopic, "orders")
		require.ErrorIs(t, s.send(alice, 1, 1), ErrClusterAuthorizationFailed, "no producer id for a user who may write nowhere")
		s.allow("alice", ACLWrite, ACLTopic, "other")
		require.ErrorIs(t, s.send(alice, 1, 1), ErrTopicAuthorizationFailed)
		s.allow("alice", ACLWrite, ACLTopic, "orders")
		require.NoError(t, s.send(alice, 1, 1))

		member := s.consumer(alice, "billing")
		require.ErrorIs(t, s.take(member, 1), ErrGroupAuthorizationFailed)
		s.allow("alice", ACLRead, ACLGroup, "billing")
		testwait.Until(t, "the member reads", func() bool { return s.take(member, 1) == nil })
		gone, err := s.admin.DeleteACLs(ctx, ACLFilter{Resource: ACLTopic, Operation: ACLRead})
		require.NoError(t, err)
		require.Equal(t, []ACL{{"User:alice", "*", ACLRead, ACLAllow, ACLTopic, "orders", ACLLiteral}}, gone)
		require.ErrorIs(t, s.take(member, 1), ErrTopicAuthorizationFailed)

		p, err := alice.NewProducer(ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		work := func(tx *Transaction) error { return tx.Send(&Record{Topic: "orders"}) }
		require.ErrorIs(t, p.Transact(ctx, work), ErrTransactionalIDAuthorizationFailed)
		s.allow("alice", ACLWrite, ACLTransactionalID, "x")
		require.NoError(t, p.Transact(ctx, work))

		running, err := alice.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, running.SendSync(ctx, &Record{Topic: "orders"}))
		_, err = s.admin.DeleteACLs(ctx, ACLFilter{Name: "orders"})
		require.NoError(t, err)
		for range 2 {
			time.Sleep(time.Second)
			err = running.SendSync(ctx, &Record{Topic: "orders"})
			require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
			require.NotErrorIs(t, err, ErrDeliveryTimeout)
		}
		s.allow("alice", ACLWrite, ACLTopic, "orders")
		testwait.Until(t, "the producer writes again", func() bool { return running.SendSync(ctx, &Record{Topic: "orders"}) == nil })

		require.ErrorIs(t, alice.CreateTopic(ctx, TopicSpec{Name: "new"}), ErrTopicAuthorizationFailed)
		s.allow("alice", ACLCreate, ACLTopic, "new")
		require.NoError(t, alice.CreateTopic(ctx, TopicSpec{Name: "new"}), "although she may not describe it")
		_, err = alice.DescribeACLs(ctx, ACLFilter{})
		require.ErrorIs(t, err, ErrClusterAuthorizationFailed)
	})
}

func TestACLsAreKept(t *testing.T) {
	withSecured(t, 1, SASLConfig{}, func(ctx context.Context, t *testing.T, s *secured) {
		all := []ACL{
			{"User:CN=a,O=b", "10.0.0.1", ACLClusterAction, ACLAllow, ACLCluster, "kafka-cluster", ACLLiteral},
			{"User:*", "*", ACLRead, ACLAllow, ACLGroup, "team", ACLLiteral},
			{`User:"ü"`, "*", ACLRead, ACLDeny, ACLGroup, "team/a b", ACLLiteral},
			{"User:alice", "*", ACLWrite, ACLAllow, ACLTopic, "ord", ACLPrefixed},
		}
		require.NoError(t, s.admin.CreateACLs(ctx, all...))
		require.NoError(t, s.admin.CreateACLs(ctx, all[0], all[0]))
		for _, bad := range []ACL{
			{Principal: "alice", Operation: ACLRead, Resource: ACLTopic, Name: "t"},
			{Principal: "User:a", Operation: "LOOK", Resource: ACLTopic, Name: "t"},
			{Principal: "User:a", Resource: ACLTopic, Name: "t"},
			{Principal: "User:a", Operation: ACLRead, Resource: ACLTopic},
			{Principal: "User:a", Operation: ACLRead, Resource: ACLGroup, Name: "../Topic/t"},
		} {
			require.ErrorIs(t, s.admin.CreateACLs(ctx, bad), ErrInvalidRequest, "%v", bad)
		}
		_, err := s.admin.DeleteACLs(ctx, ACLFilter(all[1]))
		require.NoError(t, err)
		restart := func() {
			require.NoError(t, s.Stop(ctx, 1))
			require.NoError(t, s.Restart(ctx, 1))
		}
		restart()
		found, err := s.admin.DescribeACLs(ctx, ACLFilter{})
		require.NoError(t, err)
		require.Equal(t, []ACL{all[0], all[2], all[3]}, found)
		require.NoError(t, s.send(s.as("alice"), 1, 1))

		// A znode that is damaged, or that the broker may not read, might hold a denial.
		const path = "/kafka-acl/Topic/orders"
		ensemble, err := s.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer ensemble.Close()
		for _, perm := range []zk.Perm{zk.PermAll, zk.PermWrite} {
			_, err = ensemble.Create(ctx, path, []byte(`{"version":1,"acls":[{"princ`), zk.Persistent, zk.WorldACL(perm))
			require.NoError(t, err)
			restart()
			require.ErrorIs(t, s.send(s.as("alice"), 1, 1), ErrTopicAuthorizationFailed)
			require.NoError(t, s.send(s.admin, 1, 1))
			require.NoError(t, ensemble.Delete(ctx, path, zk.AnyVersion))
			restart()
			require.NoError(t, s.send(s.as("alice"), 1, 1))
		}
	})
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *Cluster, c *Client) {
		_, err := c.DescribeACLs(ctx, ACLFilter{})
		require.ErrorIs(t, err, ErrSecurityDisabled)
		_, err = c.DeleteACLs(ctx, ACLFilter{})
		require.ErrorIs(t, err, ErrSecurityDisabled)
		require.ErrorIs(t, c.CreateACLs(ctx, ACL{Principal: "User:a", Operation: ACLAll, Resource: ACLCluster}), ErrSecurityDisabled)
	})
}

// In virtual time, ten seconds' worth of quota passes at once, and the rest at the quota's rate.
func TestQuotasHoldClientsBack(t *testing.T) {
	withSecured(t, 3, SASLConfig{}, func(ctx context.Context, t *testing.T, s *secured) {
		s.allow("*", ACLAll, ACLTopic, "*")
		rates := func(n string) []ConfigChange {
			return []ConfigChange{{Name: "producer_byte_rate", Value: n}, {Name: "consumer_byte_rate", Value: n}}
		}
		everybody, bob := QuotaEntity{User: QuotaDefault}, QuotaEntity{User: "bob", ClientID: "vivarium"}
		require.NoError(t, s.admin.AlterQuotas(ctx, everybody, rates("10000")...))
		require.NoError(t, s.admin.AlterQuotas(ctx, bob, rates("1e9")...))
		for _, bad := range []string{"0", "-1", "1.5", "NaN", "much"} {
			require.ErrorIs(t, s.admin.AlterQuotas(ctx, bob, rates(bad)...), ErrInvalidRequest, bad)
		}
		require.ErrorIs(t, s.admin.AlterQuotas(ctx, bob, ConfigChange{Name: "SCRAM-SHA-512", Delete: true}), ErrInvalidRequest)
		quotas, err := s.admin.Quotas(ctx)
		require.NoError(t, err)
		require.Equal(t, []Quota{
			{everybody, map[string]float64{"producer_byte_rate": 1e4, "consumer_byte_rate": 1e4}},
			{bob, map[string]float64{"producer_byte_rate": 1e9, "consumer_byte_rate": 1e9}},
		}, quotas)
		synctest.Wait()
		for user, seconds := range map[string]float64{"alice": 9.5, "bob": 0} { // bob's records show that followers are not held back
			c, began := s.as(user), time.Now()
			require.NoError(t, s.send(c, 20, 10_000))
			require.InDelta(t, seconds, time.Since(began).Seconds(), 1, user)
			began = time.Now()
			require.NoError(t, s.take(s.consumer(c, ""), 20))
			require.InDelta(t, seconds, time.Since(began).Seconds(), 1, user)
		}
	})
}

func TestSecurityIsValidated(t *testing.T) {
	ca := testcert.New(t.TempDir())
	secure := loaded(t, TLSStores{KeyStore: ca.Issue("broker")})
	const outside = "192.0.2.1:9092" // never bound: only validated
	check := func(cfg Config, l Listener) error {
		cfg.Zookeeper.Servers, cfg.Listeners = []string{"zk"}, append(cfg.Listeners, l)
		return cfg.Validate()
	}
	inner := Config{Listeners: []Listener{{Name: "INNER"}}}
	require.NoError(t, check(inner, Listener{Address: outside, TLS: secure, SASL: &SASLConfig{}}))
	require.NoError(t, check(Config{Authorizer: &AuthorizerConfig{}}, Listener{Address: outside, TLS: secure}))
	for want, err := range map[string]error{
		"AllowInsecureNonLoopback":   check(inner, Listener{Address: outside, TLS: secure}),
		"reachable from other":       check(inner, Listener{Address: outside, SASL: &SASLConfig{}}),
		"has no certificate":         check(inner, Listener{TLS: loaded(t, TLSStores{TrustStore: ca.File})}),
		`"GSSAPI" is not set up`:     check(inner, Listener{SASL: &SASLConfig{Mechanisms: []string{"GSSAPI"}}}),
		"empty name or password":     check(inner, Listener{SASL: &SASLConfig{PlainUsers: map[string]string{"a": ""}}}),
		"exactly one of":             check(inner, Listener{SASL: &SASLConfig{OAuth: &OAuthConfig{}}}),
		"rule 2":                     check(inner, Listener{PrincipalMappingRules: "DEFAULT,RULE:x"}),
		"InterBrokerSASL is missing": check(Config{}, Listener{SASL: &SASLConfig{}}),
		"has no SASL":                check(Config{InterBrokerSASL: plainLogin("a")}, Listener{}),
		"has no TLS":                 check(Config{InterBrokerTLS: secure}, Listener{}),
		"has not enabled":            check(Config{InterBrokerSASL: plainLogin("a")}, Listener{SASL: &SASLConfig{}}),
		`"admin" is not TYPE:NAME`:   check(Config{Authorizer: &AuthorizerConfig{SuperUsers: []string{"admin"}}}, Listener{}),
	} {
		require.ErrorContains(t, err, want)
	}
}
