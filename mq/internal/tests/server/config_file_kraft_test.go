//go:build integration

package server_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// leastKRaft has the keys of a KRaft server that runs alone.
var leastKRaft = []string{
	"process.roles=broker,controller", "node.id=1", "controller.quorum.voters=1@localhost:9093", "controller.listener.names=CONTROLLER",
	"listeners=PLAINTEXT://:9092,CONTROLLER://:9093", "advertised.listeners=PLAINTEXT://localhost:9092", "log.dirs=/nowhere/kafka",
}

// kraftFile returns leastKRaft with the lines of changes.
func kraftFile(changes string) (*mq.FileConfig, error) {
	return mq.ConfigSources{Overrides: append(strings.Fields(strings.Join(leastKRaft, " ")), strings.Fields(changes)...)}.Load()
}

func kraftNodeOf(changes string) (mq.NodeConfig, error) {
	f, err := kraftFile(changes)
	if err != nil {
		return mq.NodeConfig{}, err
	}
	return f.NodeConfig()
}

func mustKRaftNodeOf(t *testing.T, changes string) mq.NodeConfig {
	t.Helper()
	c, err := kraftNodeOf(changes)
	require.NoError(t, err, changes)
	return c
}

func TestKRaftFile(t *testing.T) {
	f, err := kraftFile("node.id=0 controller.quorum.voters=0@a:7,1@[fd00::1]:7,2@c:7 broker.session.timeout.ms=4000 num.partitions=3 " +
		"listeners=CONTROLLER://:7,OUT://:8,IN://a:9 advertised.listeners=OUT://localhost:18,IN://a:9,CONTROLLER://a:7 " +
		"listener.security.protocol.map=CONTROLLER:PLAINTEXT,IN:PLAINTEXT,OUT:PLAINTEXT inter.broker.listener.name=IN")
	require.NoError(t, err)
	c, err := f.NodeConfig()
	require.NoError(t, err)
	require.Empty(t, f.Warnings)
	require.Equal(t, []any{int32(0), []string{"0@a:7", "1@[fd00::1]:7", "2@c:7"}, "/nowhere/kafka", ":7", 4 * time.Second, int32(3), "IN"},
		[]any{c.ID, c.Voters, c.DataDir, c.Server.PeerListen, c.Broker.ZookeeperSessionTimeout, c.Broker.NumPartitions, c.Broker.InterBrokerListenerName})
	listeners := []mq.Listener{{Name: "OUT", Address: ":8", Advertised: "localhost:18"}, {Name: "IN", Address: "a:9", Advertised: "a:9"}}
	require.Equal(t, listeners, c.Broker.Listeners)

	shared, err := f.SharedConfig()
	require.NoError(t, err)
	require.Equal(t, []mq.Listener{{Name: "OUT"}, {Name: "IN"}}, shared.Listeners)
	_, err = f.BrokerConfig()
	require.ErrorContains(t, err, "process.roles: is for KRaft, and such a file describes a node")
}

// A file that was moved to ZooKeeper by hand may keep its controller listener, which clients must not get.
func TestControllerListenerOfABroker(t *testing.T) {
	f, err := kraftFile("process.roles= zookeeper.connect=zk")
	require.NoError(t, err)
	c, err := f.BrokerConfig()
	require.NoError(t, err)
	require.Equal(t, []mq.Listener{{Name: "PLAINTEXT", Address: "localhost:9092", Advertised: "localhost:9092"}}, c.Listeners)
	require.Contains(t, strings.Join(f.Warnings, "\n"), "controller.listener.names: these listeners are not opened")
}

func TestDynamicQuorumOfOne(t *testing.T) {
	for changes, want := range map[string]string{
		"controller.quorum.bootstrap.servers=localhost:9093":                                                       "1@localhost:9093",
		"controller.quorum.bootstrap.servers=a:9093 advertised.listeners=PLAINTEXT://a:9092":                       "1@a:9093",
		"controller.quorum.bootstrap.servers=a:19093 advertised.listeners=PLAINTEXT://b:9092,CONTROLLER://a:19093": "1@a:19093",
		"controller.quorum.bootstrap.servers=a:9093 listeners=PLAINTEXT://:9092,CONTROLLER://a:9093":               "1@a:9093",
	} {
		require.Equal(t, []string{want}, mustKRaftNodeOf(t, "controller.quorum.voters= "+changes).Voters)
	}
}

