//go:build integration && unix

package daemon_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// kraftProperties has the keys of a KRaft server that runs alone, with listeners that name no host.
func kraftProperties(dir string, port, controllerPort int) string {
	return fmt.Sprintf("process.roles=broker,controller\nnode.id=0\ncontroller.quorum.bootstrap.servers=localhost:%d\n"+
		"controller.listener.names=CONTROLLER\nlisteners=CONTROLLER://:%[1]d,PLAINTEXT://:%d\n"+
		"advertised.listeners=PLAINTEXT://localhost:%[2]d,CONTROLLER://localhost:%[1]d\nlog.dirs=%[3]s\n", controllerPort, port, dir)
}

// runCommand runs a command that ends by itself, and returns its exit code and all that it printed.
func runCommand(t *testing.T, args ...string) (code int, output string) {
	var out testlog.Buffer
	return command.Run(t.Context(), args, &out, &out), out.String()
}

// A KRaft file, and then variables with the same keys, run one node that keeps its records through kill -9 and a
// recovery.
func TestKRaftFileRuns(t *testing.T) {
	dir, ports := t.TempDir(), testport.Free(t, 2)
	text := kraftProperties(dir, ports[0], ports[1])
	for line := range strings.Lines(text + "num.partitions=2\nlog.roll.hours=1\n") {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		t.Setenv("KAFKA_"+strings.ToUpper(strings.ReplaceAll(key, ".", "_")), value)
	}
	for round, args := range [][]string{{"broker", writeProperties(t, text)}, {"node", "-env", "--override", "num.partitions=5"}} {
		p := startProcess(t, args...)
		client := p.kafka(t).connect(t)
		producer, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
		require.NoError(t, err)
		record := &mq.Record{Topic: "t"}
		require.NoError(t, producer.SendSync(t.Context(), record))
		require.EqualValues(t, round, record.Offset)
		configs, err := client.DescribeBrokerConfigs(t.Context(), 0)
		require.NoError(t, err)
		values := map[string]string{}
		for _, c := range configs {
			values[c.Name] = c.Value + " " + c.Source
		}
		require.Equal(t, []string{"1 DEFAULT", "5 STATIC_BROKER"}[round], values["num.partitions"], "variables count only with -env")
		require.Equal(t, []string{"broker,controller STATIC_BROKER", "0 STATIC_BROKER"}, []string{values["process.roles"], values["node.id"]})
		require.Equal(t, dir+" STATIC_BROKER", values["log.dirs"])
		require.Equal(t, []string{" DEFAULT", "6000 DEFAULT"}, []string{values["zookeeper.connect"], values["zookeeper.session.timeout.ms"]})
		require.Contains(t, text, "\nlisteners="+strings.TrimSuffix(values["listeners"], " STATIC_BROKER")+"\n")
		require.NoError(t, client.Close())
		require.Equal(t, round-1, p.end(t, []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM}[round]))
		for _, port := range ports {
			require.Regexp(t, fmt.Sprintf(`msg=listening .*address=(127.0.0.1|\[::1\]):%d`, port), p.log.String())
		}
		require.NotContains(t, p.log.String(), "listener=CONTROLLER")
		if round == 0 {
			code, out := runCommand(t, "node", "-env", "-survivor")
			require.Zero(t, code, out)
		}
	}
}

