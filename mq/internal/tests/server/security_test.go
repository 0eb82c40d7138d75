//go:build integration

package server_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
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
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// send produces records of a size to orders, one after the other.
func send(s *harness.Secured, c *mq.Client, n, size int) error {
	p, err := c.NewProducer(mq.ProducerConfig{})
	require.NoError(s.T, err)
	defer p.Close()
	for i := 0; i < n && err == nil; i++ {
		err = p.SendSync(s.Ctx, &mq.Record{Topic: "orders", Value: bytes.Repeat([]byte{byte(i)}, size)})
	}
	return err
}

// take consumes n records, or up to the first error.
func take(s *harness.Secured, c *mq.Consumer, n int) error {
	ctx, cancel := context.WithTimeout(s.Ctx, time.Minute)
	defer cancel()
	for _, err := range c.Records(ctx) {
		if err != nil {
			return err
		}
		n--
		if n == 0 {
			cancel() // a return would not finish a group's record
		}
	}
	if n == 0 {
		return nil
	}
	return ctx.Err()
}

func consumer(s *harness.Secured, c *mq.Client, group string) *mq.Consumer {
	consumer, err := c.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{"orders"}})
	require.NoError(s.T, err)
	return consumer
}

func TestLogins(t *testing.T) {
	token := func(text string) *mq.SASLLogin {
		return &mq.SASLLogin{Token: func(context.Context) (string, error) { return text, nil }, Extensions: map[string]string{"team": "a"}}
	}
	knock := func(word string) *mq.SASLLogin {
		return &mq.SASLLogin{Mechanism: "KNOCK", Custom: func(_ context.Context, exchange func([]byte) ([]byte, error)) error {
			question, err := exchange([]byte("knock"))
			if err == nil {
				_, err = exchange(append(question, word...))
			}
			return err
		}}
	}
	unless := func(ok bool) error { return map[bool]error{false: errors.New("the directory says no")}[ok] }
	harness.WithSecured(t, 1, mq.SASLConfig{
		SCRAMUsers:    map[string]string{"carol": "configured"},
		CheckPassword: func(_ context.Context, _, password string) error { return unless(password == "hook") },
		OAuth: &mq.OAuthConfig{CheckToken: func(_ context.Context, token string, extensions map[string]string) (string, time.Time, error) {
			return "carol", time.Time{}, unless(token == "good" && extensions["team"] == "a")
		}},
		Custom: map[string]func() mq.SASLStep{"KNOCK": func() mq.SASLStep {
			return func(_ context.Context, message []byte) ([]byte, string, error) {
				if string(message) == "knock" {
					return []byte("who? "), "", nil
				}
				return nil, "carol", unless(string(message) == "who? me")
			}
		}},
	}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		s.Allow("carol", mq.ACLWrite, mq.ACLTopic, "orders")
		try := func(good, bad *mq.SASLLogin) {
			c, err := s.LogIn(good)
			require.NoError(t, err)
			require.NoError(t, send(s, c, 1, 1))
			_, err = s.LogIn(bad)
			require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
			require.NotErrorIs(t, err, context.DeadlineExceeded, "Connect gives up at once")
			require.NotContains(t, err.Error(), "directory")
		}
		try(&mq.SASLLogin{Mechanism: "PLAIN", User: "carol", Password: "hook"}, &mq.SASLLogin{Mechanism: "PLAIN", User: "alice", Password: "hook"})
		try(token("good"), token("bad"))
		try(knock("me"), knock("you"))
		configured, stored := &mq.SASLLogin{User: "carol", Password: "configured"}, &mq.SASLLogin{Mechanism: "SCRAM-SHA-256", User: "carol", Password: "pä,ss="}
		try(configured, stored)
		carol := mq.SCRAMUser{Name: "carol", Mechanism: "SCRAM-SHA-256", Iterations: 4097}
		require.NoError(t, s.Admin.SetSCRAMPassword(ctx, carol, stored.Password))
		try(stored, configured)
		users, err := s.Admin.SCRAMUsers(ctx)
		require.NoError(t, err)
		require.Equal(t, []mq.SCRAMUser{carol}, users)
		require.ErrorIs(t, s.As("alice").DeleteSCRAMPassword(ctx, carol), mq.ErrClusterAuthorizationFailed)
		require.NoError(t, s.Admin.DeleteSCRAMPassword(ctx, carol))
		require.ErrorIs(t, s.Admin.DeleteSCRAMPassword(ctx, carol), mq.ErrResourceNotFound)
		try(configured, stored)

		other := knock("me")
		other.Mechanism = "RING"
		_, err = s.LogIn(other)
		require.ErrorIs(t, err, mq.ErrUnsupportedSASLMechanism)
		_, err = s.LogIn(nil)
		require.ErrorContains(t, err, "is the listener's protocol SSL?")
		_, err = s.ConnectTo("mq-1:9092", mq.ClientConfig{})
		require.ErrorContains(t, err, "is the listener's protocol PLAINTEXT?")
	})
}

