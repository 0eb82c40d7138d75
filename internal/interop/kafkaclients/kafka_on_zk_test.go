package kafkaclients

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// TestApacheKafkaOnOurs has three brokers of Apache Kafka 2.7.1 keep everything in
// an ensemble of ours, administers a topic with Kafka's own command, and goes on
// producing and consuming while the ensemble's leader dies.
func TestApacheKafkaOnOurs(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	jars := harness.KafkaJars(t)
	ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{
		Network: &harness.TCPNetwork{}, DataDir: t.TempDir(), Server: zk.Config{TickTime: 200 * time.Millisecond},
	})
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	connect := strings.Join(ens.Addrs(), ",") + "/kafka"
	tg := harness.StartApacheKafka(t, 3, connect)

	topics := func(class string, args ...string) string {
		return harness.KafkaCommand(t, jars, class, append([]string{"--zookeeper", connect}, args...)...)
	}
	topics("kafka.admin.TopicCommand", "--create", "--topic", "orders", "--partitions", "3", "--replication-factor", "3")
	out := topics("kafka.admin.TopicCommand", "--describe", "--topic", "orders")
	require.Contains(t, out, "PartitionCount: 3")
	require.Contains(t, out, "ReplicationFactor: 3")
	topics("kafka.admin.TopicCommand", "--alter", "--topic", "orders", "--partitions", "5")
	topics("kafka.admin.ConfigCommand", "--alter", "--entity-type", "topics", "--entity-name", "orders", "--add-config", "retention.ms=3600000")
	out = topics("kafka.admin.TopicCommand", "--describe", "--topic", "orders")
	require.Contains(t, out, "PartitionCount: 5")
	require.Contains(t, out, "retention.ms=3600000")

	w := tg.StartWorkload(t, 3)
	for range 2 {
		w.AwaitAcks(300)
		leader := ens.Leader()
		require.NoError(t, ens.Kill(leader))
		w.AwaitAcks(300)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		require.NoError(t, ens.Restart(ctx, leader))
		require.NoError(t, ens.Server(leader).Ready(ctx))
		cancel()
	}
	// The brokers' sessions have outlived two leaders, and a broker's own death is noticed.
	tg.Kill(t, 1)
	for p := range int32(3) {
		w.AwaitPartition(p)
	}
	tg.Restart(t, 1)
	w.AwaitISR(tg)
	w.Check()

	topics("kafka.admin.TopicCommand", "--delete", "--topic", "orders")
	harness.Eventually(t, "the topic is gone", func() bool {
		return !slices.Contains(strings.Fields(topics("kafka.admin.TopicCommand", "--list")), "orders")
	})
}

// TestApacheKafka39OnOurs has three brokers of the last release of Apache Kafka that
// knows ZooKeeper on an ensemble of ours, whose leader dies.
func TestApacheKafka39OnOurs(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	jars := harness.MavenJars(t, "kafka-3.9.1", strings.ReplaceAll(harness.KafkaPOM, "2.7.1", "3.9.1"))
	ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{
		Network: &harness.TCPNetwork{}, DataDir: t.TempDir(), Server: zk.Config{TickTime: 200 * time.Millisecond},
	})
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	tg := harness.StartApacheKafkaOf(t, jars, 3, strings.Join(ens.Addrs(), ",")+"/kafka")
	w := tg.StartWorkload(t, 3)
	w.AwaitAcks(300)
	require.NoError(t, ens.Kill(ens.Leader()))
	tg.Kill(t, 1) // the controller hears of it by the ensemble's new leader
	for p := range int32(3) {
		w.AwaitPartition(p)
	}
	tg.Restart(t, 1)
	w.AwaitISR(tg)
	w.Check()
}

// TestApacheKafkaBySASL has a broker of Apache Kafka 2.7.1 with a JAAS file and zookeeper.set.acl keep everything in an ensemble of
// ours that wants SASL: what it keeps there is its own.
func TestApacheKafkaBySASL(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	harness.KafkaJars(t)
	ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{
		Network: &harness.TCPNetwork{}, Server: zk.Config{TickTime: 200 * time.Millisecond, SASLUsers: map[string]string{"bob": "bobsecret"}, RequireAuth: []string{"sasl"}},
	})
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	tg := harness.StartApacheKafka(t, 1, strings.Join(ens.Addrs(), ","), "-Djava.security.auth.login.config="+harness.JAASFile(t))
	cl, err := zk.Connect(harness.Context(t), zk.ClientConfig{Servers: ens.Addrs(), SASL: &zk.SASLLogin{User: "bob", Password: "bobsecret"}})
	require.NoError(t, err)
	t.Cleanup(func() { cl.Close() })
	kafka := tg.Connect(t)
	for _, again := range []bool{false, true} {
		if again {
			require.NoError(t, ens.Kill(ens.Leader())) // on another server it is bob, too
		}
		for _, path := range []string{"/brokers/ids/1", "/brokers/topics/" + tg.Topic(t, kafka, 1)} {
			acl, _, err := cl.ACL(t.Context(), path)
			require.NoError(t, err)
			require.Contains(t, acl, zk.SASLACL(zk.PermAll, "bob"))
		}
	}
}
