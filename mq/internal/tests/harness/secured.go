package harness

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
)

// Secured is a cluster with an authorizer and two listeners: SASL_SSL on port 9092, where brokers log in too, and SSL
// with client certificates on 9093.
type Secured struct {
	*mq.Cluster
	T     *testing.T
	Ctx   context.Context
	CA    *testcert.Authority
	Admin *mq.Client
	Log   *testlog.Buffer // of the cluster
}

// SecuredHosts are the hosts that the brokers' certificate names.
var SecuredHosts = []string{"mq-1", "mq-2", "mq-3"}

// LoadTLS returns the TLS configuration from stores that must be valid.
func LoadTLS(t *testing.T, s mq.TLSStores) *tls.Config {
	c, err := s.Load()
	require.NoError(t, err)
	return c
}

// WithSecured runs fn in a bubble with a secured cluster that has the topic "orders". Its users are alice, bob, and the
// super user broker.
func WithSecured(t *testing.T, brokers int, logins mq.SASLConfig, fn func(ctx context.Context, t *testing.T, s *Secured)) {
	WithAuthorizer(t, brokers, logins, &mq.AuthorizerConfig{SuperUsers: []string{"User:broker"}}, fn)
}

// WithAuthorizer is WithSecured with a given authorizer.
func WithAuthorizer(t *testing.T, brokers int, logins mq.SASLConfig, authorizer *mq.AuthorizerConfig, fn func(ctx context.Context, t *testing.T, s *Secured)) {
	ca := testcert.New(t.TempDir())
	keys := ca.Issue("broker", SecuredHosts...)
	logins.PlainUsers = map[string]string{"broker": "b", "alice": "a", "bob": "b"}
	InBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		s := &Secured{T: t, Ctx: ctx, CA: ca, Log: new(testlog.Buffer)}
		s.Cluster = StartCluster(ctx, t, mq.ClusterConfig{
			Brokers: brokers, Servers: 1, Logger: s.Log.Logger(),
			Broker: mq.Config{InterBrokerSASL: PlainLogin("broker"), Authorizer: authorizer},
			Listen: func(id int32) []mq.Listener {
				return []mq.Listener{
					{Address: fmt.Sprintf("mq-%d:9092", id), TLS: LoadTLS(t, mq.TLSStores{KeyStore: keys, TrustStore: ca.File}), SASL: &logins},
					{
						Address: fmt.Sprintf("mq-%d:9093", id), PrincipalMappingRules: "RULE:^CN=([A-Z].*),O=Example$/$1/L",
						TLS: LoadTLS(t, mq.TLSStores{KeyStore: keys, TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}),
					},
				}
			},
		})
		var err error
		s.Admin, err = s.Connect(ctx)
		require.NoError(t, err)
		defer s.Admin.Close()
		require.NoError(t, s.Admin.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
		fn(ctx, t, s)
	})
}

// PlainLogin returns the login of a user of WithSecured.
func PlainLogin(user string) *mq.SASLLogin {
	return &mq.SASLLogin{Mechanism: "PLAIN", User: user, Password: user[:1]}
}

// ConnectTo connects to a seed, and gives up after 300 ms. The client closes with the test.
func (s *Secured) ConnectTo(seed string, cfg mq.ClientConfig) (*mq.Client, error) {
	ctx, cancel := context.WithTimeout(s.Ctx, 300*time.Millisecond)
	defer cancel()
	cfg.Seeds, cfg.Network = []string{seed}, cmp.Or(cfg.Network, s.Network())
	c, err := mq.Connect(ctx, cfg)
	if err == nil {
		s.T.Cleanup(func() { _ = c.Close() })
	}
	return c, err
}

// LogIn connects to broker 1 with a login.
func (s *Secured) LogIn(login *mq.SASLLogin) (*mq.Client, error) {
	return s.ConnectTo("mq-1:9092", mq.ClientConfig{SASL: login, TLS: LoadTLS(s.T, mq.TLSStores{TrustStore: s.CA.File})})
}

// As returns a client that is logged in as a user of WithSecured.
func (s *Secured) As(user string) *mq.Client {
	c, err := s.LogIn(PlainLogin(user))
	require.NoError(s.T, err)
	return c
}

// Allow grants a user a permission, and waits until the brokers have it.
func (s *Secured) Allow(user string, op mq.ACLOperation, kind mq.ACLResource, name string) {
	require.NoError(s.T, s.Admin.CreateACLs(s.Ctx, mq.ACL{Principal: "User:" + user, Operation: op, Resource: kind, Name: name}))
	synctest.Wait()
}