func TestClientCertificates(t *testing.T) {
	other := testcert.New(t.TempDir())
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(_ context.Context, t *testing.T, s *harness.Secured) {
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders")
		send := func(secure *tls.Config) error {
			c, err := s.ConnectTo("SSL://mq-1:9093", mq.ClientConfig{TLS: secure})
			if err != nil {
				return err
			}
			return send(s, c, 1, 1)
		}
		with := func(keys, trust string) *tls.Config {
			return harness.LoadTLS(t, mq.TLSStores{KeyStore: keys, TrustStore: trust})
		}
		alice := with(s.CA.Issue("Alice"), s.CA.File)
		require.NoError(t, send(alice))
		require.ErrorIs(t, send(with(s.CA.Issue("Bob"), s.CA.File)), mq.ErrTopicAuthorizationFailed)
		require.ErrorContains(t, send(with(s.CA.Issue("unruly"), s.CA.File)), "mq: connect")
		require.ErrorContains(t, send(with("", s.CA.File)), "mq: connect")
		require.ErrorContains(t, send(with(other.Issue("Alice"), s.CA.File)), "mq: connect")
		require.ErrorContains(t, send(with(s.CA.Issue("Alice"), other.File)), "unknown authority")

		// Another certificate authority takes over, in the same files. A broken file in between changes nothing.
		trust, err := os.ReadFile(s.CA.File)
		require.NoError(t, err)
		former := harness.LoadTLS(t, mq.TLSStores{KeyStore: s.CA.Issue("Former"), TrustStorePEM: string(trust)})
		require.NoError(t, os.WriteFile(s.CA.File, trust[:100], 0o600))
		time.Sleep(time.Second)
		require.NoError(t, send(alice))
		next := testcert.New(filepath.Dir(s.CA.File))
		next.Issue("broker", harness.SecuredHosts...)
		next.Issue("Alice")
		time.Sleep(time.Second)
		require.NoError(t, send(alice))
		require.ErrorContains(t, send(former), "unknown authority")
		require.ErrorContains(t, send(with(filepath.Join(filepath.Dir(next.File), "Former.pem"), next.File)), "mq: connect")
	})
}

// closeCountingNetwork counts how many of the connections that it dialed were closed.
type closeCountingNetwork struct {
	mq.Network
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
	harness.WithSecured(t, 3, mq.SASLConfig{SessionMax: 3 * time.Second}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		require.NoError(t, s.Admin.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "carol"}, "c"))
		s.Allow("carol", mq.ACLAll, mq.ACLTopic, "*")
		s.Allow("carol", mq.ACLAll, mq.ACLGroup, "*")
		s.Allow("carol", mq.ACLAll, mq.ACLTransactionalID, "*")
		network := &closeCountingNetwork{Network: s.Network()}
		c, err := s.ConnectTo("mq-1:9092", mq.ClientConfig{
			Network: network, SASL: &mq.SASLLogin{User: "carol", Password: "c"}, TLS: harness.LoadTLS(t, mq.TLSStores{TrustStore: s.CA.File}),
		})
		require.NoError(t, err)
		p, err := c.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		consumer := consumer(s, c, "g")
		round := func() {
			require.NoError(t, p.Transact(ctx, func(tx *mq.Transaction) error {
				return tx.Send(&mq.Record{Topic: "orders", Value: make([]byte, 300<<10)})
			}))
			require.NoError(t, take(s, consumer, 1))
		}
		round()
		closed := network.closed.Load()
		for i := range 5 {
			time.Sleep(time.Duration(i) * time.Second)
			round()
		}
		require.Equal(t, closed, network.closed.Load())
		require.Len(t, s.InSync("orders", 0), 3)

		require.NoError(t, s.Admin.DeleteSCRAMPassword(ctx, mq.SCRAMUser{Name: "carol"}))
		time.Sleep(3 * time.Second)
		_, err = c.DescribeTopic(ctx, "orders")
		require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
		require.ErrorIs(t, take(s, consumer, 1), mq.ErrSASLAuthenticationFailed)
	})
}

