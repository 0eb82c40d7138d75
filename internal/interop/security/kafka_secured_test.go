package security

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
)

// securedProperties is the one file that Apache's broker and ours are started with.
const securedProperties = `broker.id=1
log.dirs=@DIR/logs
listeners=CERTS://@CERTS,LOGIN://@LOGIN,TOKEN://@TOKEN,ANYBODY://@ANYBODY,BRIEF://@BRIEF
listener.security.protocol.map=CERTS:SSL,LOGIN:SASL_SSL,TOKEN:SASL_SSL,ANYBODY:SASL_PLAINTEXT,BRIEF:SASL_PLAINTEXT
inter.broker.listener.name=CERTS
super.users=User:broker;User:root
ssl.keystore.type=PEM
ssl.truststore.type=PEM
ssl.keystore.location=@DIR/Broker.pem
ssl.truststore.location=@DIR/ca.pem
ssl.client.auth=required
ssl.principal.mapping.rules=RULE:^CN=([A-Z].*),O=Example$/$1/L,DEFAULT
sasl.enabled.mechanisms=PLAIN
listener.name.login.ssl.keystore.type=PKCS12
listener.name.login.ssl.keystore.location=@STORES/java.p12
listener.name.login.ssl.keystore.password=changeit
listener.name.login.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
listener.name.login.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_root="r" user_alice="right" user_bob="right" user_slow="right";
listener.name.login.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.login.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.token.ssl.keystore.type=JKS
listener.name.token.ssl.keystore.location=@STORES/key_password.jks
listener.name.token.ssl.keystore.password=changeit
listener.name.token.ssl.key.password=another
listener.name.token.sasl.enabled.mechanisms=OAUTHBEARER
listener.name.token.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;
listener.name.token.oauthbearer.sasl.server.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler
listener.name.token.sasl.oauthbearer.jwks.endpoint.url=file:@DIR/keys.json
listener.name.token.sasl.oauthbearer.expected.audience=kafka
listener.name.token.sasl.oauthbearer.expected.issuer=issuer
listener.name.anybody.sasl.enabled.mechanisms=OAUTHBEARER
listener.name.anybody.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";
listener.name.brief.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="right";
listener.name.brief.plain.connections.max.reauth.ms=2000
auto.create.topics.enable=false
num.network.threads=1
num.io.threads=2
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=4000000
`

// What differs between a broker on ZooKeeper and one that is its own controller.
const (
	securedOnZookeeper = "authorizer.class.name=kafka.security.authorizer.AclAuthorizer\nzookeeper.connect="
	securedByItself    = `authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
node.id=1
process.roles=broker,controller
controller.quorum.voters=1@@QUORUM
controller.listener.names=QUORUM
controller.quorum.append.linger.ms=0
group.coordinator.append.linger.ms=0
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
initial.broker.registration.timeout.ms=300000
`
)

// securedBroker is a broker of securedProperties.
type securedBroker struct {
	dir, zookeeper   string
	addrs            map[string]string // by listener
	ca               *testcert.Authority
	trust            string // a file with the authorities of all listeners
	issuer           *rsa.PrivateKey
	root             *mq.Client
	pid              int // of Apache's broker
	configuresGroups bool
}

// startSecured starts a release of Apache Kafka, or "ours", with more lines in its file.
func startSecured(t testing.TB, release, more string) *securedBroker {
	s := &securedBroker{dir: t.TempDir(), addrs: map[string]string{}, configuresGroups: release != "3.9.1"}
	stores, err := filepath.Abs(harness.Root + "/internal/security/keystore/testdata")
	require.NoError(t, err)
	s.makeKeys(t, stores)
	text := securedProperties + more
	if release == "4.4.0" {
		text = strings.NewReplacer("\nlisteners=", "\nlisteners=QUORUM://@QUORUM,", "protocol.map=", "protocol.map=QUORUM:SSL,").Replace(text) + securedByItself
	} else {
		s.zookeeper = harness.StartOurZK(t, 1, false).Servers[0]
		text += securedOnZookeeper + s.zookeeper
	}
	listeners, values := strings.Fields("CERTS LOGIN TOKEN ANYBODY BRIEF QUORUM"), []string{"@DIR", s.dir, "@STORES", stores}
	for i, port := range harness.FreePorts(t, len(listeners)) {
		s.addrs[listeners[i]] = fmt.Sprintf("127.0.0.1:%d", port)
		values = append(values, "@"+listeners[i], s.addrs[listeners[i]])
	}
	s.launch(t, release, s.write(t, "server.properties", strings.NewReplacer(values...).Replace(text)))
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	s.root, err = mq.Connect(ctx, mq.ClientConfig{Seeds: []string{s.addrs["CERTS"]}, TLS: s.tls(t, s.ca.Issue("Root")), DialTimeout: time.Minute, RequestTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.root.Close() })
	return s
}