func TestKRaftFilesThatAreRefused(t *testing.T) {
	const dynamic, protocols = "controller.quorum.voters= controller.quorum.bootstrap.servers=", "listener.security.protocol.map=PLAINTEXT:PLAINTEXT"
	for changes, says := range map[string]string{
		"process.roles=broker":        "process.roles: broker alone cannot be translated",
		"process.roles=controller":    "process.roles: controller alone cannot be translated",
		"process.roles=broker,leader": `process.roles: "leader" is none of broker, controller`,
		"node.id=-1":                  "node.id: is missing",
		"broker.id=2":                 "node.id: is 1, but broker.id is 2",
		"node.id=2":                   "controller.quorum.voters: lacks this node",

		"controller.quorum.voters=":                  "controller.quorum.voters: is missing",
		"controller.quorum.voters=localhost:9093":    "is not ID@HOST:PORT",
		"controller.quorum.voters=1@0.0.0.0:9093":    "other nodes cannot connect to 0.0.0.0",
		"controller.quorum.voters=1@a:0":             "0 is not a port",
		"controller.quorum.voters=1@a:1,1@b:1":       "two voters with the id 1",
		"controller.quorum.voters=1@a:1,255@b:1":     "the ids 1 and 255",
		"controller.quorum.voters=1@a:1,2@A:1":       "the same address",
		"controller.quorum.voters=1@localhost:19093": "its listener CONTROLLER is at port 9093",
		dynamic + "localhost:9093,localhost:9094":    "bootstrap.servers: can be translated from KRaft only if",
		dynamic + "localhost:9094":                   "bootstrap.servers: can be translated from KRaft only if",
		dynamic + "another:9093":                     "bootstrap.servers: can be translated from KRaft only if",
		dynamic + "localhost":                        "is not HOST:PORT",

		"controller.listener.names=":                     "controller.listener.names: is missing",
		"controller.listener.names=QUORUM":               "QUORUM is not among the listeners",
		"listeners=CONTROLLER://:9093":                   "listeners: names no listener for clients",
		"listeners=PLAINTEXT://:9093,CONTROLLER://:9093": "are both at port 9093",
		"inter.broker.listener.name=CONTROLLER":          `"CONTROLLER", which is not advertised`,
		protocols:                                        "has no protocol for the controller listener",
		protocols + ",CONTROLLER:SASL_PLAINTEXT":         "CONTROLLER:SASL_PLAINTEXT cannot be translated",
		protocols + ",CONTROLLER:SSL":                    "ssl.truststore.location: is missing",
		"zookeeper.metadata.migration.enable=true":       "zookeeper.metadata.migration.enable: ",
	} {
		_, err := kraftNodeOf(changes)
		require.ErrorContains(t, err, says, changes)
		_, ok := errors.AsType[*mq.ConfigError](err)
		require.True(t, ok, changes)
	}
}

func TestKRaftDirectories(t *testing.T) {
	a, b, meta := t.TempDir(), t.TempDir(), t.TempDir()
	dirs := func(changes string) []string {
		c := mustKRaftNodeOf(t, changes)
		require.NoError(t, c.Validate())
		return append([]string{c.DataDir, c.Broker.DataDir}, c.Broker.ExtraDataDirs...)
	}
	both := "log.dirs=" + a + "," + b
	require.Equal(t, []string{a, "", filepath.Join(b, "mq-1")}, dirs(both))
	require.Equal(t, []string{meta, filepath.Join(a, "mq-1"), filepath.Join(b, "mq-1")}, dirs(both+" metadata.log.dir="+meta))
	require.NoError(t, os.Mkdir(filepath.Join(b, "zk-1"), 0o700))
	require.Equal(t, []string{b, "", filepath.Join(a, "mq-1")}, dirs(both), "the order of log.dirs has changed")

	f, err := kraftFile(both + " process.roles= zookeeper.connect=zk")
	require.NoError(t, err)
	_, err = f.BrokerConfig()
	require.NoError(t, err)
	require.Contains(t, strings.Join(f.Warnings, "\n"), b+" has the data of a node")
	require.NoError(t, os.WriteFile(filepath.Join(a, "broker.json"), nil, 0o600))
	_, err = kraftNodeOf(both)
	require.ErrorContains(t, err, "log.dirs: "+a+" has the data of a broker with zookeeper.connect")

	for _, name := range []string{"meta.properties", "__cluster_metadata-0", "bootstrap.checkpoint"} {
		kraft := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(kraft, name), nil, 0o600))
		for _, changes := range []string{"log.dirs=", both + ",", "metadata.log.dir="} {
			_, err := kraftNodeOf(changes + kraft)
			require.ErrorContains(t, err, kraft+" is a data directory of Apache Kafka (KRaft)")
		}
		require.ErrorContains(t, mq.NodeConfig{ID: 1, Hosts: []string{"localhost"}, DataDir: kraft}.Validate(), name+" is the data of an Apache Kafka")
	}
}

// sslKeys returns the keys with which every SSL listener requires certificates that name these hosts.
func sslKeys(t *testing.T, hosts ...string) (keys string, secure *tls.Config) {
	ca := testcert.New(t.TempDir())
	store := ca.Issue("node", hosts...)
	secure, err := mq.TLSStores{KeyStore: store, TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}.Load()
	require.NoError(t, err)
	return fmt.Sprintf("ssl.keystore.location=%s ssl.truststore.location=%s ssl.client.auth=required ", store, ca.File), secure
}

