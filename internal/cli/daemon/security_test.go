//go:build integration && unix

package daemon_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// manual follows the steps of logins.md in the working directory. Only the machines' addresses are replaced.
type manual struct {
	*testing.T
	ctx   context.Context
	steps []string // the page's blocks of shell
	env   []string
	ports []int // of Kafka, ZooKeeper, the quorum and applications, three each
	in    io.Writer
	out   *bufio.Scanner
	nodes [3]*process
}

const kafkaPorts, zookeeperPorts, quorumPorts, applicationPorts = 0, 3, 6, 9

func (m *manual) at(port int) string { return fmt.Sprint("127.0.0.1:", m.ports[port]) }

func openManual(ctx context.Context, t *testing.T) *manual {
	page, err := os.ReadFile("../../../mq/docs/operations/logins.md")
	require.NoError(t, err)
	exe, err := os.Executable()
	require.NoError(t, err)
	bin := t.TempDir()
	require.NoError(t, os.Symlink(exe, filepath.Join(bin, "vivarium")))
	t.Chdir(t.TempDir())
	m := &manual{T: t, ctx: ctx, ports: testport.Free(t, 12)}
	m.env = append(os.Environ(), asVivarium+"=1", "PATH="+bin+":"+os.Getenv("PATH"))

	var hosts, places []string
	for i := range 3 {
		host := fmt.Sprintf("mq%d.internal", i+1)
		hosts = append(hosts, fmt.Sprintf("%s:%d:%d", m.at(kafkaPorts+i), m.ports[zookeeperPorts+i], m.ports[quorumPorts+i]))
		places = append(places, host+":9092", m.at(kafkaPorts+i), host+":2181", m.at(zookeeperPorts+i), host+":9094", m.at(applicationPorts+i))
		m.env = append(m.env, fmt.Sprintf("port%d=%d", i+1, m.ports[applicationPorts+i]))
	}
	local := strings.NewReplacer(append(places, "mq1.internal,mq2.internal,mq3.internal", strings.Join(hosts, ","),
		"DNS:mq$n.internal", "IP:127.0.0.1", "://:9094", "://:$((port$n))", "-metrics 9404", "-metrics 0")...)
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		m.steps = append(m.steps, local.Replace(block[1]))
		require.NotContains(t, m.steps[len(m.steps)-1], ".internal", "the test dials only its own nodes")
	}
	require.Len(t, m.steps, 6)

	shell := exec.CommandContext(ctx, "sh", "-ec", "exec sh -e 2>&1")
	shell.Env = m.env
	in, err := shell.StdinPipe()
	require.NoError(t, err)
	out, err := shell.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, shell.Start())
	t.Cleanup(func() { _ = in.Close(); _ = shell.Wait() })
	m.in, m.out = in, bufio.NewScanner(out)
	return m
}

// do runs commands in the reader's one shell.
func (m *manual) do(commands string) {
	_, err := fmt.Fprintf(m.in, "{\n%s\n} </dev/null; echo; echo finished\n", commands)
	require.NoError(m, err)
	var said []string
	for m.out.Scan() {
		if m.out.Text() == "finished" {
			return
		}
		said = append(said, m.out.Text())
	}
	m.Fatalf("%s\nfailed:\n%s", commands, strings.Join(said, "\n"))
}

// start runs step 3 for a node.
func (m *manual) start(i int) {
	cmd := exec.CommandContext(m.ctx, "sh", "-c", "exec "+m.steps[2])
	cmd.Dir, cmd.Env = fmt.Sprint("mq", i+1), append([]string{fmt.Sprint("n=", i+1)}, m.env...)
	m.nodes[i] = startCommand(m.T, cmd)
}

func (m *manual) stores(dir string) *tls.Config {
	c, err := mq.TLSStores{KeyStore: dir + "/key.pem", TrustStore: dir + "/ca.pem"}.Load()
	require.NoError(m, err)
	return c
}

func (m *manual) kafka(file string) *mq.Client {
	text, err := os.ReadFile(file)
	require.NoError(m, err)
	properties := map[string]string{"bootstrap.servers": m.at(kafkaPorts)}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[key] = value
	}
	cfg, err := mq.ClientConfigFromProperties(properties)
	require.NoError(m, err)
	c, err := mq.Connect(m.ctx, cfg)
	require.NoError(m, err)
	m.Cleanup(func() { _ = c.Close() })
	return c
}

