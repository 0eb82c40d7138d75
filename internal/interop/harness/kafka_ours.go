package harness

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// StartDiffBrokers starts a cluster of ours.
func StartDiffBrokers(t testing.TB, n int) *KafkaSide {
	t.Helper()
	c, err := mq.StartCluster(Context(t), mq.ClusterConfig{
		Brokers: n, Servers: 1, Logger: Logger(t), Broker: mq.Config{LogRetentionCheckInterval: 24 * time.Hour, ZookeeperSessionTimeout: KafkaSession(n)},
		Network: &struct {
			net.Dialer
			net.ListenConfig
		}{},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return &KafkaSide{
		Addrs: c.Addrs(),
		Kill:  func(id int32) { require.NoError(t, c.Kill(id)) },
		Stop:  func(id int32) { require.NoError(t, c.Stop(Context(t), id)) },
		Start: func(id int32) { require.NoError(t, c.Restart(Context(t), id)) },
	}
}

// LogDirsOf describes a broker's log directories.
func LogDirsOf(t *testing.T, cl *mq.Client, broker int32) []mq.LogDir {
	dirs, err := cl.LogDirs(Context(t), broker)
	require.NoError(t, err)
	return slices.SortedFunc(slices.Values(dirs), func(a, b mq.LogDir) int { return strings.Compare(a.Path, b.Path) })
}

// KafkaRetention gives brokers the log.retention.hours=168 of Apache Kafka, on which others' test suites may count.
func KafkaRetention(cfg *mq.ClusterConfig) { cfg.Broker.LogRetention = 168 * time.Hour }

// StartOurKafka starts a cluster of ours: over TCP on loopback, or in memory.
func StartOurKafka(t testing.TB, brokers int, memory bool, modify ...func(*mq.ClusterConfig)) *KafkaTarget {
	t.Helper()
	cfg := mq.ClusterConfig{Brokers: brokers, Logger: Logger(t)}
	tg := &KafkaTarget{Name: "ours in memory", Brokers: brokers, Replication: min(brokers, 3), Lacks: map[string]string{}}
	if !memory {
		tg.Name = "ours over TCP"
		cfg.Network = &struct {
			net.Dialer
			net.ListenConfig
		}{}
	}
	for _, m := range modify {
		m(&cfg)
	}
	c, err := mq.StartCluster(Context(t), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	tg.Seeds = c.Addrs()
	if memory {
		tg.Network = c.Network()
	}
	tg.Kill = func(t testing.TB, id int32) { require.NoError(t, c.Kill(id)) }
	tg.Restart = func(t testing.TB, id int32) { require.NoError(t, c.Restart(Context(t), id)) }
	return tg
}

// StartTwoDirBrokers starts n processes of vivarium broker, each with two log.dirs and in one of three racks. One more can be started.
func StartTwoDirBrokers(t *testing.T, links string, n int) *KafkaSide {
	zookeeper, root, ports, running := StartOurZK(t, 1, false).Servers[0], t.TempDir(), FreePorts(t, n+1), map[int32]*Program{}
	side := &KafkaSide{Stop: func(id int32) { running[id].Stop(t) }, Kill: func(id int32) { running[id].Kill() }}
	side.Start = func(id int32) {
		base := filepath.Join(root, fmt.Sprint(id))
		require.NoError(t, os.WriteFile(base+".properties", fmt.Appendf(nil, `broker.id=%d
broker.rack=rack%d
listeners=PLAINTEXT://127.0.0.1:%d
zookeeper.connect=%s
log.dirs=%[5]s/logs,%[5]s/more
auto.create.topics.enable=false
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=4
transaction.state.log.num.partitions=4
`, id, id%3, ports[id-1], zookeeper, base), 0o600))
		running[id] = StartProgram(t, base+".log", filepath.Join(links, "vivarium"), "broker", "-config", base+".properties")
		require.True(t, running[id].Serves(t), running[id].Said())
	}
	for i := range n {
		side.Start(int32(i + 1))
		side.Addrs = append(side.Addrs, fmt.Sprint("127.0.0.1:", ports[i]))
	}
	return side
}