func TestKRaftBeyondLoopback(t *testing.T) {
	keys, secure := sslKeys(t, "a")
	const remote = "controller.quorum.voters=1@a:9093 advertised.listeners=PLAINTEXT://a:9092 "
	for changes, exposed := range map[string]string{
		"":                                  "",
		"controller.quorum.voters=1@a:9093": "the controller listener at :9093",
		"advertised.listeners=PLAINTEXT://a:9092":                                            "the listener PLAINTEXT at :9092",
		"listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://:9093":                              "the listener PLAINTEXT at 0.0.0.0:9092",
		"listeners=PLAINTEXT://:9092,CONTROLLER://[::]:9093":                                 "the controller listener at [::]:9093",
		remote + keys + "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:SSL":        "",
		remote + keys + "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:PLAINTEXT":  "the controller listener",
		remote + keys + "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SSL ": "the listener PLAINTEXT",
	} {
		c := mustKRaftNodeOf(t, changes)
		if exposed == "" {
			require.NoError(t, c.Validate(), changes)
			continue
		}
		require.ErrorContains(t, c.Validate(), "other machines reach "+exposed, changes)
		c.AllowInsecure = true
		require.NoError(t, c.Validate(), changes)
		c.AllowInsecure, c.TLS = false, secure
		require.NoError(t, c.Validate(), changes)
	}
}

// kraftMachines runs nodes of KRaft files in memory. Node i of machines has the id ids[i], and runs at hosts[i].
type kraftMachines struct {
	*harness.Machines
	ids   [4]int32
	hosts [4]string
	more  string // further keys
}

// start starts nodes concurrently, with files that list the first n as voters.
func (m *kraftMachines) start(n int, nodes ...int) {
	var voters []string
	for i := 1; i <= n; i++ {
		voters = append(voters, fmt.Sprintf("%d@%s:9093", m.ids[i], m.hosts[i]))
	}
	ctx, cancel := context.WithTimeout(m.Ctx, time.Minute)
	defer cancel()
	var errs [4]error
	var wg sync.WaitGroup
	for _, i := range nodes {
		c := mustKRaftNodeOf(m.T, fmt.Sprintf("node.id=%d controller.quorum.voters=%s listeners=PLAINTEXT://%s:9092,CONTROLLER://%[3]s:9093 "+
			"advertised.listeners=PLAINTEXT://%[3]s:9092 offsets.topic.num.partitions=2 transaction.state.log.num.partitions=2 %s",
			m.ids[i], strings.Join(voters, ","), m.hosts[i], m.more))
		c.Network, c.FS, c.Logger = m.Network, m.Disks[i], m.Config.Logger
		wg.Go(func() { m.Nodes[i], errs[i] = mq.StartNode(ctx, c) })
	}
	wg.Wait()
	require.NoError(m, cmp.Or(errs[:]...))
}

func (m *kraftMachines) requireBrokers(i int) {
	c, err := m.Nodes[i].Connect(m.Ctx)
	require.NoError(m, err)
	defer c.Close()
	topic, err := c.DescribeTopic(m.Ctx, "t")
	require.NoError(m, err)
	require.ElementsMatch(m, m.ids[1:], topic.Partitions[0].Replicas)
}

// Three nodes with TLS keep their records while each one fails, and while one is replaced at another address.
func TestKRaftNodes(t *testing.T) {
	keys, secure := sslKeys(t, "a", "b", "c", "d")
	harness.WithMachines(t, func(all *harness.Machines) {
		m := &kraftMachines{all, [4]int32{1: 0, 1, 1001}, [4]string{1: "a", "b", "c"}, keys + "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:SSL"}
		m.Config.TLS = secure
		m.start(3, 1, 2, 3)
		awaitReady(m.Machines, 1, 2, 3)
		l := startLoad(m.Machines)
		m.Kill(3)
		l.goesOn()
		m.hosts[3], m.Disks[3] = "d", vfs.NewMem()
		for _, i := range []int32{1, 2} {
			m.Kill(i)
			m.start(3, int(i))
		}
		m.start(3, 3)
		awaitReady(m.Machines, 1, 2, 3)
		m.requireBrokers(3)
		m.Kill(1)
		l.finish()
	})
}

func TestKRaftNodeGrows(t *testing.T) {
	harness.WithMachines(t, func(all *harness.Machines) {
		m := &kraftMachines{Machines: all, ids: [4]int32{1: 0, 1, 2}, hosts: [4]string{1: "a", "b", "c"}}
		m.start(1, 1)
		c, err := m.Nodes[1].Connect(m.Ctx)
		require.NoError(m, err)
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
		m.start(3, 2, 3)
		awaitReady(m.Machines, 1, 2, 3)
		require.Equal(m, 3, voters(m.Machines, 1))
		m.Kill(1)
		m.requireBrokers(2)
	})
}
