package amqp_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// runSuite runs a program with nothing but env in its environment, and returns its output.
func runSuite(t *testing.T, dir string, env []string, name string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*patience)
	defer cancel()
	suite := exec.CommandContext(ctx, name, args...)
	suite.Dir, suite.Env, suite.SysProcAttr = dir, env, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return suite.CombinedOutput()
}

// TestGoClientSuite runs integration_test.go of amqp091-go. These tests dial only AMQP_URL.
func TestGoClientSuite(t *testing.T) {
	if testing.Short() {
		t.Skip("the client's tests have deadlines of 100 ms")
	}
	module, err := exec.Command("go", "list", "-f", "{{.Dir}}", "github.com/rabbitmq/amqp091-go").Output()
	require.NoError(t, err)
	dir, suite := strings.TrimSpace(string(module)), filepath.Join(t.TempDir(), "suite")
	source, err := os.ReadFile(filepath.Join(dir, "integration_test.go"))
	require.NoError(t, err)
	out, err := harness.Command(dir, "go", "test", "-vet=off", "-tags", "integration", "-c", "-o", suite).CombinedOutput()
	require.NoError(t, err, "%s", out)
	var names []string
	for _, match := range regexp.MustCompile(`(?m)^func (Test\w+)\(t `).FindAllSubmatch(source, -1) {
		names = append(names, string(match[1]))
	}
	require.Len(t, names, 62)
	onBoth(t, func(t *testing.T, addr string) {
		out, err := runSuite(t, "", []string{"AMQP_URL=" + url(addr)}, suite, "-test.v", "-test.run=^("+strings.Join(names, "|")+")$")
		require.NoError(t, err, "%s", out)
		require.Len(t, regexp.MustCompile(`(?m)^--- PASS`).FindAll(out, -1), len(names), "%s", out)
	})
}

// envKombu holds the folder of kombu's source during the second run of TestKombuSuite, inside the namespace.
const envKombu = "AMQP_KOMBU_SOURCE"

// TestKombuSuite runs test_py_amqp.py of kombu, without the repetitions that it allows a failed test. The tests dial
// port 12345 of loopback and expect nobody there, so they run in a network namespace that leads nowhere.
func TestKombuSuite(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs Python")
	}
	if dir := os.Getenv(envKombu); dir != "" {
		require.NoError(t, exec.Command("ip", "link", "set", "lo", "up").Run())
		onBoth(t, func(t *testing.T, addr string) {
			host, port, err := net.SplitHostPort(addr)
			require.NoError(t, err)
			out, err := runSuite(t, dir, []string{"RABBITMQ_HOST=" + host, "RABBITMQ_5672_TCP=" + port},
				harness.CeleryPython(t), "-m", "pytest", "-q", "--tb=short", "--disable-warnings", "t/integration/test_py_amqp.py")
			require.NoError(t, err, "%s", out)
			require.Regexp(t, `^51 passed`, harness.LastLines(out, 1))
		})
		return
	}
	isolated := &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	probe := exec.Command("ip", "link", "set", "lo", "up")
	if probe.SysProcAttr = isolated; probe.Run() != nil {
		t.Skip("it needs root and iproute2, for a network namespace")
	}
	harness.InstallRabbitMQ(t) // while there is a network
	again := exec.Command("/proc/self/exe", "-test.run=^TestKombuSuite$", "-test.v")
	again.Env, again.SysProcAttr = append(os.Environ(), envKombu+"="+harness.KombuSource(t)), isolated
	again.Stdout = t.Output()
	again.Stderr = again.Stdout
	require.NoError(t, again.Run(), "the run in the namespace")
}

// TestCelery starts a worker with Celery's defaults, and runs the flows of testdata/tasks.py against it.
func TestCelery(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs Python")
	}
	python := harness.CeleryPython(t)
	onBoth(t, func(t *testing.T, addr string) {
		worker := harness.StartProgram(t, filepath.Join(t.TempDir(), "worker.log"), python, "testdata/tasks.py", url(addr), "worker")
		require.True(t, worker.Serves(t))
		harness.RunToDone(t, python, "testdata/tasks.py", url(addr), "client")
		worker.Stop(t)
		require.NotContains(t, worker.Said(), "Connection to broker lost")
	})
}

// TestCeleryOnQuorumQueues kills the server while tasks wait for their countdown. The same worker must run them all.
func TestCeleryOnQuorumQueues(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs Python")
	}
	python, command, dir := harness.CeleryPython(t), harness.BuildCommand(t, harness.Root), t.TempDir()
	addr := fmt.Sprint("127.0.0.1:", harness.FreePorts(t, 1)[0])
	start := func() *harness.Program {
		server := harness.StartProgram(t, filepath.Join(dir, "server.log"), command, "up", "-data", filepath.Join(dir, "data"),
			"-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-amqp", addr)
		require.True(t, server.Serves(t))
		return server
	}

	server := start()
	worker := harness.StartProgram(t, filepath.Join(dir, "worker.log"), python, "testdata/quorum_tasks.py", url(addr), dir, "worker")
	require.True(t, worker.Serves(t))
	harness.RunToDone(t, python, "testdata/quorum_tasks.py", url(addr), dir, "send")
	server.Kill()
	start()
	harness.RunToDone(t, python, "testdata/quorum_tasks.py", url(addr), dir, "check")
	worker.Stop(t)
}

const jmsPOM = `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>jms</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>com.rabbitmq.jms</groupId><artifactId>rabbitmq-jms</artifactId><version>3.7.0</version></dependency>
</dependencies></project>`

// TestJMS runs testdata/Jms.java on RabbitMQ's JMS client. The reference lacks the plugin for delays.
func TestJMS(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs Java")
	}
	jars := harness.MavenJars(t, "rabbitmq-jms-3.7.0", jmsPOM)
	harness.RunToDone(t, "java", "-cp", filepath.Join(jars, "*"), "testdata/Jms.java", url(startGateway(t))+"%2F")
}
