package interop

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// startKraftKafka starts a release of Apache Kafka as one process that is broker and controller, and returns its address.
func startKraftKafka(t testing.TB, release string) string {
	t.Helper()
	return startKraftKafkas(t, release, 1).addrs[0]
}

// startKraftKafkas starts n brokers of a release of Apache Kafka, the first of which is the controller, too. What the configuration
// sets is what brokers of ours do by default; that they wait for no more writes to come, and remove no old records.
func startKraftKafkas(t testing.TB, release string, n int) *kafkaSide {
	t.Helper()
	return startKraftKafkasAs(t, release, n, n > 1)
}

// startKraftKafkasAs does so with the release's newest features, as it is when it has been installed, or without those that an upgrade leaves to its operator.
func startKraftKafkasAs(t testing.TB, release string, n int, newest bool) *kafkaSide {
	t.Helper()
	return startKraftKafkasWith(t, release, n, kraftOptions{newest: newest})
}

type kraftOptions struct {
	newest  bool
	twoDirs bool   // with newest, of one broker
	feature string // name=level: an exception to newest
	racks   bool   // broker N is in the rack rackN, and consumers are sent to theirs
}

func startKraftKafkasWith(t testing.TB, release string, n int, o kraftOptions) *kafkaSide {
	t.Helper()
	jars := mavenJars(t, "kafka-"+release, strings.ReplaceAll(kafkaPom, "2.7.1", release))
	ports := freePorts(t, n+1)
	brokers := make([]*apacheBroker, n)
	side := &kafkaSide{}
	for i := range brokers {
		b := &apacheBroker{dir: t.TempDir(), jars: jars, id: int32(i + 1), addr: fmt.Sprintf("127.0.0.1:%d", ports[i])}
		brokers[i], side.addrs = b, append(side.addrs, b.addr)
		logs := filepath.Join(b.dir, "logs")
		require.NoError(t, os.Mkdir(logs, 0o700))
		props := fmt.Sprintf(`node.id=%[1]d
controller.quorum.voters=1@127.0.0.1:%[2]d
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs=%[3]s
num.network.threads=2
num.io.threads=4
auto.create.topics.enable=false
auto.leader.rebalance.enable=false
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=%[5]d
initial.broker.registration.timeout.ms=300000
offsets.topic.num.partitions=4
offsets.topic.replication.factor=%[4]d
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=%[4]d
transaction.state.log.min.isr=1
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=%[4]d
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=1000
log.cleaner.dedupe.buffer.size=4000000
log.initial.task.delay.ms=86400000
log.cleaner.backoff.ms=86400000
controller.quorum.append.linger.ms=0
group.coordinator.append.linger.ms=0
group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
offsets.retention.check.interval.ms=86400000
max.incremental.fetch.session.cache.slots=100000
`, b.id, ports[n], logs, n, kafkaSession(n).Milliseconds())
		if o.twoDirs {
			props += fmt.Sprintf("log.dirs=%s,%s/more\n", logs, b.dir)
		}
		if o.racks {
			props += fmt.Sprintf("broker.rack=rack%d\nreplica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector\n", b.id)
		}
		roles := "process.roles=broker\nlisteners=PLAINTEXT://%s\n"
		if i == 0 {
			roles = fmt.Sprintf("process.roles=broker,controller\nlisteners=PLAINTEXT://%%s,CONTROLLER://127.0.0.1:%d\n", ports[n])
		}
		file := filepath.Join(b.dir, "server.properties")
		require.NoError(t, os.WriteFile(file, []byte(fmt.Sprintf(roles, b.addr)+props), 0o600))
		if i == 0 && o.newest { // else a directory stands for the least of them
			args := []string{"format", "-t", kraftCluster, "-c", file}
			if o.feature != "" {
				args = append(args, "--feature", o.feature)
			}
			kafkaCommand(t, jars, "kafka.tools.StorageTool", args...)
		} else {
			meta := fmt.Sprintf("version=1\ncluster.id=%s\nnode.id=%d\n", kraftCluster, b.id)
			require.NoError(t, os.WriteFile(filepath.Join(logs, "meta.properties"), []byte(meta), 0o600))
		}
		b.start(t)
		t.Cleanup(b.kill)
	}
	for _, b := range brokers {
		b.await(t)
	}
	side.kill = func(id int32) { brokers[id-1].kill() }
	side.stop = func(id int32) {
		require.NoError(t, brokers[id-1].cmd.Process.Signal(syscall.SIGTERM))
		<-brokers[id-1].exited
	}
	side.start = func(id int32) {
		brokers[id-1].start(t)
		brokers[id-1].await(t)
	}
	return side
}

// kafkaSession is how long one of n brokers may be silent. One that is alone must not be given up when the machine stalls: its leader epochs would change.
func kafkaSession(n int) time.Duration {
	if n == 1 {
		return 40 * time.Second
	}
	return 6 * time.Second
}

const kraftCluster = "MkU3OEVBNTcwNTJENDM2Qg"

// startDiffBrokers starts a cluster of ours.
func startDiffBrokers(t testing.TB, n int) *kafkaSide {
	t.Helper()
	c, err := mq.StartCluster(testContext(t), mq.ClusterConfig{
		Brokers: n, Servers: 1, Logger: testLogger(t), Broker: mq.Config{LogRetentionCheckInterval: 24 * time.Hour, ZookeeperSessionTimeout: kafkaSession(n)},
		Network: &struct {
			net.Dialer
			net.ListenConfig
		}{},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return &kafkaSide{
		addrs: c.Addrs(),
		kill:  func(id int32) { require.NoError(t, c.Kill(id)) },
		stop:  func(id int32) { require.NoError(t, c.Stop(testContext(t), id)) },
		start: func(id int32) { require.NoError(t, c.Restart(testContext(t), id)) },
	}
}