// A session ends with its token, also on a listener that sets no bound.
func TestTokensEndSessions(t *testing.T) {
	check := func(_ context.Context, token string, _ map[string]string) (string, time.Time, error) {
		expiry, err := time.Parse(time.RFC3339, token)
		return "broker", expiry, err
	}
	harness.WithSecured(t, 1, mq.SASLConfig{OAuth: &mq.OAuthConfig{CheckToken: check}}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		token := time.Now().Add(5 * time.Second).Format(time.RFC3339)
		c, err := s.LogIn(&mq.SASLLogin{Token: func(context.Context) (string, error) { return token, nil }})
		require.NoError(t, err)
		time.Sleep(6 * time.Second)
		_, err = c.Topics(ctx)
		require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
	})
}

// Each denial reaches the program, and granting or revoking a permission affects running clients.
func TestClientUnderACLs(t *testing.T) {
	harness.WithSecured(t, 3, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		alice := s.As("alice")
		require.ErrorIs(t, send(s, alice, 1, 1), mq.ErrTopicAuthorizationFailed)
		alone := consumer(s, alice, "")
		require.ErrorIs(t, take(s, alone, 1), mq.ErrTopicAuthorizationFailed)
		require.NoError(t, alone.Close())
		s.Allow("alice", mq.ACLRead, mq.ACLTopic, "orders")
		require.ErrorIs(t, send(s, alice, 1, 1), mq.ErrClusterAuthorizationFailed, "no producer id for a user who may write nowhere")
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "other")
		require.ErrorIs(t, send(s, alice, 1, 1), mq.ErrTopicAuthorizationFailed)
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders")
		require.NoError(t, send(s, alice, 1, 1))

		member := consumer(s, alice, "billing")
		require.ErrorIs(t, take(s, member, 1), mq.ErrGroupAuthorizationFailed)
		s.Allow("alice", mq.ACLRead, mq.ACLGroup, "billing")
		testwait.Until(t, "the member reads", func() bool { return take(s, member, 1) == nil })
		gone, err := s.Admin.DeleteACLs(ctx, mq.ACLFilter{Resource: mq.ACLTopic, Operation: mq.ACLRead})
		require.NoError(t, err)
		require.Equal(t, []mq.ACL{{Principal: "User:alice", Host: "*", Operation: mq.ACLRead, Permission: mq.ACLAllow, Resource: mq.ACLTopic, Name: "orders", Pattern: mq.ACLLiteral}}, gone)
		require.ErrorIs(t, take(s, member, 1), mq.ErrTopicAuthorizationFailed)

		p, err := alice.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		work := func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "orders"}) }
		require.ErrorIs(t, p.Transact(ctx, work), mq.ErrTransactionalIDAuthorizationFailed)
		s.Allow("alice", mq.ACLWrite, mq.ACLTransactionalID, "x")
		require.NoError(t, p.Transact(ctx, work))

		running, err := alice.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, running.SendSync(ctx, &mq.Record{Topic: "orders"}))
		_, err = s.Admin.DeleteACLs(ctx, mq.ACLFilter{Name: "orders"})
		require.NoError(t, err)
		for range 2 {
			time.Sleep(time.Second)
			err = running.SendSync(ctx, &mq.Record{Topic: "orders"})
			require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
			require.NotErrorIs(t, err, mq.ErrDeliveryTimeout)
		}
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders")
		testwait.Until(t, "the producer writes again", func() bool { return running.SendSync(ctx, &mq.Record{Topic: "orders"}) == nil })

		require.ErrorIs(t, alice.CreateTopic(ctx, mq.TopicSpec{Name: "new"}), mq.ErrTopicAuthorizationFailed)
		s.Allow("alice", mq.ACLCreate, mq.ACLTopic, "new")
		require.NoError(t, alice.CreateTopic(ctx, mq.TopicSpec{Name: "new"}), "although she may not describe it")
		_, err = alice.DescribeACLs(ctx, mq.ACLFilter{})
		require.ErrorIs(t, err, mq.ErrClusterAuthorizationFailed)
	})
}

