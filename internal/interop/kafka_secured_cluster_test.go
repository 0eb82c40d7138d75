package interop

import (
	"crypto/tls"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
)

// kafkaLogin is how the clients of a secured target get in. Its methods take nil, for an open one.
type kafkaLogin struct {
	trust          string
	tls            *tls.Config
	user, password string
}

func (l *kafkaLogin) ours(cfg mq.ClientConfig) mq.ClientConfig {
	if l != nil {
		cfg.TLS, cfg.SASL = l.tls, &mq.SASLLogin{User: l.user, Password: l.password}
	}
	return cfg
}

func (l *kafkaLogin) franz() []kgo.Opt {
	if l == nil {
		return nil
	}
	return []kgo.Opt{kgo.DialTLSConfig(l.tls), kgo.SASL(scram.Auth{User: l.user, Pass: l.password}.AsSha256Mechanism())}
}

func (l *kafkaLogin) kcat() []string {
	if l == nil {
		return nil
	}
	return strings.Fields(fmt.Sprintf("-X security.protocol=SASL_SSL -X ssl.ca.location=%s -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=%s -X sasl.password=%s", l.trust, l.user, l.password))
}

func (l *kafkaLogin) sarama(cfg *sarama.Config) {
	if l != nil {
		cfg.Net.TLS.Enable, cfg.Net.TLS.Config = true, l.tls
		cfg.Net.SASL.Enable, cfg.Net.SASL.User, cfg.Net.SASL.Password = true, l.user, l.password
	}
}

// startSecuredCluster starts three brokers with SASL_SSL, ACLs and quotas. Neither its clients nor its brokers are super users, so every request passes its rule;
// brokers log in again every few seconds. env points the tests of franz-go to two more listeners: SSL with client certificates, and SASL_PLAINTEXT.
func startSecuredCluster(t *testing.T) (tg *kafkaTarget, env []string) {
	ca := testcert.New(t.TempDir())
	secure, err := mq.TLSStores{KeyStore: ca.Issue("broker", "127.0.0.1"), TrustStore: ca.File, ClientAuth: tls.VerifyClientCertIfGiven}.Load()
	require.NoError(t, err)
	users := map[string]string{"root": "r", "app": "a", "broker": "b"}
	ports := freePorts(t, 6)
	addr := func(i int32) string { return fmt.Sprintf("127.0.0.1:%d", ports[i-1]) }
	tg = startOurKafka(t, 3, false, func(cfg *mq.ClusterConfig) {
		cfg.Broker.InterBrokerListenerName, cfg.Broker.InterBrokerSASL = "BROKERS", &mq.SASLLogin{User: "broker", Password: "b"}
		cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:root"}}
		cfg.Listen = func(id int32) []mq.Listener {
			return []mq.Listener{
				{TLS: secure, SASL: &mq.SASLConfig{PlainUsers: users, SCRAMUsers: users}},
				{Name: "BROKERS", TLS: secure, SASL: &mq.SASLConfig{SCRAMUsers: users, SessionMax: 4 * time.Second}},
				{Address: addr(id), TLS: secure, PrincipalMappingRules: "RULE:CN=(.*),O=Example/$1/"},
				{Address: addr(id + 3), SASL: &mq.SASLConfig{SCRAMUsers: users}},
			}
		}
	})
	tg.login = &kafkaLogin{ca.File, secure, "root", "r"}
	root, ctx := tg.connect(t), testContext(t)
	require.NoError(t, root.CreateACLs(ctx,
		mq.ACL{Principal: "User:broker", Operation: mq.ACLClusterAction, Resource: mq.ACLCluster},
		mq.ACL{Principal: "User:app", Operation: mq.ACLClusterAction, Resource: mq.ACLCluster, Permission: mq.ACLDeny},
		mq.ACL{Principal: "User:app", Operation: mq.ACLAll, Resource: mq.ACLCluster},
		mq.ACL{Principal: "User:app", Operation: mq.ACLAll, Resource: mq.ACLTopic, Name: "*"},
		mq.ACL{Principal: "User:app", Operation: mq.ACLAll, Resource: mq.ACLGroup, Name: "*"},
		mq.ACL{Principal: "User:app", Operation: mq.ACLAll, Resource: mq.ACLTransactionalID, Name: "*"}))
	require.NoError(t, root.AlterQuotas(ctx, mq.QuotaEntity{User: mq.QuotaDefault},
		mq.ConfigChange{Name: "producer_byte_rate", Value: "1e9"}, mq.ConfigChange{Name: "consumer_byte_rate", Value: "1e9"}))
	p, err := root.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: tg.topic(t, root, 1)}), "all brokers know this topic, and so the ACLs before it")
	tg.login.user, tg.login.password = "app", "a"
	return tg, []string{
		"KGO_SEEDS=" + addr(1), fmt.Sprintf("KGO_TEST_TLS=ca:%s,cert:%s,key:%[2]s", ca.File, ca.Issue("app")), "KGO_TEST_SCRAM_SEEDS=" + addr(4), "KGO_TEST_SCRAM=app:a",
	}
}

// TestKafkaOnOursSecured runs the flows of TestKafkaOnOurs, and the tests of franz-go, on a secured cluster.
func TestKafkaOnOursSecured(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	t.Run("flows", func(t *testing.T) {
		tg, _ := startSecuredCluster(t)
		tg.run(t, kafkaClientFlows)
		tg.run(t, kafkaThirdParties())
		tg.run(t, kafkaTransactionFlows)
		tg.run(t, kafkaFailoverFlows)
	})
	t.Run("suite", func(t *testing.T) {
		_, env := startSecuredCluster(t)
		const ownDialer = "TestGroupETL|TestIssue769" // franz-go takes that or TLS
		cmd := exec.Command("go", "test", "-count=1", "-v", "-skip=Share|"+ownDialer, "-run=^TestSCRAMAuth|"+franzClusterTests(t), "github.com/twmb/franz-go/pkg/kgo")
		cmd.Env = append(append(cmd.Environ(), env...), "KGO_TEST_RECORDS=10000", "KGO_LOG_LEVEL=none")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Contains(t, string(out), "--- PASS: TestTxnEtl")
		require.Contains(t, string(out), "--- PASS: TestSCRAMAuth ")
		t.Logf("%d passed, %d skipped", strings.Count(string(out), "--- PASS"), strings.Count(string(out), "--- SKIP"))
	})
}
