package tools

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// scriptClasses are the classes that Kafka's scripts start. Maven Central has these, and not the scripts' few lines of shell.
var scriptClasses = map[string]string{
	"topics": "TopicCommand", "console-producer": "ConsoleProducer", "console-consumer": "ConsoleConsumer", "consumer-groups": "ConsumerGroupCommand",
	"configs": "ConfigCommand", "acls": "AclCommand", "get-offsets": "GetOffsetShell", "delete-records": "DeleteRecordsCommand",
	"reassign-partitions": "ReassignPartitionsCommand", "log-dirs": "LogDirsCommand",
	"share-groups": "ShareGroupCommand", "console-share-consumer": "ConsoleShareConsumer", "transactions": "TransactionsCommand", "cluster": "ClusterTool",
	"groups": "GroupsCommand", "share-consumer-perf-test": "ShareConsumerPerformance",
	"dump-log": "DumpLogSegments", "producer-perf-test": "ProducerPerformance", "consumer-perf-test": "ConsumerPerformance",
}

type scriptResult struct {
	status         int
	stdout, stderr string
}

// scriptRunner runs kafka-WORD.sh with the other words.
type scriptRunner func(t *testing.T, stdin string, words ...string) scriptResult

func kafkaToolJars(t *testing.T, release string) string {
	tools := `<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>2.7.1</version>
<exclusions><exclusion><groupId>org.slf4j</groupId><artifactId>*</artifactId></exclusion></exclusions></dependency></dependencies>`
	return harness.MavenJars(t, "kafka-commands-"+release, strings.ReplaceAll(strings.Replace(harness.KafkaPOM, "</dependencies>", tools, 1), "2.7.1", release))
}