// zookeeper opens a session of the application at one node.
func (m *manual) zookeeper(i int) *zk.Client {
	secure, err := zk.ClientTLSFromProperties("shop/zookeeper.properties")
	require.NoError(m, err)
	c, err := zk.Connect(m.ctx, zk.ClientConfig{Servers: []string{m.at(zookeeperPorts + i)}, TLS: secure})
	require.NoError(m, err)
	m.Cleanup(c.Abandon)
	return c
}

// awaitCertificates waits until every port shows the certificate of its node's file.
func (m *manual) awaitCertificates() {
	admin := m.stores("admin")
	for port := range m.ports {
		want := m.stores(fmt.Sprint("mq", port%3+1)).Certificates[0].Certificate[0]
		require.Eventually(m, func() bool {
			conn, err := tls.Dial("tcp", m.at(port), admin)
			if err != nil {
				return false
			}
			defer conn.Close()
			return string(conn.ConnectionState().PeerCertificates[0].Raw) == string(want)
		}, time.Minute, 50*time.Millisecond, m.at(port))
	}
}

// served reports whether a node's ZooKeeper port answers a client with these stores.
func (m *manual) served(i int, secure *tls.Config) bool {
	conn, err := tls.Dial("tcp", m.at(zookeeperPorts+i), secure)
	if err != nil {
		return false
	}
	defer conn.Close()
	_, _ = conn.Write([]byte("ruok"))
	answer, _ := io.ReadAll(conn)
	return string(answer) == "imok"
}

// requireClosed tries, as the application, what the page says that it cannot do.
func (m *manual) requireClosed(shop *mq.Client) {
	for i, node := range m.nodes {
		require.Equal(m, "ok\n", node.answers(m.T, "/health", http.StatusOK))
		c := m.zookeeper(i)
		for _, path := range []string{"/config/users/shop", "/kafka-acl/Topic/orders", "/kafka-acl/Topic/ann", "/brokers/topics/orders", "/controller_epoch", "/cluster/nodes"} {
			_, _, err := c.Get(m.ctx, path)
			require.ErrorIs(m, err, zk.ErrNoAuth, path)
			require.ErrorIs(m, c.Delete(m.ctx, path, zk.AnyVersion), zk.ErrNoAuth, path)
		}
		require.ErrorIs(m, c.EnsurePath(m.ctx, "/kafka-acl/Topic/secret"), zk.ErrNoAuth)
		_, _, err := c.Reconfig(m.ctx, zk.Reconfiguration{Leaving: []int64{3}, Version: -1})
		require.ErrorIs(m, err, zk.ErrNoAuth)
		_, err = c.Set(m.ctx, "/shop", []byte("its own"), zk.AnyVersion)
		require.NoError(m, err)
		require.False(m, m.served(i, &tls.Config{RootCAs: m.stores("shop").RootCAs}), "no certificate")
	}
	_, err := shop.DescribeTopic(m.ctx, "secret")
	require.ErrorIs(m, err, mq.ErrTopicAuthorizationFailed)
	require.ErrorIs(m, shop.CreateACLs(m.ctx, mq.ACL{Principal: "User:shop", Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: "secret"}), mq.ErrClusterAuthorizationFailed)
	own, err := x509.ParseCertificate(m.stores("shop").Certificates[0].Certificate[0])
	require.NoError(m, err)
	require.False(m, own.IsCA, "the application could issue a node's certificate")
	require.Error(m, own.VerifyHostname("127.0.0.1"), "the application could pose as a member")
}

// produce sends numbers until stop is called, which returns their count. goesOn waits until more have been sent.
func (m *manual) produce(shop *mq.Client) (goesOn func(), stop func() int64) {
	producer, err := shop.NewProducer(mq.ProducerConfig{})
	require.NoError(m, err)
	var sent atomic.Int64
	var stopped atomic.Bool
	ended := make(chan error, 1)
	go func() {
		var err error
		for ; err == nil && !stopped.Load(); sent.Add(1) {
			err = producer.SendSync(m.ctx, &mq.Record{Topic: "orders", Key: fmt.Append(nil, sent.Load())})
		}
		ended <- err
	}()
	goesOn = func() {
		want := sent.Load() + 20
		require.Eventually(m, func() bool { return sent.Load() > want || len(ended) > 0 }, time.Minute, 10*time.Millisecond)
		if len(ended) > 0 {
			m.Fatalf("the producer failed: %v", <-ended)
		}
	}
	return goesOn, func() int64 {
		stopped.Store(true)
		require.NoError(m, <-ended)
		return sent.Load()
	}
}

