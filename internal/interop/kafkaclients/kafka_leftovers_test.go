package kafkaclients

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	kafkago "github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// idleReader is a consumer whose fetches wait for half a second.
type idleReader struct {
	values  chan string
	fetches func() int64
}

// Compaction leaves the same batches as thinning does, and sooner.
func TestClientsRestAtTheEndOfAThinnedLog(t *testing.T) {
	tg := harness.StartOurKafka(t, 1, false, func(cfg *mq.ClusterConfig) {
		cfg.Broker.Properties = map[string]string{"log.cleaner.backoff.ms": "100"}
	})
	kept := strings.Repeat("kept", 100)
	for name, start := range map[string]func(t *testing.T, broker, topic string) idleReader{"kafka-go": idleKafkaGo, "kafkajs": idleKafkajs} {
		for _, end := range []string{"empty", "shortened"} {
			t.Run(name+"/"+end, func(t *testing.T) {
				ctx, client, topic := harness.Context(t), tg.Connect(t), name+"."+end
				require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1, Configs: map[string]string{
					"cleanup.policy": "compact", "max.compaction.lag.ms": "200", "delete.retention.ms": "0",
				}}))
				producer, err := client.NewProducer(mq.ProducerConfig{Compression: mq.CompressionGzip})
				require.NoError(t, err)
				records := []*mq.Record{{Topic: topic, Key: []byte("a"), Value: []byte(kept)}, {Topic: topic, Key: []byte("b")}}
				if end == "empty" {
					require.NoError(t, producer.SendSync(ctx, records[0]))
					records = records[1:]
				}
				require.NoError(t, producer.SendSync(ctx, records...))
				harness.WaitUpTo(t, time.Minute, "the tombstone is removed", func() bool {
					n := 0
					for range client.Read(ctx, topic, mq.AtStart(), mq.AtEnd()) {
						n++
					}
					return n == 1
				})

				reader := start(t, tg.Seeds[0], topic)
				require.Equal(t, kept, <-reader.values)
				began, before := time.Now(), reader.fetches()
				harness.WaitUpTo(t, time.Minute, "the reader has fetched", func() bool { return reader.fetches() >= before+18 })
				require.Greater(t, time.Since(began), time.Second, "a slow machine only takes longer")

				require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: topic, Key: []byte("c"), Value: []byte("next")}))
				require.Equal(t, "next", <-reader.values)
			})
		}
	}
}

func idleKafkaGo(t *testing.T, broker, topic string) idleReader {
	reader := kafkago.NewReader(kafkago.ReaderConfig{Brokers: []string{broker}, Topic: topic, MaxWait: 500 * time.Millisecond})
	t.Cleanup(func() { _ = reader.Close() })
	ctx, values := harness.Context(t), make(chan string, 2)
	go func() {
		defer close(values)
		for range cap(values) {
			m, _ := reader.ReadMessage(ctx) // the test misses the value
			values <- string(m.Value)
		}
	}()

	var fetches int64
	return idleReader{values, func() int64 {
		fetches += reader.Stats().Fetches
		return fetches
	}}
}

func idleKafkajs(t *testing.T, broker, topic string) idleReader {
	dir := t.TempDir()
	harness.Fetch(t, dir, "npm", "install", "--prefix", dir, "--no-audit", "--no-fund", "--ignore-scripts", "kafkajs@2.2.4")
	program, err := os.ReadFile("../stories/idle.js")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "idle.js"), program, 0o600))

	ctx, cancel := context.WithCancel(harness.Context(t))
	cmd := exec.CommandContext(ctx, "node", filepath.Join(dir, "idle.js"), broker, topic)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait() // it was killed
	})

	var fetches atomic.Int64
	values := make(chan string, 100)
	go func() {
		defer close(values)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if value, isRecord := strings.CutPrefix(lines.Text(), "record "); isRecord {
				values <- value
			} else if lines.Text() == "fetch" {
				fetches.Add(1)
			}
		}
	}()
	return idleReader{values, fetches.Load}
}
