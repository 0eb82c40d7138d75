package harness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/launch"
	"github.com/vivarium-go/vivarium/internal/testtools/maven"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// KafkaPOM names Apache Kafka 2.7.1, the last line of brokers that keep everything in ZooKeeper, for maven.
var KafkaPOM = maven.KafkaPOM("2.7.1")

// KafkaJars returns the directory of Apache Kafka's jars.
func KafkaJars(t testing.TB) string {
	t.Helper()
	return MavenJars(t, "kafka-2.7.1", KafkaPOM)
}

// ApacheBroker is one process of Apache Kafka.
type ApacheBroker struct {
	Dir, Jars, Addr string
	Options         []string // of the JVM
	ID              int32
	Process         *launch.Process
}

// StartApacheKafka starts n brokers of Apache Kafka on the given ZooKeeper connect string, with more options of their
// JVMs, and stops them when the test has ended.
func StartApacheKafka(t testing.TB, n int, zookeeper string, options ...string) *KafkaTarget {
	t.Helper()
	return StartApacheKafkaOf(t, KafkaJars(t), n, zookeeper, options...)
}

// StartApacheKafkaOf does so with the brokers of a directory of jars.
func StartApacheKafkaOf(t testing.TB, jars string, n int, zookeeper string, options ...string) *KafkaTarget {
	t.Helper()
	rf := min(n, 3)
	tg := &KafkaTarget{Name: "apache", Brokers: n, Replication: rf, Lacks: map[string]string{}}
	brokers := make(map[int32]*ApacheBroker)
	for i, port := range FreePorts(t, n) {
		b := &ApacheBroker{Dir: t.TempDir(), Jars: jars, Options: options, ID: int32(i + 1), Addr: fmt.Sprintf("127.0.0.1:%d", port)}
		brokers[b.ID] = b
		tg.Seeds = append(tg.Seeds, b.Addr)
		props := fmt.Sprintf(`broker.id=%d
listeners=PLAINTEXT://%s
zookeeper.connect=%s
zookeeper.session.timeout.ms=4000
zookeeper.connection.timeout.ms=60000
log.dirs=%s
num.network.threads=2
num.io.threads=4
num.partitions=1
auto.create.topics.enable=false
default.replication.factor=%d
offsets.topic.num.partitions=4
offsets.topic.replication.factor=%d
transaction.state.log.num.partitions=4
transaction.state.log.replication.factor=%d
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=500
log.cleaner.dedupe.buffer.size=4000000
log.segment.bytes=67108864
zookeeper.set.acl=%t
`, b.ID, b.Addr, zookeeper, filepath.Join(b.Dir, "logs"), rf, rf, rf, len(options) > 0)
		require.NoError(t, os.WriteFile(filepath.Join(b.Dir, "server.properties"), []byte(props), 0o600))
		b.Start(t)
		t.Cleanup(b.Kill)
	}
	for _, b := range brokers {
		b.Await(t)
	}
	tg.Kill = func(_ testing.TB, id int32) { brokers[id].Kill() }
	tg.Restart = func(t testing.TB, id int32) {
		awaitUnregistered(t, zookeeper, id)
		brokers[id].Start(t)
		brokers[id].Await(t)
	}
	tg.AwaitBrokers(t)
	return tg
}

// awaitUnregistered waits until a killed broker's session has expired. A broker of Apache Kafka that starts before then
// opens its port, fails to register, and exits.
func awaitUnregistered(t testing.TB, zookeeper string, id int32) {
	t.Helper()
	ctx := Context(t)
	cl, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{zookeeper}})
	require.NoError(t, err)
	defer cl.Close()
	Eventually(t, "the killed broker's registration has gone", func() bool {
		_, _, err := cl.Get(ctx, fmt.Sprint("/brokers/ids/", id))
		return errors.Is(err, zk.ErrNoNode)
	})
}

// Start starts the broker's JVM; Await waits until it serves.
func (b *ApacheBroker) Start(t testing.TB) {
	options := append([]string{"-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"}, b.Options...)
	cmd := launch.Kafka(filepath.Join(b.Jars, "*"), filepath.Join(b.Dir, "server.properties"), options...)
	var err error
	b.Process, err = launch.Start(filepath.Join(b.Dir, "out.log"), cmd)
	require.NoError(t, err)
}

// Kill is kill -9; it returns when the process has gone.
func (b *ApacheBroker) Kill() { b.Process.Kill() }

// Await waits until the broker listens.
func (b *ApacheBroker) Await(t testing.TB) {
	t.Helper()
	for deadline := time.Now().Add(4 * time.Minute); ; {
		nc, err := net.DialTimeout("tcp", b.Addr, time.Second)
		if err == nil {
			nc.Close()
			return
		}
		select {
		case <-b.Process.Exited:
			out, _ := os.ReadFile(filepath.Join(b.Dir, "out.log"))
			t.Fatalf("broker %d of Apache Kafka ended: %s", b.ID, LastLines(out, 20))
		case <-time.After(100 * time.Millisecond):
		}
		if time.Now().After(deadline) {
			t.Fatalf("broker %d of Apache Kafka does not listen after 4 minutes", b.ID)
		}
	}
}

// AwaitBrokers waits until the target knows all its brokers.
func (tg *KafkaTarget) AwaitBrokers(t testing.TB) {
	t.Helper()
	ctx := Context(t)
	cl, err := mq.Connect(ctx, mq.ClientConfig{Seeds: tg.Seeds, Network: tg.Network})
	require.NoError(t, err)
	defer cl.Close()
	Eventually(t, "all brokers are registered", func() bool {
		cluster, err := cl.Cluster(ctx)
		return err == nil && len(cluster.Brokers) == tg.Brokers && cluster.Controller >= 0
	})
}

// OldKafka is the release whose configuration our brokers follow.
const OldKafka = "2.8.2"

// KafkaCommand runs one of Kafka's own administration commands.
func KafkaCommand(t testing.TB, jars, class string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	java := append([]string{
		"-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
		"-cp", filepath.Join(jars, "*"), class,
	}, args...)
	cmd := exec.CommandContext(ctx, "java", java...)
	cmd.Env = append(os.Environ(), "KAFKA_HEAP_OPTS=")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s %v: %s", class, args, out)
	return string(out)
}