// slowMachine matches the warnings about a peer that starts late, and about a slow sync.
var slowMachine = regexp.MustCompile(`WARN msg="(no leader yet|the server's disk has stalled)`)

// The commands of logins.md set up a secured cluster, which keeps serving an application through a certificate
// renewal and a change of CA.
func TestSecurityManual(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	if version, _ := exec.CommandContext(t.Context(), "openssl", "version").Output(); !strings.HasPrefix(string(version), "OpenSSL 3") {
		t.Skip("needs OpenSSL 3")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	m := openManual(ctx, t)
	m.do(m.steps[0] + m.steps[1])
	for i := range m.nodes {
		m.start(i)
	}
	for _, node := range m.nodes {
		node.answers(t, "/ready", http.StatusOK)
		require.NotContains(t, slowMachine.ReplaceAllString(node.log.String(), ""), "WARN")
	}
	m.do(m.steps[3])
	m.do("sed s/shop/admin/ shop/zookeeper.properties >admin/zookeeper.properties")
	m.do("KAFKA_OPTS=-Djava.security.auth.login.config=mq1/jaas.conf vivarium acls --zk-tls-config-file admin/zookeeper.properties " +
		"--authorizer-properties zookeeper.connect=" + m.at(zookeeperPorts) + " --add --allow-principal User:ann --operation Read --topic ann")
	require.NoError(t, m.kafka("admin/kafka.properties").CreateTopic(ctx, mq.TopicSpec{Name: "secret"}))
	shop := m.kafka("shop/kafka.properties")
	goesOn, stop := m.produce(shop)
	goesOn()
	m.requireClosed(shop)

	m.do(m.steps[4])
	m.awaitCertificates()
	goesOn()
	former := m.stores("shop").Certificates
	for line := range strings.Lines(m.steps[5]) {
		m.do(line)
		m.awaitCertificates()
		goesOn()
	}
	for i := range m.nodes {
		require.Eventually(t, func() bool {
			return !m.served(i, &tls.Config{Certificates: former, RootCAs: m.stores("shop").RootCAs})
		}, time.Minute, 50*time.Millisecond, "the former authority still counts")
		require.True(t, m.served(i, m.stores("shop")))
	}

	// Nodes 2 and 3 have run since the first authority. They and the application have to dial node 1 anew.
	m.nodes[0].end(t, syscall.SIGKILL)
	goesOn()
	m.start(0)
	m.nodes[0].answers(t, "/ready", http.StatusOK)
	require.Zero(t, m.nodes[1].end(t, syscall.SIGTERM))
	goesOn()
	m.start(1)
	m.nodes[1].answers(t, "/ready", http.StatusOK)
	m.requireClosed(shop)

	sent, seen := stop(), map[string]bool{}
	consumer, err := shop.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}})
	require.NoError(t, err)
	for r, err := range consumer.Records(ctx) {
		require.NoError(t, err)
		require.False(t, seen[string(r.Key)], "%s twice", r.Key)
		seen[string(r.Key)] = true
		if len(seen) == int(sent) {
			break
		}
	}
	require.Len(t, seen, int(sent))
}

const (
	authorizer   = "authorizer.class.name=kafka.security.authorizer.AclAuthorizer\nallow.everyone.if.no.acl.found=true\n"
	digestModule = "org.apache.zookeeper.server.auth.DigestLoginModule required"
	brokerLogin  = "Client { " + digestModule + ` username="kafka" password="secret"; };`
)

var upWithProperties = []string{"up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-metrics", "0", "-kafka-config"}

