package kafkaclients

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// txnScript is what transactional producers of other clients do, all with one transactional id, on a topic of two partitions. A step is a verb, a
// producer and arguments; its answer is "ok" or the client's name for an error. A step with ! must fail, one with ? may, and all others must not.
// The test itself does "kill", to every broker in turn, and "expire": it waits until the coordinator has aborted what is open.
const txnScript = `init a 120000, begin a, send a 0 a1, send a 1 a2, offset a 5, commit a,
	begin a, send a 0 aborted, send a 1 aborted, offset a 6, abort a,
	begin a, send a 0 zombie, init b 120000, begin b, !send a 0 zombie, !commit a,
	send b 1 zombie, init c 120000, begin c, !commit b,
	send c 0 c1, kill, send c 1 c2, commit c,
	init d 4000, begin d, send d 0 late, expire, !commit d, ?abort d, ?begin d,
	init e 4000, begin e, send e 0 late, expire, ?abort e, ?begin e,
	init f 120000, begin f, send f 0 end, send f 1 end, commit f`

// TestTransactionalClients plays the script with five clients on brokers of ours and on Apache Kafka 4.4: every step has the same answer.
func TestTransactionalClients(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	side := harness.StartKraftKafkasAs(t, "4.4.0", 1, true)
	apache := &harness.KafkaTarget{Name: "apache", Seeds: side.Addrs, Brokers: 1, Replication: 1}
	apache.Kill = func(_ testing.TB, id int32) { side.Kill(id) }
	apache.Restart = func(_ testing.TB, id int32) { side.Start(id) }
	ours := harness.StartOurKafka(t, 3, false)
	for name, build := range map[string]func(*testing.T) harness.TxnDriver{
		"java-4.4": func(t *testing.T) harness.TxnDriver {
			return harness.ProgramDriver(harness.JavaProgram(t, "kafka-clients", "4.4.0", "Driver")...)
		},
		"java-2.8": func(t *testing.T) harness.TxnDriver {
			return harness.ProgramDriver(harness.JavaProgram(t, "kafka-clients", "2.8.2", "Driver")...)
		},
		"librdkafka": librdkafkaDriver,
		"kafkajs":    kafkajsDriver,
		"sarama":     func(*testing.T) harness.TxnDriver { return saramaDriver },
	} {
		t.Run(name, func(t *testing.T) {
			driver := build(t)
			want := playTransactions(t, apache, driver)
			t.Log(strings.Join(want, "; "))
			require.Equal(t, want, playTransactions(t, ours, driver))
		})
	}
}

// playTransactions plays the script, and returns the answers to the steps that may fail.
func playTransactions(t *testing.T, tg *harness.KafkaTarget, driver harness.TxnDriver) (answers []string) {
	cl := tg.Connect(t)
	topic := tg.Topic(t, cl, 2)
	do := driver(t, tg.Seeds, topic)
	for step := range strings.SplitSeq(txnScript, ",") {
		switch step = strings.TrimSpace(step); {
		case step == "kill":
			for id := range int32(tg.Brokers) {
				tg.Kill(t, id+1)
				tg.Restart(t, id+1)
				tg.AwaitInSync(t, cl, topic)
			}
		case step == "expire":
			harness.Eventually(t, "the transaction has timed out", func() bool { return unstable(t, cl, topic) == 0 })
		case step[0] == '!' || step[0] == '?':
			answer := do(step[1:])
			require.False(t, step[0] == '!' && answer == "ok", "%s: %s", tg.Name, step)
			answers = append(answers, step[1:]+": "+answer)
		default:
			require.Equal(t, "ok", do(step), "%s: %s", tg.Name, step)
		}
	}
	require.Equal(t, "a1 a2 c1 c2 end end", do("read"), tg.Name)
	committed, err := cl.CommittedOffsets(harness.Context(t), topic)
	require.NoError(t, err)
	require.EqualValues(t, 5, committed[mq.TopicPartition{Topic: topic}].Offset, tg.Name)
	return answers
}

// unstable is how many offsets of a topic open transactions keep from readers of committed records.
func unstable(t *testing.T, cl *mq.Client, topic string) (n int64) {
	ends, err := cl.ListOffsets(harness.Context(t), topic, mq.OffsetLatest)
	require.NoError(t, err)
	stable, err := cl.ListStableOffsets(harness.Context(t), topic, mq.OffsetLatest)
	require.NoError(t, err)
	for p, end := range ends {
		n += max(end.Offset-stable[p].Offset, 0)
	}
	return n
}

func librdkafkaDriver(t *testing.T) harness.TxnDriver {
	return harness.ProgramDriver(harness.ConfluentPython(t), "../stories/transactions/driver.py")
}

func kafkajsDriver(t *testing.T) harness.TxnDriver {
	dir := t.TempDir()
	harness.Fetch(t, dir, "npm", "install", "--prefix", dir, "--no-audit", "--no-fund", "--ignore-scripts", "kafkajs@2.2.4")
	require.NoError(t, os.CopyFS(dir, os.DirFS("../stories/transactions")))
	return harness.ProgramDriver("node", filepath.Join(dir, "driver.js"))
}

func saramaDriver(t *testing.T, seeds []string, topic string) func(string) string {
	producers := map[string]sarama.SyncProducer{}
	return func(step string) string {
		cfg := sarama.NewConfig()
		cfg.Version = sarama.MaxVersion
		if step == "read" {
			return saramaCommitted(t, cfg, seeds, topic)
		}
		words := append(strings.Fields(step), "0")
		p := producers[words[1]]
		number, err := strconv.Atoi(words[2])
		switch words[0] {
		case "init":
			c := &cfg.Producer
			cfg.Net.MaxOpenRequests, c.Idempotent, c.RequiredAcks, c.Return.Successes = 1, true, sarama.WaitForAll, true
			c.Partitioner, c.Retry.Max, c.Transaction.Retry.Max = sarama.NewManualPartitioner, 100, 300
			c.Transaction.ID, c.Transaction.Timeout = topic, time.Duration(number)*time.Millisecond
			if p, err = sarama.NewSyncProducer(seeds, cfg); err == nil {
				producers[words[1]] = p
				t.Cleanup(func() { p.Close() })
			}
		case "begin":
			err = p.BeginTxn()
		case "send":
			_, _, err = p.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: int32(number), Value: sarama.StringEncoder(words[3])})
		case "offset":
			err = p.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{topic: {{Offset: int64(number)}}}, topic)
		case "commit":
			err = p.CommitTxn()
		case "abort":
			err = p.AbortTxn()
		}
		if code, ok := errors.AsType[sarama.KError](err); ok {
			return fmt.Sprint("code ", int16(code))
		}
		if err != nil {
			return err.Error()
		}
		return "ok"
	}
}

// saramaCommitted reads both partitions up to the value "end".
func saramaCommitted(t *testing.T, cfg *sarama.Config, seeds []string, topic string) string {
	cfg.Consumer.IsolationLevel = sarama.ReadCommitted
	c, err := sarama.NewConsumer(seeds, cfg)
	require.NoError(t, err)
	defer c.Close()
	var values []string
	for p := range int32(2) {
		pc, err := c.ConsumePartition(topic, p, sarama.OffsetOldest)
		require.NoError(t, err)
		stop := context.AfterFunc(harness.Context(t), pc.AsyncClose)
		for m := range pc.Messages() {
			if values = append(values, string(m.Value)); string(m.Value) == "end" && stop() {
				pc.AsyncClose()
			}
		}
	}
	slices.Sort(values)
	return strings.Join(values, " ")
}
