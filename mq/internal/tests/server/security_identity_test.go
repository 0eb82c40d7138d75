//go:build integration

package server_test

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// The provider has a private authority and asks for a certificate. Broker and client are configured by properties.
func TestIdentityProviderWithPrivateAuthority(t *testing.T) {
	ca := testcert.New(t.TempDir())
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	token, err := jwt.NewWithClaims(jwt.SigningMethodEdDSA, jwt.MapClaims{"sub": "app", "exp": time.Now().Unix() + 3600}).SignedString(private)
	require.NoError(t, err)
	provider := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"access_token":%q,"keys":[{"kty":"OKP","crv":"Ed25519","x":%q}]}`, token, base64.RawURLEncoding.EncodeToString(public))
	}))
	provider.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	provider.TLS = harness.LoadTLS(t, mq.TLSStores{KeyStore: ca.Issue("provider", "127.0.0.1"), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert})
	provider.StartTLS()
	defer provider.Close()
	options := func(authority string) string {
		return fmt.Sprintf(`$OAUTH clientId=a clientSecret=b ssl.keystore.location=%q ssl.truststore.location=%q;`, filepath.ToSlash(ca.Issue("app")), filepath.ToSlash(authority))
	}
	good, foreign := options(ca.File), options(testcert.New(t.TempDir()).File)

	start := func(module string) (*mq.Cluster, error) {
		cfg := harness.MustBrokerOf(t, spelledOut("$SASL\nsasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url="+provider.URL+
			"\nsasl.oauthbearer.allow.unverified.issuer=true\nsasl.oauthbearer.allow.unverified.audience=true"+
			"\nlistener.name.sasl_plaintext.oauthbearer.sasl.jaas.config="+module))
		return mq.StartCluster(t.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener {
			return []mq.Listener{{Address: "mq-1:9092"}, {Address: "mq-1:9093", SASL: cfg.Listeners[1].SASL}}
		}})
	}
	_, err = start(foreign)
	require.ErrorContains(t, err, "unknown authority")
	cluster, err := start(good)
	require.NoError(t, err)
	defer cluster.Close()

	connect := func(module string) error {
		cfg, err := clientOf("bootstrap.servers=mq-1:9093\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n" +
			"sasl.oauthbearer.token.endpoint.url=" + provider.URL + "\nsasl.jaas.config=" + module)
		if err != nil {
			return err
		}
		cfg.Network = cluster.Network()
		c, err := mq.Connect(t.Context(), cfg)
		if err != nil {
			return err
		}
		return c.Close()
	}
	require.NoError(t, connect(good))
	require.ErrorContains(t, connect(foreign), "unknown authority")
	_, missing := os.Stat(abspath.Of("missing.pem"))
	require.ErrorContains(t, connect(options("missing.pem")), "sasl.jaas.config: option ssl.truststore.location: "+missing.Error())

	_, err = mq.Connect(t.Context(), mq.ClientConfig{Seeds: []string{"mq-1:9093"}, Network: cluster.Network(), SASL: &mq.SASLLogin{TokenURL: "file:token", TokenTLS: provider.TLS}})
	require.ErrorContains(t, err, "TokenURL is not https")
	ofFile := &mq.SASLConfig{OAuth: &mq.OAuthConfig{JWKSURL: "file:keys", JWKSTLS: provider.TLS}}
	withFile := mq.Config{Listeners: []mq.Listener{{Name: "a", Address: "localhost:9092", SASL: ofFile}}}
	require.ErrorContains(t, withFile.Validate(), "JWKSURL is not https")
}

// saltOf returns what a broker tells a client that begins to log in as user.
func saltOf(s *harness.Secured, broker int32, user string) (salt string) {
	_, err := s.ConnectTo(fmt.Sprintf("mq-%d:9092", broker), mq.ClientConfig{
		TLS: harness.LoadTLS(s.T, mq.TLSStores{TrustStore: s.CA.File}),
		SASL: &mq.SASLLogin{Mechanism: "SCRAM-SHA-512", Custom: func(_ context.Context, exchange func([]byte) ([]byte, error)) error {
			response, err := exchange([]byte("n,,n=" + user + ",r=nonce"))
			_, salt, _ = strings.Cut(string(response), ",s=")
			return errors.Join(err, errors.New("no password"))
		}},
	})
	require.Error(s.T, err)
	require.NotEmpty(s.T, salt)
	return salt
}

func TestSaltsDoNotShowWhichUsersExist(t *testing.T) {
	seen := map[string]bool{}
	for range 2 { // another cluster has another secret
		harness.WithSecured(t, 2, mq.SASLConfig{SCRAMUsers: map[string]string{"configured": "c"}}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
			require.NoError(t, s.Admin.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "stored"}, "s"))
			synctest.Wait() // until the other broker has the password too
			salts := map[string]string{}
			for _, user := range []string{"stored", "configured", "unknown", "nobody"} {
				salts[user] = saltOf(s, 1, user)
				require.Equal(t, salts[user], saltOf(s, 2, user), user)
				require.Len(t, salts[user], len(salts["stored"]))
				require.False(t, seen[salts[user]])
				seen[salts[user]] = true
			}
			require.NoError(t, errors.Join(s.Kill(1), s.Kill(2), s.Restart(ctx, 1)))
			for user, salt := range salts {
				require.Equal(t, salt, saltOf(s, 1, user), user)
			}
			_, err := s.LogIn(&mq.SASLLogin{User: "configured", Password: "c"})
			require.NoError(t, err)
		})
	}
}

// posingNetwork is in memory, and its listeners claim a TCP address.
type posingNetwork struct {
	mq.Network
	ip net.IP
}

// posingListener is a value that cannot be the key of a map, which a Network may return.
type posingListener struct {
	net.Listener
	ip net.IP
}

func (n posingNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return posingListener{l, n.ip}, err
}

func (l posingListener) Addr() net.Addr { return &net.TCPAddr{IP: l.ip, Port: 9093} }

func TestUnsignedTokensBeyondLoopbackAreRefused(t *testing.T) {
	for ip, refused := range map[string]bool{"127.0.0.1": false, "::1": false, "192.0.2.1": true, "0.0.0.0": true} {
		unsigned := &mq.SASLConfig{OAuth: &mq.OAuthConfig{Unsigned: true}}
		overTCP := mq.Config{
			AllowInsecureNonLoopback: true, Zookeeper: zk.ClientConfig{Servers: []string{"localhost"}},
			Listeners: []mq.Listener{{Address: "localhost:9092"}, {Address: net.JoinHostPort(ip, "9093"), Advertised: "mq-1:9093", SASL: unsigned}},
		}
		require.Equal(t, refused, overTCP.Validate() != nil, ip)

		harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
			c, err := mq.StartCluster(ctx, mq.ClusterConfig{
				Brokers: 1, Servers: 1,
				Listen: func(int32) []mq.Listener {
					return []mq.Listener{{Address: "mq-1:9092"}, {
						Address: "mq-1:9093", Network: posingNetwork{zk.NewMemoryNetwork(), net.ParseIP(ip)},
						SASL: unsigned,
					}}
				},
			})
			if refused {
				require.ErrorContains(t, err, "unsigned tokens")
				return
			}
			require.NoError(t, err)
			require.NoError(t, c.Close())
		})
	}
}
