//go:build integration

package server_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// spelledOut expands the abbreviations, such as $SSL, in the files of these tests.
var spelledOut = strings.NewReplacer(
	"$STORES", "ssl.keystore.location=../../../../internal/security/keystore/testdata/key_password.jks\nssl.keystore.password=changeit\nssl.key.password=another\n"+trustLines,
	"$TRUST", trustLines,
	"$SSL", "listeners=SSL://localhost:0\nsecurity.inter.broker.protocol=SSL",
	"$SASL", "listeners=PLAINTEXT://localhost:0,SASL_PLAINTEXT://localhost:0",
	"$PLAIN", "org.apache.kafka.common.security.plain.PlainLoginModule required",
	"$SCRAM", "org.apache.kafka.common.security.scram.ScramLoginModule required",
	"$OAUTH", "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required",
).Replace

const trustLines = "ssl.truststore.location=../../../../internal/security/keystore/testdata/java_trust.p12\nssl.truststore.password=changeit\nssl.truststore.type=JKS"

func clientOf(lines string) (mq.ClientConfig, error) {
	all := map[string]string{}
	for line := range strings.Lines(spelledOut(lines)) {
		key, value, _ := strings.Cut(line, "=")
		all[key] = value
	}
	return mq.ClientConfigFromProperties(all)
}

const securedFile = `listeners=IN://localhost:0,SSL://localhost:0
listener.security.protocol.map=IN:SASL_SSL,SSL:SSL
inter.broker.listener.name=IN
$STORES
ssl.protocol=TLS
ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1
ssl.client.auth=required
ssl.principal.mapping.rules=RULE:^CN=(.*?)$/$1/U,DEFAULT
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,OAUTHBEARER
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.in.plain.sasl.jaas.config=$PLAIN \
   username="admin" password="s3cret" \
   user_admin="s3cret" user_alice="a #b" ;
authorizer.class.name=kafka.security.auth.SimpleAclAuthorizer
super.users=User:admin; User:LOCALHOST
zookeeper.set.acl=true
`

const securedJAAS = `KafkaServer { $SCRAM; $PLAIN user_old="s3cret"; $OAUTH; };
KafkaClient { $PLAIN username="admin" password="s3cret"; };
Client { $PLAIN username="kafka" password="zoo"; };`

// Two brokers configured from a file with TLS, SASL and ACLs admit the same client properties as Apache Kafka does.
func TestSecuredFile(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	jaas := filepath.Join(t.TempDir(), "jaas.conf")
	require.NoError(t, os.WriteFile(jaas, []byte(spelledOut(securedJAAS)), 0o600))
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Server: zk.Config{SASLUsers: map[string]string{"kafka": "zoo"}, RequireAuth: []string{"sasl"}}})
	require.NoError(t, err)
	defer ensemble.Close()
	var addrs []string
	for range 2 {
		f, err := harness.FileOf(spelledOut(securedFile) + "zookeeper.connect=" + ensemble.Addrs()[0])
		require.NoError(t, err)
		f.JAASFile = jaas
		cfg, err := f.BrokerConfig()
		require.NoError(t, err)
		require.Regexp(t, "^.*ssl.client.auth: does not hold for listener IN.*\n.*any client can be any user$", strings.Join(f.Warnings, "\n"))
		require.NotRegexp(t, "s3cret|changeit", fmt.Sprint(cfg.Properties))
		cfg.DataDir, cfg.Zookeeper.Network = "", ensemble.Network()
		b, err := mq.StartBroker(ctx, cfg)
		require.NoError(t, err)
		defer b.Close()
		addrs = b.Addrs()
	}
	sasl := "bootstrap.servers=SASL_SSL://" + addrs[0] + "\nsecurity.protocol=sasl_ssl\n$TRUST\nsasl.mechanism="
	for i, c := range []struct {
		lines string
		want  error
	}{
		{sasl + "PLAIN\njava.security.auth.login.config=" + jaas, nil},
		{sasl + "OAUTHBEARER\nsasl.jaas.config=$OAUTH unsecuredLoginStringClaim_sub=admin;", nil},
		{"bootstrap.servers=" + addrs[1] + "\nsecurity.protocol=SSL\n$STORES", nil},
		{sasl + "PLAIN\nsasl.jaas.config=$PLAIN username='alice' password=\"a #b\";", mq.ErrTopicAuthorizationFailed},
		{sasl + "PLAIN\nsasl.jaas.config=$PLAIN username=old password=s3cret;", mq.ErrSASLAuthenticationFailed},
		{sasl + "SCRAM-SHA-256\nsasl.jaas.config=$SCRAM username=admin password=s3cret;", mq.ErrSASLAuthenticationFailed},
	} {
		cfg, err := clientOf(c.lines)
		require.NoError(t, err, c.lines)
		require.ErrorIs(t, writeReplicated(ctx, cfg, fmt.Sprint("t", i)), c.want, c.lines)
	}
}

// writeReplicated creates a topic and has two brokers store a record of it.
func writeReplicated(ctx context.Context, cfg mq.ClientConfig, topic string) error {
	client, err := mq.Connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	spec := mq.TopicSpec{Name: topic, Replicas: 2, Configs: map[string]string{"min.insync.replicas": "2"}}
	for err = client.CreateTopic(ctx, spec); errors.Is(err, mq.ErrInvalidReplicationFactor); { // until the controller has heard of the second broker
		err = client.CreateTopic(ctx, spec)
	}
	if err != nil {
		return err
	}
	p, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	return p.SendSync(ctx, &mq.Record{Topic: topic})
}

