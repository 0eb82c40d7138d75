//go:build integration && unix

package daemon_test

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// patientSessions keep a broker registered on a busy machine.
const patientSessions = "zookeeper.session.timeout.ms=30000"

// listening waits for the ready line, and returns its addresses by name.
func (p *process) listening(t *testing.T) map[string]string {
	line, err := p.out.ReadString('\n')
	require.NoError(t, err, "log: %s", p.log)
	addrs := map[string]string{}
	for _, m := range regexp.MustCompile(`([\w-]+)=(\S+)`).FindAllStringSubmatch(line, -1) {
		addrs[m[1]] = m[2]
	}
	p.answers(t, "/ready", http.StatusOK)
	p.answers(t, "/health", http.StatusOK)
	return addrs
}

func writeFile(t *testing.T, dir, name, text string) string {
	path := filepath.Join(dir, name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// dialGateway returns a connection that is closed with the test. It has TLS unless secure is nil.
func dialGateway(t *testing.T, address string, secure *tls.Config) net.Conn {
	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	if secure == nil {
		return conn
	}
	secure = secure.Clone()
	secure.ServerName = "127.0.0.1"
	return tls.Client(conn, secure)
}

func connectDevice(t *testing.T, address string, secure *tls.Config, id, user, password string) *testmqtt.Client {
	return testmqtt.Connect(t, dialGateway(t, address, secure), id, user, password)
}

func TestUpWithMQTT(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := testcert.New(dir)
	ca.Issue("gateway", "127.0.0.1")
	secure, err := mq.TLSStores{TrustStore: ca.File}.Load()
	require.NoError(t, err)
	file := writeFile(t, dir, "mqtt.conf", "tls-cert gateway.pem\nroute rooms/# rooms\nallow * both rooms/{user}/#\n# no line feed follows")
	exe, err := os.Executable()
	require.NoError(t, err)
	add := exec.CommandContext(t.Context(), "sh", "-c", `echo open sesame | "$0" mqtt-user ann >>"$1"`, exe, file)
	add.Env = append(os.Environ(), asVivarium+"=1")
	require.NoError(t, add.Run())
	args := []string{"up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-data", dir, "-override", patientSessions, "-metrics", "0", "-mqtt", "0", "-mqtt-config", file}

	p := startProcess(t, args...)
	addrs := p.listening(t)
	require.Equal(t, packet.NotAuthorized, connectDevice(t, addrs["mqtt"], secure, "fan", "ann", "wrong").Connack.Code)
	device := connectDevice(t, addrs["mqtt"], secure, "fan", "ann", "open sesame")
	require.Equal(t, packet.NotAuthorized, device.Subscribe("rooms/#"))
	require.Equal(t, packet.NotAuthorized, device.Publish("rooms/bob/fan", "on"))
	require.Equal(t, packet.GrantedQoS1, device.Subscribe("rooms/ann/fan"))
	require.Zero(t, device.Publish("rooms/ann/temperature", "31"))
	require.Contains(t, p.answers(t, "/metrics/mqtt", http.StatusOK), "\nvivarium_mqtt_clients 1\n")
	require.Zero(t, p.end(t, syscall.SIGTERM))
	require.Equal(t, packet.ServerShuttingDown, device.AwaitDisconnect())

	addrs = startProcess(t, args...).listening(t)
	code, out := runCommand(t, "console-consumer", "-server", addrs["kafka"], "--topic", "rooms", "--from-beginning", "--max-messages", "1")
	require.True(t, code == 0 && strings.Contains(out, "31\n"), out)
	device = connectDevice(t, addrs["mqtt"], secure, "fan", "ann", "open sesame")
	require.True(t, device.Connack.SessionPresent)
	require.Zero(t, device.Publish("rooms/ann/fan", "on"))
	require.Equal(t, "rooms/ann/fan on", device.Receive())

	sessions := func(args ...string) string {
		code, out := runCommand(t, append([]string{"mqtt-sessions", "-server", addrs["zookeeper"]}, args...)...)
		return fmt.Sprint(code, " ", out)
	}
	require.Regexp(t, `"fan" +"ann" +connected +1 `, sessions("-user", "ann"))
	require.NotContains(t, sessions("-absent-for", "1ms"), "fan")
	require.Regexp(t, `^1 .*"fan" is connected`, sessions("-delete", "-id", "fan"))
	require.Regexp(t, `^2 .*-delete needs`, sessions("-delete"))
	require.Regexp(t, `^2 .*-prefix is empty`, sessions("-delete", "-user", "ann", "-prefix", ""))
	require.Regexp(t, `^1 .*no MQTT gateway`, sessions("-name", "other"))

	writeFile(t, dir, "mqtt.conf", "tls-cert gateway.pem\nroute rooms/# rooms\nallow * both rooms/{user}/#\n")
	require.Equal(t, packet.NotAuthorized, device.AwaitDisconnect())
	require.Equal(t, packet.NotAuthorized, connectDevice(t, addrs["mqtt"], secure, "fan", "ann", "open sesame").Connack.Code)
	testwait.Within(t, time.Minute, "the session is deleted", func() bool { return strings.HasPrefix(sessions("-delete", "-user", "ann"), "0 deleted 1;") })
	require.NotContains(t, sessions(), "fan")
}

// With -check no port is opened, whatever the address.
func TestMQTTFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	testcert.New(dir).Issue("gateway", "127.0.0.1")
	onlyTLS, bad := writeFile(t, dir, "tls.conf", "tls-cert gateway.pem"), writeFile(t, dir, "bad.conf", "\nrout a b")
	closed := writeFile(t, dir, "closed.conf", "tls-cert gateway.pem\ntls-ca ca.pem\nallow * both #")
	const valid, refused = "0 the configuration is valid", "1 vivarium: -mqtt .* -mqtt-allow-insecure"
	for _, command := range []string{"up -check ", "node -check -id 1 -hosts localhost -allow-insecure -data " + dir + " "} {
		for flags, want := range map[string]string{
			"-mqtt 1883": valid, "-mqtt localhost:1883": valid, "-mqtt :1883 -mqtt-allow-insecure": valid, "-mqtt :8883 -mqtt-config " + closed: valid,
			"-mqtt :1883": refused, "-mqtt 0.0.0.0:1883": refused, "-mqtt :8883 -mqtt-config " + onlyTLS: refused,
			"-mqtt 1883 -mqtt-config " + bad: "1 .*bad.conf:2: ", "-mqtt 1883 -mqtt-config=": "2 .*empty", "-mqtt 65536": "2 .*PORT",
			"-mqtt-config " + closed: "2 .*need -mqtt", "-mqtt-allow-insecure": "2 .*need -mqtt",
		} {
			code, out := runCommand(t, strings.Fields(command+flags)...)
			require.Regexp(t, "^"+want, fmt.Sprint(code, " ", out), command+flags)
		}
	}
	code, out := runCommand(t, "broker", "-check", "-override", "zookeeper.connect=localhost:2181", "-mqtt", "1883")
	require.Regexp(t, "^2 .*-mqtt", fmt.Sprint(code, " ", out))

	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	code, out = runCommand(t, "up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-mqtt", taken.Addr().String())
	require.Regexp(t, "(?s)^1 .*-mqtt: .*"+taken.Addr().String(), fmt.Sprint(code, " ", out))
}

// Closed nodes with gateways start one after another. Devices log in by certificate. When the first node has gone, its
// device finds its session at another, and no application can read the gateways' znodes.
func TestMQTTOnSecuredNodes(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	dir, ports, hosts := t.TempDir(), testport.Free(t, 9), []string{}
	ca := testcert.New(dir)
	keys := ca.Issue("node", "127.0.0.1")
	jaas := writeFile(t, dir, "jaas.conf", `Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password="0123456789abcdef0123"; };`)
	settings := writeProperties(t, "authorizer.class.name=kafka.security.authorizer.AclAuthorizer\nsuper.users=User:CN=node,O=Example\n"+
		"zookeeper.set.acl=true\njava.security.auth.login.config="+jaas+"\n"+patientSessions)
	file := writeFile(t, dir, "mqtt.conf", "tls-cert node.pem\ntls-ca ca.pem\nallow * both {user}/#")
	secure, err := mq.TLSStores{KeyStore: ca.Issue("ann"), TrustStore: ca.File}.Load()
	require.NoError(t, err)
	for i := range 3 {
		hosts = append(hosts, fmt.Sprintf("127.0.0.1:%d:%d:%d", ports[i], ports[3+i], ports[6+i]))
	}
	start := func(id int, hosts []string) *process {
		return startProcess(t, "node", "-id", fmt.Sprint(id), "-hosts", strings.Join(hosts, ","), "-data", t.TempDir(), "-metrics", "0",
			"-tls-cert", keys, "-tls-ca", ca.File, "-kafka-config", settings, "-mqtt", "0", "-mqtt-config", file)
	}
	first := start(1, hosts[:1])
	device := connectDevice(t, first.listening(t)["mqtt"], secure, "fan", "bob", "")
	require.Equal(t, packet.NotAuthorized, device.Subscribe("bob/#"))
	require.Equal(t, packet.GrantedQoS1, device.Subscribe("ann/#"))

	second, third := start(2, hosts), start(3, hosts)
	at2, at3 := second.listening(t), third.listening(t)
	require.Zero(t, first.end(t, syscall.SIGTERM))
	second.answers(t, "/health", http.StatusOK)
	require.Zero(t, connectDevice(t, at2["mqtt"], secure, "switch", "", "").Publish("ann/fan", "on"))
	third.answers(t, "/health", http.StatusOK)
	require.Equal(t, "ann/fan on", connectDevice(t, at3["mqtt"], secure, "fan", "", "").Receive())

	application, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{at2["zookeeper"]}, TLS: secure})
	require.NoError(t, err)
	defer application.Close()
	_, _, err = application.Children(t.Context(), "/mqtt/sessions")
	require.ErrorIs(t, err, zk.ErrNoAuth)
}