func (s *securedBroker) launch(t testing.TB, release, file string) {
	if release == "ours" {
		f, err := mq.LoadConfig(file)
		require.NoError(t, err)
		cfg, err := f.BrokerConfig()
		require.NoError(t, err)
		b, err := mq.StartBroker(harness.Context(t), cfg)
		require.NoError(t, err)
		t.Cleanup(func() { _ = b.Close() })
		return
	}
	b := &harness.ApacheBroker{Dir: s.dir, ID: 1, Addr: s.addrs["BRIEF"], Jars: harness.MavenJars(t, "kafka-"+release, strings.ReplaceAll(harness.KafkaPOM, "2.7.1", release))}
	b.Options = []string{"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:" + s.dir + "/keys.json"}
	if _, measured := t.(*testing.B); measured {
		b.Options = append(b.Options, "-Xmx1g", "-XX:TieredStopAtLevel=4") // AES needs the optimizing compiler
	}
	if s.zookeeper == "" {
		harness.KafkaCommand(t, b.Jars, "kafka.tools.StorageTool", "format", "-t", harness.KraftCluster, "-c", file)
	}
	b.Start(t)
	s.pid = b.Process.Pid
	t.Cleanup(b.Kill)
	b.Await(t)
}

func (s *securedBroker) makeKeys(t testing.TB, stores string) {
	s.ca = testcert.New(s.dir)
	s.ca.Issue("Broker", "127.0.0.1")
	var authorities []byte
	for _, file := range []string{s.ca.File, filepath.Join(stores, "ca.pem")} {
		pem, err := os.ReadFile(file)
		require.NoError(t, err)
		authorities = append(authorities, pem...)
	}
	s.trust = s.write(t, "trust.pem", string(authorities))
	var err error
	s.issuer, err = rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	s.write(t, "keys.json", fmt.Sprintf(`{"keys":[{"kty":"RSA","kid":"1","e":"AQAB","n":%q}]}`, base64.RawURLEncoding.EncodeToString(s.issuer.N.Bytes())))
}

func (s *securedBroker) write(t testing.TB, name, text string) string {
	path := filepath.Join(s.dir, name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func (s *securedBroker) tls(t testing.TB, keys string) *tls.Config {
	c, err := mq.TLSStores{KeyStore: keys, TrustStore: s.trust}.Load()
	require.NoError(t, err)
	return c
}

// token is one for an audience that the issuer has signed, or without an audience one that nobody has.
func (s *securedBroker) token(t testing.TB, user, audience string) string {
	claims := jwt.MapClaims{"sub": user, "aud": audience, "iss": "issuer", "iat": time.Now().Unix() - 5, "exp": time.Now().Unix() + 3600}
	token, key := jwt.NewWithClaims(jwt.SigningMethodRS256, claims), any(s.issuer)
	if token.Header["kid"] = "1"; audience == "" {
		token, key = jwt.NewWithClaims(jwt.SigningMethodNone, claims), jwt.UnsafeAllowNoneSignatureType
	}
	text, err := token.SignedString(key)
	require.NoError(t, err)
	return text
}

// grant creates ACLs, and waits until the broker has them.
func (s *securedBroker) grant(t testing.TB, acls ...mq.ACL) {
	require.NoError(t, s.root.CreateACLs(harness.Context(t), acls...))
	harness.Eventually(t, "the ACLs are there", func() bool {
		found, _ := s.root.DescribeACLs(t.Context(), mq.ACLFilter(acls[len(acls)-1]))
		return len(found) > 0
	})
}

// TestKafkaSecured has clients log in and be refused, and sends every request as users with and without each permission.
func TestKafkaSecured(t *testing.T) {
	ours := startSecured(t, "ours", "")
	t.Run("rules", func(t *testing.T) { ours.judgeRules(t) })
	t.Run("clients", ours.tryClients)
}

// TestKafkaSecuredAsApache expects the same of Apache Kafka, and compares its answers with ours.
func TestKafkaSecuredAsApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	t.Run("3.9", func(t *testing.T) {
		ours, apache := startSecured(t, "ours", ""), startSecured(t, "3.9.1", "")
		t.Run("administration", func(t *testing.T) { compareAdministration(t, ours, apache) })
		t.Run("rules", func(t *testing.T) { compareVerdicts(t, "3.9", ours.judgeRules(t), apache.sendRules(t)) })
		t.Run("clients", apache.tryClients)
		t.Run("tools", func(t *testing.T) { require.Equal(t, apache.useTools(t), ours.useTools(t)) })
	})
	t.Run("open", func(t *testing.T) {
		const open = "allow.everyone.if.no.acl.found=true\n"
		compareVerdicts(t, "3.9", startSecured(t, "ours", open).sendRules(t), startSecured(t, "3.9.1", open).sendRules(t))
	})
	t.Run("4.4", func(t *testing.T) {
		compareVerdicts(t, "4.4", startSecured(t, "ours", "").sendRules(t), startSecured(t, "4.4.0", "").sendRules(t))
	})
}