// Each command checks a configuration whose ports are taken, and creates no directory.
func TestCheck(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	port, dir := taken.Addr().(*net.TCPAddr).Port, filepath.Join(t.TempDir(), "data")
	kraft := writeProperties(t, kraftProperties(dir, port, 1))
	broker := writeProperties(t, fmt.Sprintf("zookeeper.connect=127.0.0.1:%d\nlisteners=PLAINTEXT://127.0.0.1:%[1]d\nlog.dirs=%s\n", port, dir))
	zoo := fmt.Sprintf("dataDir=%s\nclientPort=%d\nclientPortAddress=127.0.0.1\n", dir, port)
	short := writeProperties(t, zoo+"minSessionTimeout=100000\n")
	expand := strings.NewReplacer("PORT", fmt.Sprint(port), "DIR", dir, "KRAFT", kraft, "BROKER", broker, "ZOO", writeProperties(t, zoo), "SHORT", short)
	for _, c := range []struct {
		line string
		code int
		says string
	}{
		{line: "broker -config BROKER -metrics PORT"},
		{line: "broker -config KRAFT -metrics PORT"},
		{line: "node -kafka-config KRAFT -data DIR/other"},
		{line: "node -id 1 -hosts 127.0.0.1:PORT:1:2 -data DIR -kafka-config KRAFT"},
		{line: "zk -config ZOO"},
		{line: "up -data DIR -kafka-port 0 -console-port PORT -metrics PORT -zk-config ZOO -kafka-config KRAFT"},
		{line: "console -kafka 127.0.0.1:PORT -port PORT"},
		{"broker -config BROKER --override num.partitions=0", 1, "--override: num.partitions: 0 is not between"},
		{"broker -config BROKER --override listeners=PLAINTEXT://:1,SSL://localhost:1", 1, "both at port 1"},
		{"up -kafka-config KRAFT --override listeners=PLAINTEXT://localhost:PORT,CONTROLLER://:1", 0, "has no effect on the address of any listener"},
		{"broker -config BROKER -new", 2, "are for a file with process.roles"},
		{"broker -config KRAFT -listen 0.0.0.0", 1, "-allow-insecure"},
		{line: "broker -config KRAFT -listen 0.0.0.0 -allow-insecure"},
		{"broker -config KRAFT -listen ::1 --override listeners=PLAINTEXT://localhost:PORT,CONTROLLER://:1", 0, "(-listen) has no effect"},
		{"up --override log.dirs=DIR", 0, "--override: log.dirs: has no effect"},
		{"node -id 1 -hosts localhost -data DIR --override node.id=4", 0, "--override: node.id: has no effect"},
		{"node -config KRAFT -survivor", 2, "cannot be used with"},
		{"node -config BROKER", 2, "node needs -id"},
		{"node -id 2 -hosts localhost -data DIR", 1, "the id is 2"},
		{"zk -config SHORT", 1, "minSessionTimeout"},
		{"zk -config ZOO -survivor", 2, "cannot be used with"},
		{"up -zk-config SHORT", 1, "session timeouts"},
		{"up -console-writes", 2, "need -console-port"},
		{"console -kafka 127.0.0.1:PORT -command-config DIR/none", 1, "-command-config"},
	} {
		args := strings.Fields(c.line + " -check")
		for i := range args {
			args[i] = expand.Replace(args[i])
		}
		code, out := runCommand(t, args...)
		require.Equal(t, c.code, code, "%s: %s", c.line, out)
		require.Contains(t, out, c.says, c.line)
		require.Equal(t, code == 0, strings.Contains(out, "the configuration is valid\n"), c.line)
		_, err := os.Stat(dir)
		require.ErrorIs(t, err, os.ErrNotExist, c.line)
	}
}

func TestZookeeperReadsJavaOptions(t *testing.T) {
	jaas := writeJAAS(t, "bobsecret")
	file := writeProperties(t, "dataDir="+t.TempDir()+"\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\nsessionRequireClientSASLAuth=true\n"+
		"authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n")
	t.Setenv("KAFKA_OPTS", "-Xmx1G -Djava.security.auth.login.config="+jaas+" -Dzookeeper.superUser=s3cret")
	p := startProcess(t, "zk", "-config", file)
	c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: p.ready(t), SASL: &zk.SASLLogin{User: "bob", Password: "bobsecret"}})
	require.NoError(t, err)
	_, err = c.Create(t.Context(), "/x", nil, zk.Persistent)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	require.Zero(t, p.end(t, syscall.SIGTERM))
	require.Contains(t, p.log.String(), "KAFKA_OPTS: -Dzookeeper.superUser has no effect: set zookeeper.superUser in the zoo.cfg")
	require.NotContains(t, p.log.String(), "s3cret")

	t.Setenv("KAFKA_OPTS", "")
	t.Setenv("SERVER_JVMFLAGS", "-Djava.security.auth.login.config="+jaas+".gone")
	code, out := runCommand(t, "up", "-zk-config", file, "-check")
	require.Equal(t, 1, code)
	require.Contains(t, out, jaas+".gone")
	code, out = runCommand(t, "zk", "-config", file, "-jaas", jaas, "-check")
	require.Zero(t, code, out)
	require.Contains(t, out, "SERVER_JVMFLAGS: the server reads the JAAS file "+jaas+", not")
}
