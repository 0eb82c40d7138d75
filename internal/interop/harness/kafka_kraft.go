package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// StartKraftKafka starts a release of Apache Kafka as one process that is broker and controller, and returns its
// address.
func StartKraftKafka(t testing.TB, release string) string {
	t.Helper()
	return StartKraftKafkas(t, release, 1).Addrs[0]
}

// StartKraftKafkas starts n brokers of a release of Apache Kafka, the first of which is the controller, too. What the
// configuration sets is what brokers of ours do by default; that they wait for no more writes to come, and remove no
// old records.
func StartKraftKafkas(t testing.TB, release string, n int) *KafkaSide {
	t.Helper()
	return StartKraftKafkasAs(t, release, n, n > 1)
}

// StartKraftKafkasAs does so with the release's newest features, as it is when it has been installed, or without those
// that an upgrade leaves to its operator.
func StartKraftKafkasAs(t testing.TB, release string, n int, newest bool) *KafkaSide {
	t.Helper()
	return StartKraftKafkasWith(t, release, n, KraftOptions{Newest: newest})
}

// KraftOptions chooses what a cluster of Apache Kafka has beyond the common configuration.
type KraftOptions struct {
	Newest  bool
	TwoDirs bool   // with newest, of one broker
	Feature string // name=level: an exception to newest
	More    string // lines for server.properties
	Racks   bool   // broker N is in the rack rackN, and consumers are sent to theirs
}

// StartKraftKafkasWith is StartKraftKafkas with options.
func StartKraftKafkasWith(t testing.TB, release string, n int, o KraftOptions) *KafkaSide {
	t.Helper()
	jars := MavenJars(t, "kafka-"+release, strings.ReplaceAll(KafkaPOM, "2.7.1", release))
	ports := FreePorts(t, n+1)
	brokers := make([]*ApacheBroker, n)
	side := &KafkaSide{}
	for i := range brokers {
		b := &ApacheBroker{Dir: t.TempDir(), Jars: jars, ID: int32(i + 1), Addr: fmt.Sprintf("127.0.0.1:%d", ports[i])}
		brokers[i], side.Addrs = b, append(side.Addrs, b.Addr)
		logs := filepath.Join(b.Dir, "logs")
		require.NoError(t, os.Mkdir(logs, 0o700))
		props := fmt.Sprintf(kraftProperties, b.ID, ports[n], logs, n, KafkaSession(n).Milliseconds()) + o.More
		if o.TwoDirs {
			props += fmt.Sprintf("log.dirs=%s,%s/more\n", logs, b.Dir)
		}
		if o.Racks {
			props += fmt.Sprintf("broker.rack=rack%d\nreplica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector\n", b.ID)
		}
		roles := "process.roles=broker\nlisteners=PLAINTEXT://%s\n"
		if i == 0 {
			roles = fmt.Sprintf("process.roles=broker,controller\nlisteners=PLAINTEXT://%%s,CONTROLLER://127.0.0.1:%d\n", ports[n])
		}
		file := filepath.Join(b.Dir, "server.properties")
		require.NoError(t, os.WriteFile(file, []byte(fmt.Sprintf(roles, b.Addr)+props), 0o600))
		if i == 0 && o.Newest { // else a directory stands for the least of them
			args := []string{"format", "-t", KraftCluster, "-c", file}
			if o.Feature != "" {
				args = append(args, "--feature", o.Feature)
			}
			KafkaCommand(t, jars, "kafka.tools.StorageTool", args...)
		} else {
			meta := fmt.Sprintf("version=1\ncluster.id=%s\nnode.id=%d\n", KraftCluster, b.ID)
			require.NoError(t, os.WriteFile(filepath.Join(logs, "meta.properties"), []byte(meta), 0o600))
		}
		b.Start(t)
		t.Cleanup(b.Kill)
	}
	for _, b := range brokers {
		b.Await(t)
	}
	side.Kill = func(id int32) { brokers[id-1].Kill() }
	side.Stop = func(id int32) {
		require.NoError(t, brokers[id-1].Process.Signal(syscall.SIGTERM))
		<-brokers[id-1].Process.Exited
	}
	side.Start = func(id int32) {
		brokers[id-1].Start(t)
		brokers[id-1].Await(t)
	}
	return side
}

// KafkaSession is how long one of n brokers may be silent. One that is alone must not be given up when the machine
// stalls: its leader epochs would change.
func KafkaSession(n int) time.Duration {
	if n == 1 {
		return 40 * time.Second
	}
	return 6 * time.Second
}

// KraftCluster is the id of every KRaft cluster of the tests.
const KraftCluster = "MkU3OEVBNTcwNTJENDM2Qg"

// KafkaSide is a cluster that sequences go to. Its brokers have the ids 1, 2, …
type KafkaSide struct {
	Addrs   []string
	Cluster string // its id, once it is prepared
	// Kill, stop and start do so with a broker; nil where it is alone. Stop lets it hand over what it leads.
	Kill, Stop, Start func(id int32)
	Down              atomic.Int32 // the broker that is not there; 0: none
}

// Up returns the brokers that are there.
func (s *KafkaSide) Up() []int32 {
	var ids []int32
	for i := range s.Addrs {
		if id := int32(i + 1); id != s.Down.Load() {
			ids = append(ids, id)
		}
	}
	return ids
}

// Any returns the first of them.
func (s *KafkaSide) Any() int32 { return s.Up()[0] }

// kraftProperties takes a broker's id, the controller's port, log.dirs, the number of brokers and the session timeout.
const kraftProperties = `node.id=%[1]d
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
`
