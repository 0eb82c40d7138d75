//go:build integration && unix

package daemon_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func writeProperties(t *testing.T, text string) string {
	file := filepath.Join(t.TempDir(), "server.properties")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

// brokerFile starts a ZooKeeper server, and returns the file of a broker on it.
func brokerFile(t *testing.T, more string) string {
	ensemble, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Clients: func(int64) []zk.Endpoint { return []zk.Endpoint{{Address: "127.0.0.1:0"}} }})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, ensemble.Close()) })
	return writeProperties(t, fmt.Sprintf("zookeeper.connect=%s/kafka/one\nlog.dirs=%s\nlisteners=PLAINTEXT://localhost:0\n%s", ensemble.Server(1).Addrs()[0], filepath.ToSlash(t.TempDir()), more))
}

// kafka waits for the ready line, and returns a host with the first broker in it.
func (p *process) kafka(t *testing.T) *machine {
	line, _ := p.out.ReadString('\n')
	_, addrs, ok := strings.Cut(strings.TrimSpace(line), " kafka=")
	require.True(t, ok, p.log)
	first, _, _ := strings.Cut(addrs, ",")
	return &machine{kafka: first}
}

// A broker without a configured id generates one, and keeps the id and all acknowledged records through kill -9.
func TestBrokerKilled(t *testing.T) {
	t.Parallel()
	file := brokerFile(t, "zookeeper.session.timeout.ms=1000\nzookeeper.connection.timeout.ms=60000\nnum.partition=2\n")
	for round, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		p := startProcess(t, "broker", "-config", file)
		client := p.kafka(t).connect(t)
		producer, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
		require.NoError(t, err)
		record := &mq.Record{Topic: "t"}
		require.NoError(t, producer.SendSync(t.Context(), record))
		require.EqualValues(t, round, record.Offset)
		topic, err := client.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, []int32{1001}, topic.Partitions[0].Replicas)
		require.NoError(t, client.Close())
		require.Equal(t, round-1, p.end(t, signal))
		require.Contains(t, p.log.String(), "server.properties:6: num.partition: is not known")
	}
}

func TestBrokerOfAWrongFile(t *testing.T) {
	t.Parallel()
	file := writeProperties(t, "broker.id=1\nlog.retention.hours=a week\n")
	for _, args := range [][]string{{"broker", "-config", file}, {"up", "-zk-port", "0", "-kafka-port", "0", "-kafka-config", file}} {
		var out, errs strings.Builder
		require.Equal(t, 1, command.Run(t.Context(), args, &out, &errs))
		require.Equal(t, "vivarium: mq: "+file+":2: log.retention.hours: \"a week\" is not a whole number\n", out.String()+errs.String())
	}
}

func TestUpWithKafkaConfig(t *testing.T) {
	t.Parallel()
	p := startProcess(t, "up", "-servers", "1", "-brokers", "2", "-zk-port", "0", "-kafka-port", "0", "-kafka-config", brokerFile(t, "broker.id=7\nlog.roll.hours=2\nnum.partitions=5\n"))
	client := p.kafka(t).connect(t)
	for id := range int32(2) {
		configs, err := client.DescribeBrokerConfigs(t.Context(), id+1)
		require.NoError(t, err)
		require.Contains(t, configs, mq.ConfigEntry{Name: "log.roll.ms", Value: "7200000", Source: "STATIC_BROKER"})
		require.Contains(t, configs, mq.ConfigEntry{Name: "num.partitions", Value: "5", Source: "STATIC_BROKER", ReadOnly: true})
	}
}