func TestKeysOfOneListener(t *testing.T) {
	pem, err := os.ReadFile("../../../../internal/security/keystore/testdata/pkcs8.pem")
	require.NoError(t, err)
	c := harness.MustBrokerOf(t, spelledOut(`listeners=SASL_SSL://a:1,SSL://a:2
security.inter.broker.protocol=SASL_SSL
$TRUST
ssl.keystore.key=`+strings.ReplaceAll(strings.TrimSpace(string(pem)), "\n", " \\\n")+`
ssl.client.auth=required
listener.name.sasl_ssl.ssl.client.auth=requested
listener.name.sasl_ssl.ssl.endpoint.identification.algorithm=
listener.name.sasl_ssl.sasl.enabled.mechanisms=OAUTHBEARER
listener.name.sasl_ssl.oauthbearer.connections.max.reauth.ms=60000
listener.name.sasl_ssl.oauthbearer.sasl.jaas.config=$OAUTH clientId=b clientSecret=s3cret extension_a=b;
listener.name.sasl_ssl.oauthbearer.sasl.server.callback.handler.class=org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler
sasl.mechanism.inter.broker.protocol=OAUTHBEARER
sasl.oauthbearer.jwks.endpoint.url=file:/keys
sasl.oauthbearer.token.endpoint.url=file:/token
sasl.oauthbearer.expected.audience=a, b
sasl.oauthbearer.allow.unverified.issuer=TRUE
zookeeper.ssl.client.enable=true
`+strings.ReplaceAll(trustLines, "ssl.", "zookeeper.ssl.")))
	first, second := c.Listeners[0], c.Listeners[1]
	require.Equal(t, []any{tls.VerifyClientCertIfGiven, true, tls.RequireAndVerifyClientCert, false},
		[]any{first.TLS.ClientAuth, first.TLS.InsecureSkipVerify, second.TLS.ClientAuth, second.TLS.InsecureSkipVerify})
	require.Equal(t, &mq.SASLConfig{Mechanisms: []string{"OAUTHBEARER"}, SessionMax: time.Minute, OAuth: &mq.OAuthConfig{
		JWKSURL: "file:/keys", JWKSRefresh: time.Hour, Audiences: []string{"a", "b"}, SubjectClaim: "sub", ClockSkew: 30 * time.Second,
		AllowUnverifiedIssuer: true,
	}}, first.SASL)
	require.Equal(t, &mq.SASLLogin{Mechanism: "OAUTHBEARER", User: "b", Password: "s3cret", TokenURL: "file:/token", Extensions: map[string]string{"a": "b"}}, c.InterBrokerSASL)
	require.NotNil(t, c.Zookeeper.TLS.RootCAs)
	require.Empty(t, c.Zookeeper.TLS.Certificates)
	require.False(t, c.Zookeeper.TLS.InsecureSkipVerify)
}

func TestWrongSecurity(t *testing.T) {
	const plain, enabled = "listener.name.sasl_plaintext.plain.sasl.jaas.config=", "\n$SASL\nsasl.enabled.mechanisms=PLAIN"
	for _, c := range [][2]string{
		{"ssl.keystore.location=\n$SSL", "needs a certificate"},
		{"$STORES\n$SSL\nssl.keystore.password=s3cret", "password is wrong"},
		{"listener.name.ssl.ssl.truststore.location=/nowhere\n$SSL\n$STORES", filepath.FromSlash("/nowhere")},
		{"ssl.client.auth=true\n$SSL\n$STORES", "none, requested or required"},
		{"ssl.enabled.protocols=TLSv1\n$SSL\n$STORES", "not safe"},
		{"ssl.principal.mapping.rules=CN\n$SSL\n$STORES", "RULE"},
		{"sasl.enabled.mechanisms=GSSAPI\n$SASL", "not supported"},
		{plain + "$PLAIN user_a=s3cret" + enabled, "semicolon"},
		{plain + "$PLAIN username=a password=s3cret;" + enabled, "user_NAME"},
		{plain + "com.example.PlainLoginModule required user_a=s3cret;" + enabled, "not supported"},
		{"listener.name.a.plain.sasl.server.callback.handler.class=com.example.Ldap", "Java class"},
		{"authorizer.class.name=com.example.AclAuthorizer", "Java class"},
		{"super.users=admin\nauthorizer.class.name=kafka.security.authorizer.AclAuthorizer", "User:alice"},
		{"zookeeper.set.acl=true", "needs a login"},
	} {
		harness.RequireRefused(t, spelledOut(c[0]), c[1])
	}
	for lines, says := range map[string]string{
		"security.protocol=TLS":                                  "mq: security.protocol: ",
		"security.protocol=SASL_SSL":                             `mq: sasl.mechanism: "GSSAPI" is not supported`,
		"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN": "mq: sasl.jaas.config: is missing",
		"request.timeout.ms=soon":                                "mq: request.timeout.ms: ",
	} {
		_, err := clientOf(lines)
		require.ErrorContains(t, err, says)
	}
}
