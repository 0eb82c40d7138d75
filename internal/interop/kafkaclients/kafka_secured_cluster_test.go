package kafkaclients

import (
	"crypto/tls"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func kcatLogin(l *harness.KafkaLogin) []string {
	if l == nil {
		return nil
	}
	return strings.Fields(fmt.Sprintf("-X security.protocol=SASL_SSL -X ssl.ca.location=%s -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=%s -X sasl.password=%s", l.Trust, l.User, l.Password))
}

func saramaLogin(l *harness.KafkaLogin, cfg *sarama.Config) {
	if l != nil {
		cfg.Net.TLS.Enable, cfg.Net.TLS.Config = true, l.TLS
		cfg.Net.SASL.Enable, cfg.Net.SASL.User, cfg.Net.SASL.Password = true, l.User, l.Password
	}
}

// startSecuredCluster starts three brokers with SASL_SSL, ACLs and quotas. Neither its clients nor its brokers are super users, so every request passes its rule;
// brokers log in again every few seconds. env points the tests of franz-go to two more listeners: SSL with client certificates, and SASL_PLAINTEXT.
func startSecuredCluster(t *testing.T) (tg *harness.KafkaTarget, env []string) {
	ca := testcert.New(t.TempDir())
	secure, err := mq.TLSStores{KeyStore: ca.Issue("broker", "127.0.0.1"), TrustStore: ca.File, ClientAuth: tls.VerifyClientCertIfGiven}.Load()
	require.NoError(t, err)
	users := map[string]string{"root": "r", "app": "a", "broker": "b"}
	ports := harness.FreePorts(t, 6)
	addr := func(i int32) string { return fmt.Sprintf("127.0.0.1:%d", ports[i-1]) }
	tg = harness.StartOurKafka(t, 3, false, func(cfg *mq.ClusterConfig) {
		cfg.Broker.InterBrokerListenerName, cfg.Broker.InterBrokerSASL = "BROKERS", &mq.SASLLogin{User: "broker", Password: "b"}
		cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:root"}}
		cfg.Zookeeper.Auth = []zk.Auth{zk.DigestAuth("broker", "z")}
		cfg.Listen = func(id int32) []mq.Listener {
			return []mq.Listener{
				{TLS: secure, SASL: &mq.SASLConfig{PlainUsers: users, SCRAMUsers: users}},
				{Name: "BROKERS", TLS: secure, SASL: &mq.SASLConfig{SCRAMUsers: users, SessionMax: 4 * time.Second}},
				{Address: addr(id), TLS: secure, PrincipalMappingRules: "RULE:CN=(.*),O=Example/$1/"},
				{Address: addr(id + 3), SASL: &mq.SASLConfig{SCRAMUsers: users}},
			}
		}
	})
	tg.Login = &harness.KafkaLogin{Trust: ca.File, TLS: secure, User: "root", Password: "r"}
	root, ctx := tg.Connect(t), harness.Context(t)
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
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: tg.Topic(t, root, 1)}), "all brokers know this topic, and so the ACLs before it")
	tg.Login.User, tg.Login.Password = "app", "a"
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
		runFlows(t, tg, kafkaClientFlows)
		runFlows(t, tg, kafkaThirdParties())
		runFlows(t, tg, kafkaTransactionFlows)
		runFlows(t, tg, kafkaFailoverFlows)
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