// apacheScripts runs the tools of a release, all in one JVM.
func apacheScripts(t *testing.T, jars string) scriptRunner {
	cmd := exec.Command("java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dfile.encoding=UTF-8", "-Duser.language=en",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", filepath.Join(jars, "*"), "testdata/commands/Scripts.java")
	cmd.SysProcAttr, cmd.Stderr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, os.Stderr
	requests, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	answers := bufio.NewReader(out)
	return func(t *testing.T, stdin string, words ...string) scriptResult {
		request := slices.Concat([]string{scriptClasses[words[0]], stdin}, words[1:])
		for i := range request {
			request[i] = base64.StdEncoding.EncodeToString([]byte(request[i]))
		}
		fmt.Fprintln(requests, strings.Join(request, " "))
		line, err := answers.ReadString('\n')
		require.NoError(t, err, words)
		parts := strings.Split(line, " ")
		status, err := strconv.Atoi(parts[0])
		require.NoError(t, err, line)
		stdout, _ := base64.StdEncoding.DecodeString(parts[1])
		stderr, _ := base64.StdEncoding.DecodeString(parts[2])
		return scriptResult{status, string(stdout), string(stderr)}
	}
}

func ourScripts(links, release string) scriptRunner {
	return func(t *testing.T, stdin string, words ...string) scriptResult {
		var stdout, stderr strings.Builder
		cmd := exec.CommandContext(harness.Context(t), filepath.Join(links, "kafka-"+words[0]+".sh"), words[1:]...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Env = strings.NewReader(stdin), &stdout, &stderr, []string{"VIVARIUM_KAFKA_OUTPUT=" + release[:3]}
		require.NoError(t, cmd.Start())
		cmd.Wait()
		return scriptResult{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
	}
}

// scriptBroker is one broker with an authorizer that lets the tests do anything.
type scriptBroker struct {
	apache               bool
	addr, zookeeper, dir string
	client               *mq.Client
	barriers             int
}

func startOurScriptBroker(t *testing.T, brokers int) *scriptBroker {
	dir := t.TempDir()
	c, err := mq.StartCluster(harness.Context(t), mq.ClusterConfig{
		Brokers: brokers, Servers: 1, DataDir: dir, Network: &harness.TCPNetwork{},
		Broker: mq.Config{OffsetsTopicNumPartitions: 1, Authorizer: &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}}},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return (&scriptBroker{addr: c.Addrs()[0], zookeeper: c.Ensemble().Addrs()[0], dir: filepath.Join(dir, "mq-1")}).connect(t)
}

// startApacheScriptBroker starts it on ZooKeeper if the release can do that.
func startApacheScriptBroker(t *testing.T, release, jars string) *scriptBroker {
	ports := harness.FreePorts(t, 2)
	process := &harness.ApacheBroker{Dir: t.TempDir(), Jars: jars, ID: 1, Addr: fmt.Sprint("127.0.0.1:", ports[0])}
	b := &scriptBroker{apache: true, addr: process.Addr, dir: filepath.Join(process.Dir, "logs")}
	props := fmt.Sprintf(`broker.id=1 log.dirs=%s super.users=User:ANONYMOUS auto.create.topics.enable=false group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=1 offsets.topic.replication.factor=1 log.cleaner.dedupe.buffer.size=4000000
transaction.state.log.num.partitions=1 transaction.state.log.replication.factor=1 transaction.state.log.min.isr=1 listeners=PLAINTEXT://%s`, b.dir, b.addr)
	if release < "4" {
		ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{Servers: 1, Network: &harness.TCPNetwork{}})
		require.NoError(t, err)
		t.Cleanup(func() { ens.Close() })
		b.zookeeper = ens.Addrs()[0] + "/kafka"
		props += " authorizer.class.name=kafka.security.authorizer.AclAuthorizer zookeeper.connect=" + b.zookeeper
	} else {
		props += fmt.Sprintf(`,CONTROLLER://127.0.0.1:%d controller.quorum.voters=1@127.0.0.1:%[1]d controller.listener.names=CONTROLLER node.id=1
share.coordinator.state.topic.num.partitions=1 share.coordinator.state.topic.replication.factor=1 share.coordinator.state.topic.min.isr=1
process.roles=broker,controller authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer`, ports[1])
	}
	file := filepath.Join(process.Dir, "server.properties")
	require.NoError(t, os.WriteFile(file, []byte(strings.Join(strings.Fields(props), "\n")), 0o600))
	if b.zookeeper == "" {
		harness.KafkaCommand(t, jars, "kafka.tools.StorageTool", "format", "-t", harness.KraftCluster, "-c", file)
	}
	process.Start(t)
	t.Cleanup(process.Kill)
	process.Await(t)
	(&harness.KafkaTarget{Seeds: []string{b.addr}, Brokers: 1}).AwaitBrokers(t)
	return b.connect(t)
}

func (b *scriptBroker) connect(t *testing.T) *scriptBroker {
	var err error
	b.client, err = mq.Connect(harness.Context(t), mq.ClientConfig{Seeds: []string{b.addr}})
	require.NoError(t, err)
	t.Cleanup(func() { b.client.Close() })
	require.NoError(t, b.client.CreateTopic(harness.Context(t), mq.TopicSpec{Name: "barrier"}))
	_, err = b.client.CommittedOffsets(harness.Context(t), "none") // has __consumer_offsets created
	require.NoError(t, err)
	return b
}

// barrier returns when the broker shows all earlier changes. Between two of Kafka's scripts the start of a JVM sees to that.
func (b *scriptBroker) barrier(t *testing.T) {
	b.barriers++
	value := strconv.Itoa(b.barriers)
	require.NoError(t, b.client.AlterTopicConfigs(harness.Context(t), "barrier", mq.ConfigChange{Name: "retention.bytes", Value: value}))
	harness.Eventually(t, "the broker shows the change", func() bool {
		entries, _ := b.client.DescribeTopicConfigs(t.Context(), "barrier")
		return slices.ContainsFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == "retention.bytes" && e.Value == value })
	})
}

// A consumer that is ended by a signal commits, says how much it has printed, and has a JVM's exit status.
func signalConsumers(t *testing.T, links string) {
	b, run := startOurScriptBroker(t, 1), ourScripts(links, "4.4.0")
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
		require.Zero(t, run(t, signal.String(), "console-producer", "--broker-list", b.addr, "--topic", "barrier").status)
		cmd := exec.CommandContext(harness.Context(t), filepath.Join(links, "kafka-console-consumer.sh"), "--bootstrap-server", b.addr, "--topic", "barrier", "--group", "g", "--from-beginning")
		var stderr strings.Builder
		cmd.Stderr = &stderr
		out, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		line, _ := bufio.NewReader(out).ReadString('\n')
		require.Equal(t, signal.String()+"\n", line)
		require.NoError(t, cmd.Process.Signal(signal))
		cmd.Wait()
		require.Equal(t, 128+int(signal), cmd.ProcessState.ExitCode())
		require.Equal(t, "Processed a total of 1 messages\n", stderr.String())
	}
}