func TestACLsAreKept(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		all := []mq.ACL{
			{Principal: "User:CN=a,O=b", Host: "10.0.0.1", Operation: mq.ACLClusterAction, Permission: mq.ACLAllow, Resource: mq.ACLCluster, Name: "kafka-cluster", Pattern: mq.ACLLiteral},
			{Principal: "User:*", Host: "*", Operation: mq.ACLRead, Permission: mq.ACLAllow, Resource: mq.ACLGroup, Name: "team", Pattern: mq.ACLLiteral},
			{Principal: `User:"ü"`, Host: "*", Operation: mq.ACLRead, Permission: mq.ACLDeny, Resource: mq.ACLGroup, Name: "team/a b", Pattern: mq.ACLLiteral},
			{Principal: "User:alice", Host: "*", Operation: mq.ACLWrite, Permission: mq.ACLAllow, Resource: mq.ACLTopic, Name: "ord", Pattern: mq.ACLPrefixed},
		}
		require.NoError(t, s.Admin.CreateACLs(ctx, all...))
		require.NoError(t, s.Admin.CreateACLs(ctx, all[0], all[0]))
		for _, bad := range []mq.ACL{
			{Principal: "alice", Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: "t"},
			{Principal: "User:a", Operation: "LOOK", Resource: mq.ACLTopic, Name: "t"},
			{Principal: "User:a", Resource: mq.ACLTopic, Name: "t"},
			{Principal: "User:a", Operation: mq.ACLRead, Resource: mq.ACLTopic},
			{Principal: "User:a", Operation: mq.ACLRead, Resource: mq.ACLGroup, Name: "../Topic/t"},
		} {
			require.ErrorIs(t, s.Admin.CreateACLs(ctx, bad), mq.ErrInvalidRequest, "%v", bad)
		}
		_, err := s.Admin.DeleteACLs(ctx, mq.ACLFilter(all[1]))
		require.NoError(t, err)
		restart := func() {
			require.NoError(t, s.Stop(ctx, 1))
			require.NoError(t, s.Restart(ctx, 1))
		}
		restart()
		found, err := s.Admin.DescribeACLs(ctx, mq.ACLFilter{})
		require.NoError(t, err)
		require.Equal(t, []mq.ACL{all[0], all[2], all[3]}, found)
		require.NoError(t, send(s, s.As("alice"), 1, 1))

		// A znode that is damaged, or that the broker may not read, might hold a denial.
		const path = "/kafka-acl/Topic/orders"
		ensemble, err := s.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer ensemble.Close()
		for _, perm := range []zk.Perm{zk.PermAll, zk.PermWrite} {
			_, err = ensemble.Create(ctx, path, []byte(`{"version":1,"acls":[{"princ`), zk.Persistent, zk.WorldACL(perm))
			require.NoError(t, err)
			restart()
			require.ErrorIs(t, send(s, s.As("alice"), 1, 1), mq.ErrTopicAuthorizationFailed)
			require.NoError(t, send(s, s.Admin, 1, 1))
			require.NoError(t, ensemble.Delete(ctx, path, zk.AnyVersion))
			restart()
			require.NoError(t, send(s, s.As("alice"), 1, 1))
		}
	})
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		_, err := c.DescribeACLs(ctx, mq.ACLFilter{})
		require.ErrorIs(t, err, mq.ErrSecurityDisabled)
		_, err = c.DeleteACLs(ctx, mq.ACLFilter{})
		require.ErrorIs(t, err, mq.ErrSecurityDisabled)
		require.ErrorIs(t, c.CreateACLs(ctx, mq.ACL{Principal: "User:a", Operation: mq.ACLAll, Resource: mq.ACLCluster}), mq.ErrSecurityDisabled)
	})
}