func TestUpProtectsTheZnodesOfAnAuthorizer(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var errs testlog.Buffer
	withoutLogin := append(slices.Clone(upWithProperties), writeProperties(t, authorizer))
	require.Equal(t, 1, command.Run(t.Context(), append(withoutLogin, "-check"), io.Discard, &errs))
	require.Contains(t, errs.String(), "could read password hashes")

	secret := filepath.Join(dir, "secret")
	require.Zero(t, command.Run(t.Context(), []string{"secret", secret}, io.Discard, io.Discard))
	p := startProcess(t, append(withoutLogin, "-secret-file", secret, "-metrics-allow-insecure")...)
	require.Equal(t, "ok\n", p.answers(t, "/health", http.StatusOK))

	jaas := filepath.Join(dir, "jaas.conf")
	require.NoError(t, os.WriteFile(jaas, []byte(brokerLogin), 0o600))
	p = startProcess(t, append(slices.Clone(upWithProperties), writeProperties(t, authorizer+"java.security.auth.login.config="+jaas+"\n"))...)
	require.Equal(t, "ok\n", p.answers(t, "/health", http.StatusOK))
	requireProtected(t, p.listening(t)["zookeeper"])
}

func TestBrokerProtectsTheZnodesOfAnAuthorizer(t *testing.T) {
	t.Parallel()
	jaas := filepath.Join(t.TempDir(), "jaas.conf")
	require.NoError(t, os.WriteFile(jaas, []byte(brokerLogin), 0o600))
	start := func(more string) (zookeeper, health string) {
		e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{
			Servers: 1, Server: zk.Config{SASLUsers: map[string]string{"kafka": "secret"}},
			Clients: func(int64) []zk.Endpoint { return []zk.Endpoint{{Address: "127.0.0.1:0"}} },
		})
		require.NoError(t, err)
		t.Cleanup(func() { _ = e.Close() })
		file := fmt.Sprintf("broker.id=1\nlisteners=PLAINTEXT://127.0.0.1:0\nlog.dirs=%s\nzookeeper.connect=%s\njava.security.auth.login.config=%s\n",
			t.TempDir(), e.Addrs()[0], jaas)
		p := startProcess(t, "broker", "-metrics", "0", "-config", writeProperties(t, file+authorizer+more))
		return e.Addrs()[0], p.answers(t, "/health", http.StatusOK)
	}

	zookeeper, health := start("")
	require.Equal(t, "ok\n", health)
	requireProtected(t, zookeeper)

	_, health = start("zookeeper.set.acl=false\n")
	require.Regexp(t, "^ok\nwarning: .* are open.*zookeeper.set.acl", health)
}

// requireProtected checks that a ZooKeeper client without a login can neither read users nor write ACLs.
func requireProtected(t *testing.T, zookeeper string) {
	c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{zookeeper}})
	require.NoError(t, err)
	defer c.Close()
	_, _, err = c.Get(t.Context(), "/config/users")
	require.ErrorIs(t, err, zk.ErrNoAuth)
	_, err = c.Create(t.Context(), "/kafka-acl/Topic/x", nil, zk.Persistent)
	require.ErrorIs(t, err, zk.ErrNoAuth)
}

func TestZnodeACLsNeedTheRightLogin(t *testing.T) {
	t.Parallel()
	up := slices.Clone(upWithProperties)
	jaas := filepath.Join(t.TempDir(), "jaas.conf")
	closed := writeProperties(t, authorizer+"zookeeper.set.acl=true\njava.security.auth.login.config="+jaas+"\n")
	ports := testport.Free(t, 3)
	node := []string{"node", "-id", "1", "-hosts", fmt.Sprintf("127.0.0.1:%d:%d:%d", ports[0], ports[1], ports[2]), "-data", t.TempDir(), "-kafka-config"}
	for _, c := range []struct {
		args       []string
		jaas, want string
	}{
		{node, "", "needs a login"},
		{up, "", "needs a login"},
		{node, brokerLogin + "Server { " + digestModule + ` user_kafka="another"; };`, "another password"},
	} {
		require.NoError(t, os.WriteFile(jaas, []byte(c.jaas), 0o600))
		var errs testlog.Buffer
		require.Equal(t, 1, command.Run(t.Context(), append(c.args, closed), io.Discard, &errs))
		require.Contains(t, errs.String(), c.want)
	}
	require.NoError(t, os.WriteFile(jaas, []byte(brokerLogin), 0o600))
	require.Equal(t, "ok\n", startProcess(t, append(up, closed)...).answers(t, "/health", http.StatusOK))
}
