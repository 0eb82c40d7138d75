package interop

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"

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

// txnDriver starts a client, and returns the function that has it take a step.
type txnDriver func(t *testing.T, seeds []string, topic string) func(step string) string

// TestTransactionalClients plays the script with five clients on brokers of ours and on Apache Kafka 4.4: every step has the same answer.
func TestTransactionalClients(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	side := startKraftKafkasAs(t, "4.4.0", 1, true)
	apache := &kafkaTarget{name: "apache", seeds: side.addrs, brokers: 1, replication: 1}
	apache.kill = func(_ testing.TB, id int32) { side.kill(id) }
	apache.restart = func(_ testing.TB, id int32) { side.start(id) }
	ours := startOurKafka(t, 3, false)
	for name, build := range map[string]func(*testing.T) txnDriver{
		"java-4.4": func(t *testing.T) txnDriver {
			return programDriver(javaProgram(t, "kafka-clients", "4.4.0", "Driver")...)
		},
		"java-2.8": func(t *testing.T) txnDriver {
			return programDriver(javaProgram(t, "kafka-clients", "2.8.2", "Driver")...)
		},
		"librdkafka": librdkafkaDriver,
		"kafkajs":    kafkajsDriver,
		"sarama":     func(*testing.T) txnDriver { return saramaDriver },
	} {
		t.Run(name, func(t *testing.T) {
			driver := build(t)
			want := apache.playTransactions(t, driver)
			t.Log(strings.Join(want, "; "))
			require.Equal(t, want, ours.playTransactions(t, driver))
		})
	}
}

// playTransactions plays the script, and returns the answers to the steps that may fail.
func (tg *kafkaTarget) playTransactions(t *testing.T, driver txnDriver) (answers []string) {
	cl := tg.connect(t)
	topic := tg.topic(t, cl, 2)
	do := driver(t, tg.seeds, topic)
	for step := range strings.SplitSeq(txnScript, ",") {
		switch step = strings.TrimSpace(step); {
		case step == "kill":
			for id := range int32(tg.brokers) {
				tg.kill(t, id+1)
				tg.restart(t, id+1)
				tg.awaitInSync(t, cl, topic)
			}
		case step == "expire":
			eventually(t, "the transaction has timed out", func() bool { return unstable(t, cl, topic) == 0 })
		case step[0] == '!' || step[0] == '?':
			answer := do(step[1:])
			require.False(t, step[0] == '!' && answer == "ok", "%s: %s", tg.name, step)
			answers = append(answers, step[1:]+": "+answer)
		default:
			require.Equal(t, "ok", do(step), "%s: %s", tg.name, step)
		}
	}
	require.Equal(t, "a1 a2 c1 c2 end end", do("read"), tg.name)
	committed, err := cl.CommittedOffsets(testContext(t), topic)
	require.NoError(t, err)
	require.EqualValues(t, 5, committed[mq.TopicPartition{Topic: topic}].Offset, tg.name)
	return answers
}

// unstable is how many offsets of a topic open transactions keep from readers of committed records.
func unstable(t *testing.T, cl *mq.Client, topic string) (n int64) {
	ends, err := cl.ListOffsets(testContext(t), topic, mq.OffsetLatest)
	require.NoError(t, err)
	stable, err := cl.ListStableOffsets(testContext(t), topic, mq.OffsetLatest)
	require.NoError(t, err)
	for p, end := range ends {
		n += max(end.Offset-stable[p].Offset, 0)
	}
	return n
}

// kafkaArtifact returns the directory with one of Apache Kafka's jars and those that it needs.
func kafkaArtifact(t *testing.T, artifact, release string) string {
	return mavenJars(t, artifact+"-"+release, strings.NewReplacer("kafka_2.13", artifact, "2.7.1", release).Replace(kafkaPom))
}

// javaProgram compiles a class of stories/transactions, and returns its command line.
func javaProgram(t *testing.T, artifact, release, class string) []string {
	jars, dir := filepath.Join(kafkaArtifact(t, artifact, release), "*"), t.TempDir()
	out, err := exec.Command("javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-cp", jars, "-d", dir, "stories/transactions/"+class+".java").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return []string{
		"java", "-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
		"-Djava.io.tmpdir=" + dir, "-cp", dir + ":" + jars, class,
	}
}

func librdkafkaDriver(t *testing.T) txnDriver {
	return programDriver(confluentPython(t), "stories/transactions/driver.py")
}

// confluentPython returns a Python that has librdkafka.
func confluentPython(t *testing.T) string {
	dir := t.TempDir()
	python := filepath.Join(dir, "bin", "python")
	had(t, dir, "python3", "-m", "venv", dir)
	had(t, dir, python, "-m", "pip", "install", "-q", "confluent-kafka==2.16.1")
	return python
}

func kafkajsDriver(t *testing.T) txnDriver {
	dir := t.TempDir()
	had(t, dir, "npm", "install", "--prefix", dir, "--no-audit", "--no-fund", "--ignore-scripts", "kafkajs@2.2.4")
	require.NoError(t, os.CopyFS(dir, os.DirFS("stories/transactions")))
	return programDriver("node", filepath.Join(dir, "driver.js"))
}

// programDriver drives a program that answers each line with a line.
func programDriver(program ...string) txnDriver {
	return func(t *testing.T, seeds []string, topic string) func(string) string {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		cmd := exec.CommandContext(ctx, program[0], slices.Concat(program[1:], []string{strings.Join(seeds, ","), topic})...)
		var errs bytes.Buffer
		cmd.Stderr = &errs
		in, err := cmd.StdinPipe()
		require.NoError(t, err)
		out, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		t.Cleanup(func() {
			cancel()
			if _ = cmd.Wait(); t.Failed() {
				t.Log(lastLines(errs.Bytes(), 20))
			}
		})
		lines := bufio.NewScanner(out)
		return func(step string) string {
			fmt.Fprintln(in, step)
			require.True(t, lines.Scan(), "no answer to %q", step)
			return lines.Text()
		}
	}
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
		stop := context.AfterFunc(testContext(t), pc.AsyncClose)
		for m := range pc.Messages() {
			if values = append(values, string(m.Value)); string(m.Value) == "end" && stop() {
				pc.AsyncClose()
			}
		}
	}
	slices.Sort(values)
	return strings.Join(values, " ")
}