// In virtual time, ten seconds' worth of quota passes at once, and the rest at the quota's rate.
func TestQuotasHoldClientsBack(t *testing.T) {
	harness.WithSecured(t, 3, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		s.Allow("*", mq.ACLAll, mq.ACLTopic, "*")
		rates := func(n string) []mq.ConfigChange {
			return []mq.ConfigChange{{Name: "producer_byte_rate", Value: n}, {Name: "consumer_byte_rate", Value: n}}
		}
		everybody, bob := mq.QuotaEntity{User: mq.QuotaDefault}, mq.QuotaEntity{User: "bob", ClientID: "vivarium"}
		require.NoError(t, s.Admin.AlterQuotas(ctx, everybody, rates("10000")...))
		require.NoError(t, s.Admin.AlterQuotas(ctx, bob, rates("1e9")...))
		for _, bad := range []string{"0", "-1", "1.5", "NaN", "much"} {
			require.ErrorIs(t, s.Admin.AlterQuotas(ctx, bob, rates(bad)...), mq.ErrInvalidRequest, bad)
		}
		require.ErrorIs(t, s.Admin.AlterQuotas(ctx, bob, mq.ConfigChange{Name: "SCRAM-SHA-512", Delete: true}), mq.ErrInvalidRequest)
		quotas, err := s.Admin.Quotas(ctx)
		require.NoError(t, err)
		require.Equal(t, []mq.Quota{
			{Entity: everybody, Limits: map[string]float64{"producer_byte_rate": 1e4, "consumer_byte_rate": 1e4}},
			{Entity: bob, Limits: map[string]float64{"producer_byte_rate": 1e9, "consumer_byte_rate": 1e9}},
		}, quotas)
		synctest.Wait()
		for user, seconds := range map[string]float64{"alice": 9.5, "bob": 0} { // bob's records show that followers are not held back
			c, began := s.As(user), time.Now()
			require.NoError(t, send(s, c, 20, 10_000))
			require.InDelta(t, seconds, time.Since(began).Seconds(), 1, user)
			began = time.Now()
			require.NoError(t, take(s, consumer(s, c, ""), 20))
			require.InDelta(t, seconds, time.Since(began).Seconds(), 1, user)
		}
	})
}

func TestSecurityIsValidated(t *testing.T) {
	ca := testcert.New(t.TempDir())
	secure := harness.LoadTLS(t, mq.TLSStores{KeyStore: ca.Issue("broker")})
	const outside = "192.0.2.1:9092" // never bound: only validated
	check := func(cfg mq.Config, l mq.Listener) error {
		cfg.Zookeeper.Servers, cfg.Listeners = []string{"zk"}, append(cfg.Listeners, l)
		return cfg.Validate()
	}
	inner := mq.Config{Listeners: []mq.Listener{{Name: "INNER"}}}
	require.NoError(t, check(inner, mq.Listener{Address: outside, TLS: secure, SASL: &mq.SASLConfig{}}))
	require.NoError(t, check(mq.Config{Authorizer: &mq.AuthorizerConfig{}}, mq.Listener{Address: outside, TLS: secure}))
	for want, err := range map[string]error{
		"AllowInsecureNonLoopback":   check(inner, mq.Listener{Address: outside, TLS: secure}),
		"reachable from other":       check(inner, mq.Listener{Address: outside, SASL: &mq.SASLConfig{}}),
		"has no certificate":         check(inner, mq.Listener{TLS: harness.LoadTLS(t, mq.TLSStores{TrustStore: ca.File})}),
		`"GSSAPI" is not set up`:     check(inner, mq.Listener{SASL: &mq.SASLConfig{Mechanisms: []string{"GSSAPI"}}}),
		"empty name or password":     check(inner, mq.Listener{SASL: &mq.SASLConfig{PlainUsers: map[string]string{"a": ""}}}),
		"exactly one of":             check(inner, mq.Listener{SASL: &mq.SASLConfig{OAuth: &mq.OAuthConfig{}}}),
		"rule 2":                     check(inner, mq.Listener{PrincipalMappingRules: "DEFAULT,RULE:x"}),
		"InterBrokerSASL is missing": check(mq.Config{}, mq.Listener{SASL: &mq.SASLConfig{}}),
		"has no SASL":                check(mq.Config{InterBrokerSASL: harness.PlainLogin("a")}, mq.Listener{}),
		"has no TLS":                 check(mq.Config{InterBrokerTLS: secure}, mq.Listener{}),
		"has not enabled":            check(mq.Config{InterBrokerSASL: harness.PlainLogin("a")}, mq.Listener{SASL: &mq.SASLConfig{}}),
		`"admin" is not TYPE:NAME`:   check(mq.Config{Authorizer: &mq.AuthorizerConfig{SuperUsers: []string{"admin"}}}, mq.Listener{}),
	} {
		require.ErrorContains(t, err, want)
	}
}
