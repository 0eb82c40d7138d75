package tools

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

const burrowConfig = `
general.pidfile = %[1]q
logging = {filename = %[2]q, level = "info"}
zookeeper = {servers = [%[3]q], root-path = "/burrow"}
client-profile.p = {client-id = "burrow", kafka-version = "0.11.0"}
cluster.c = {class-name = "kafka", servers = [%[4]q], client-profile = "p", topic-refresh = 1, offset-refresh = 1}
consumer.c = {class-name = "kafka", servers = [%[4]q], client-profile = "p", cluster = "c"}
storage.s = {class-name = "inmemory", intervals = 2, min-distance = 0}
httpserver.h = {address = "127.0.0.1:0"}
`

// burrowPartition is what Burrow says of a group in a partition. It decodes commits from the records of __consumer_offsets. Release 1.2.1 cannot
// decode those of members, neither ours nor Apache's.
type burrowPartition struct {
	Lag int64 `json:"current-lag"`
}

// TestKafkaBurrow tells the same story to our brokers and to Apache's. Burrow keeps its lock in our ensemble.
func TestKafkaBurrow(t *testing.T) {
	program, err := exec.LookPath("Burrow")
	if err != nil {
		t.Skip("Burrow is not installed: Debian package burrow")
	}
	t.Run("ours", func(t *testing.T) { burrowStory(t, program, harness.StartOurKafka(t, 3, false)) })
	t.Run("Apache", func(t *testing.T) {
		if testing.Short() {
			t.Skip("starts Apache Kafka")
		}
		burrowStory(t, program, &harness.KafkaTarget{Seeds: []string{harness.StartKraftKafka(t, "3.9.1")}, Replication: 1})
	})
}

// startBurrow returns the URL of the cluster in Burrow's API.
func startBurrow(t *testing.T, program, seed string) string {
	ensemble, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{Servers: 1, Clients: func(int64) []zk.Endpoint { return []zk.Endpoint{{Address: "127.0.0.1:0"}} }})
	require.NoError(t, err)
	t.Cleanup(func() { _ = ensemble.Close() })
	dir := t.TempDir()
	log := filepath.Join(dir, "log")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "burrow.toml"), fmt.Appendf(nil, burrowConfig, filepath.Join(dir, "pid"), log, ensemble.Addrs()[0], seed), 0o600))
	harness.StartProgram(t, log, program, "-config-dir", dir)
	var at [][]byte
	harness.WaitFor(t, "Burrow listens", func() bool {
		said, _ := os.ReadFile(log)
		at = regexp.MustCompile(`"listener":"(127\.0\.0\.1:[1-9]\d*)"`).FindSubmatch(said)
		return at != nil
	})
	return fmt.Sprintf("http://%s/v3/kafka/c", at[1])
}

func burrowStory(t *testing.T, program string, tg *harness.KafkaTarget) {
	ctx, client := harness.Context(t), tg.Connect(t)
	topic := tg.Topic(t, client, 1)
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	produce := func(n int) {
		for range n {
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: topic}))
		}
	}
	produce(10)
	require.NoError(t, client.CommitOffsets(ctx, "idle", map[mq.TopicPartition]mq.CommittedOffset{{Topic: topic}: {Offset: 1}})) // creates __consumer_offsets
	url := startBurrow(t, program, tg.Seeds[0])
	var answer struct {
		Offsets []int64
		Topics  map[string][]burrowPartition
	}
	defer func() { t.Logf("Burrow's last answers: %+v", answer) }()
	shows := func(path string, ok func() bool) {
		t.Helper()
		harness.WaitUpTo(t, 30*time.Second, path, func() bool {
			resp, err := http.Get(url + path)
			require.NoError(t, err)
			defer resp.Body.Close()
			answer.Topics = nil
			return json.NewDecoder(resp.Body).Decode(&answer) == nil && ok()
		})
	}
	group := func(name string, want burrowPartition) {
		t.Helper()
		shows("/consumer/"+name, func() bool { return len(answer.Topics[topic]) == 1 && answer.Topics[topic][0] == want })
	}
	shows("/topic/"+topic, func() bool { return len(answer.Offsets) == 1 && answer.Offsets[0] == 10 })

	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", GroupProtocol: mq.GroupProtocolClassic, Topics: []string{topic}})
	require.NoError(t, err)
	consume := func(upTo int64) {
		for r, err := range consumer.Records(ctx) {
			require.NoError(t, err)
			if r.Offset+1 == upTo {
				require.NoError(t, consumer.CommitRecords(ctx, r))
				break
			}
		}
	}
	consume(4)
	group("billing", burrowPartition{6})
	produce(5)
	group("billing", burrowPartition{11})
	lag, err := consumer.Lag(ctx)
	require.NoError(t, err)
	require.Equal(t, map[mq.TopicPartition]int64{{Topic: topic}: 11}, lag)
	consume(15)
	group("billing", burrowPartition{0})
}
