package mqtt_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// patience bounds each wait for a server.
const patience = 30 * time.Second

// needProgram returns the path of a program from a Debian package, or skips the test.
func needProgram(t *testing.T, name, debian string) string {
	t.Helper()
	for _, candidate := range []string{name, "/usr/sbin/" + name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}
	t.Skipf("%s is not installed: apt-get install %s", name, debian)
	return ""
}

// startMosquitto starts Mosquitto on a loopback port, and returns its address.
//
// With allow_duplicate_messages it treats overlapping subscriptions alike in all versions, and with queue_qos0_messages
// also for absent clients. "user root" only keeps it from changing its user, after which it could outlive a test that
// is killed.
func startMosquitto(t *testing.T, port int) string {
	t.Helper()
	program, base := needProgram(t, "mosquitto", "mosquitto"), filepath.Join(t.TempDir(), "mosquitto")
	require.NoError(t, os.WriteFile(base+".conf", fmt.Appendf(nil, `listener %d 127.0.0.1
allow_anonymous true
allow_duplicate_messages true
queue_qos0_messages true
set_tcp_nodelay true
user root
`, port), 0o600))
	harness.StartProgram(t, base+".log", program, "-c", base+".conf")
	addr := fmt.Sprint("127.0.0.1:", port)
	harness.WaitFor(t, "Mosquitto to listen", func() bool {
		conn, err := net.Dial("tcp", addr)
		return err == nil && conn.Close() == nil
	})
	return addr
}

// startCluster starts one broker in memory, on loopback. Its session outlasts a stall of the machine.
func startCluster(t *testing.T) *mq.Cluster {
	t.Helper()
	cluster, err := mq.StartCluster(harness.Context(t), mq.ClusterConfig{
		Brokers: 1, Servers: 1, Network: &harness.TCPNetwork{}, Logger: harness.Logger(t),
		Broker: mq.Config{ZookeeperSessionTimeout: patience},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	return cluster
}

// startGateway starts a gateway, by default with a cluster of its own and on a free loopback port.
func startGateway(t *testing.T, cfg mqtt.Config) *mqtt.Gateway {
	t.Helper()
	if cfg.Cluster == nil {
		cfg.Cluster = startCluster(t)
	}
	if cfg.Address == "" {
		cfg.Address = "127.0.0.1:0"
	}
	cfg.Logger, cfg.Zookeeper.SessionTimeout = harness.Logger(t), patience
	gateway, err := mqtt.Start(harness.Context(t), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, gateway.Close()) })
	harness.WaitFor(t, "the gateway to be healthy", func() bool { return gateway.Health() == nil })
	return gateway
}

func freePort(t *testing.T) int { return harness.FreePorts(t, 1)[0] }

// servers are the reference and the gateway. Each starts on the given loopback port, and returns its address.
var servers = []struct {
	name  string
	start func(t *testing.T, port int) string
}{
	{"Mosquitto", startMosquitto},
	{"gateway", func(t *testing.T, port int) string {
		return startGateway(t, mqtt.Config{Address: fmt.Sprint("127.0.0.1:", port)}).Addr()
	}},
}

func dial(t *testing.T, addr string) *net.TCPConn {
	t.Helper()
	conn, err := net.DialTimeout("tcp", addr, patience)
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn.(*net.TCPConn)
}
