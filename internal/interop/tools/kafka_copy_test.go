package tools

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// The keys that mq/internal/config/configkeys is tested against are those of Apache Kafka 2.8.
func TestKafkaBrokerKeys(t *testing.T) {
	if testing.Short() {
		t.Skip("a released list does not change")
	}
	kept, err := os.ReadFile(harness.Root + "/mq/internal/config/configkeys/testdata/keys-" + harness.OldKafka + ".tsv")
	require.NoError(t, err)
	require.Equal(t, string(kept), harness.KafkaCommand(t, harness.MavenJars(t, "kafka-"+harness.OldKafka, strings.ReplaceAll(harness.KafkaPOM, "2.7.1", harness.OldKafka)), "testdata/BrokerKeys.java"))
}

// copiedTopics have two partitions each.
var copiedTopics = map[string]map[string]string{
	"plain":   {"retention.ms": "-1", "max.message.bytes": "50000"},
	"gaps":    {"retention.ms": "-1"},
	"stamped": {"message.timestamp.type": "LogAppendTime"},
	"table":   {"cleanup.policy": "compact", "min.compaction.lag.ms": "9000000000000"},
}

// copySide is a cluster whose records franz-go writes and reads.
type copySide struct {
	addr string
	*mq.Client
}

func copySideAt(t *testing.T, addr string) copySide {
	return copySide{addr, (&harness.KafkaTarget{Seeds: []string{addr}}).Connect(t)}
}

func (s copySide) franz(t *testing.T, opts ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(opts, kgo.SeedBrokers(s.addr), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytes(40_000))...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

func recordsToCopy(topic string, from, n int) (all []*kgo.Record) {
	for i := from; i < from+n; i++ {
		values := [][]byte{nil, {}, fmt.Appendf(nil, "\xff%0200d", i)}
		all = append(all, &kgo.Record{
			Topic: topic, Partition: int32(i % 2), Key: fmt.Append(nil, i), Value: values[i%3], Timestamp: time.UnixMilli(1_600_000_000_000 - int64(i%5*i)),
			Headers: []kgo.RecordHeader{{Key: "h", Value: values[i/3%3]}, {Key: "h", Value: []byte("é")}}[:i%7%3],
		})
	}
	return all
}

// fill creates the topics, with records, gaps and a group.
func (s copySide) fill(t *testing.T) {
	ctx, plain, transactional := harness.Context(t), s.franz(t), s.franz(t, kgo.TransactionalID("x"))
	positions := map[mq.TopicPartition]mq.CommittedOffset{}
	for topic, configs := range copiedTopics {
		require.NoError(t, s.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 2, Configs: configs}))
		require.NoError(t, plain.ProduceSync(ctx, recordsToCopy(topic, 0, 100)...).FirstErr())
		positions[mq.TopicPartition{Topic: topic}] = mq.CommittedOffset{Offset: 20, LeaderEpoch: -1, Metadata: topic}
	}
	for i := range 5 {
		require.NoError(t, transactional.BeginTransaction())
		require.NoError(t, transactional.ProduceSync(ctx, recordsToCopy("gaps", 100+10*i, 10)...).FirstErr())
		require.NoError(t, transactional.EndTransaction(ctx, i%2 == 0))
	}
	_, err := s.DeleteRecords(ctx, "gaps", map[int32]int64{0: 7})
	require.NoError(t, err)
	positions[mq.TopicPartition{Topic: "gaps", Partition: 1}] = mq.CommittedOffset{Offset: 58, LeaderEpoch: -1} // amid aborted records
	require.NoError(t, s.CommitOffsets(ctx, "readers", positions))
}

// contents returns settings by topic, and records by partition: each with whether the group has passed it, and with its offset unless the topic has gaps.
func (s copySide) contents(t *testing.T) map[string][]string {
	ctx, all, left := harness.Context(t), map[string][]string{}, map[mq.TopicPartition]int64{}
	positions, err := s.CommittedOffsets(ctx, "readers")
	require.NoError(t, err)
	for topic := range copiedTopics {
		configs, err := s.DescribeTopicConfigs(ctx, topic)
		require.NoError(t, err)
		for _, c := range configs {
			if c.Source == "DYNAMIC_TOPIC" {
				all[topic] = append(all[topic], c.Name+"="+c.Value)
			}
		}
		slices.Sort(all[topic])
		ends, err := s.ListOffsets(ctx, topic, mq.OffsetLatest)
		require.NoError(t, err)
		for partition, end := range ends {
			left[mq.TopicPartition{Topic: topic, Partition: partition}] = end.Offset
		}
	}
	c := s.franz(t, kgo.ConsumeTopics(slices.Collect(maps.Keys(copiedTopics))...), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(), kgo.FetchMaxWait(50*time.Millisecond))
	defer c.Close()
	for len(left) > 0 {
		fetched := c.PollFetches(ctx)
		require.NoError(t, fetched.Err())
		for _, r := range fetched.Records() {
			tp := mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			if r.Offset+1 == left[tp] {
				delete(left, tp)
			}
			text := fmt.Sprintf("%q %#v %#v %d %t %q", r.Key, r.Value, append([]kgo.RecordHeader{}, r.Headers...), r.Timestamp.UnixMilli(), r.Offset < positions[tp].Offset, positions[tp].Metadata)
			if r.Topic != "gaps" {
				text += fmt.Sprint(" at ", r.Offset)
			}
			if !r.Attrs.IsControl() {
				all[tp.String()] = append(all[tp.String()], text)
			}
		}
	}
	return all
}

func (s copySide) written(ctx context.Context) int64 {
	ends, _ := s.ListOffsets(ctx, "plain", mq.OffsetLatest)
	return ends[0].Offset
}

// copyUnderFire copies while a producer writes to the source, and kills the copier three times. It returns what both sides hold then.
func copyUnderFire(t *testing.T, vivarium string, from, to copySide) map[string][]string {
	dir, producer := t.TempDir(), from.franz(t)
	args := []string{"copy", "--from", from.addr, "--to", to.addr, "--timeout-ms=60000", "--state", filepath.Join(dir, "state")}
	writing, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	writer.Go(func() {
		for i, tick := 1000, time.Tick(20*time.Millisecond); writing.Err() == nil; i += 20 {
			if err := producer.ProduceSync(harness.Context(t), recordsToCopy("plain", i, 20)...).FirstErr(); err != nil {
				t.Error(err)
				return
			}
			<-tick
		}
	})
	for range 3 {
		goal := from.written(t.Context())
		p := harness.StartProgram(t, filepath.Join(dir, "log"), vivarium, append(args, "--follow")...)
		require.Eventually(t, func() bool { return to.written(t.Context()) > goal }, 2*time.Minute, 5*time.Millisecond)
		p.Kill()
		ends, err := to.ListOffsets(t.Context(), "plain", mq.OffsetLatest)
		require.NoError(t, err)
		t.Logf("started at offset %d, killed at %d, with %d and %d copied", goal, from.written(t.Context()), ends[0].Offset, ends[1].Offset)
	}
	stop()
	writer.Wait()
	for _, step := range [][2]string{{"--groups=read.*", `^copied topics=4 partitions=8 records=\d+ positions=5\n$`}, {"--verify", `^verified topics=4 partitions=8 records=\d+ positions=5 removed=0 behind=0\n$`}} {
		var notices strings.Builder // a slow broker causes some
		cmd := exec.CommandContext(t.Context(), vivarium, append(args, step[0])...)
		cmd.Stderr = &notices
		out, err := cmd.Output()
		require.NoError(t, err, "%s%s", out, &notices)
		require.NotContains(t, notices.String(), "still waiting") // copy is at work, not waiting
		require.Regexp(t, step[1], string(out))
		t.Logf("%s", out)
	}
	want := from.contents(t)
	require.Equal(t, want, to.contents(t))
	return want
}

// startBrokerProcess starts vivarium broker on an ensemble.
func startBrokerProcess(t *testing.T, vivarium, zookeeper string) *harness.Program {
	dir := t.TempDir()
	file := filepath.Join(dir, "server.properties")
	text := fmt.Sprintf("broker.id=1\nlisteners=PLAINTEXT://127.0.0.1:0\nlog.dirs=%s/data\nzookeeper.connect=%s\noffsets.topic.replication.factor=1\n", dir, zookeeper)
	text += "log.retention.hours=168\n" // as Apache's default; a copy would otherwise give each topic that week
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return harness.StartProgram(t, filepath.Join(dir, "log"), vivarium, "broker", "-config", file)
}

// Topics go from Apache Kafka to a broker process of ours, which runs on Apache ZooKeeper, and back.
func TestKafkaCopy(t *testing.T) {
	vivarium := harness.BuildCommand(t, harness.Root)
	zookeeper := harness.StartApacheZK(t, 1).Servers[0]
	for _, release := range []string{"4.4.0", "3.9.1", "2.7.1"} {
		t.Run(release, func(t *testing.T) {
			var apache copySide
			switch {
			case testing.Short() && release != "4.4.0":
				t.Skip("another JVM")
			case release == "2.7.1":
				apache = copySideAt(t, harness.StartApacheKafka(t, 1, zookeeper+"/apache").Seeds[0])
				intruder := startBrokerProcess(t, vivarium, zookeeper+"/apache")
				require.False(t, intruder.Serves(t))
				require.Contains(t, intruder.Said(), "holds a cluster of Apache Kafka")
			default:
				apache = copySideAt(t, harness.StartKraftKafka(t, release))
			}
			broker := startBrokerProcess(t, vivarium, zookeeper+"/ours-"+release)
			require.True(t, broker.Serves(t))
			ours := copySideAt(t, strings.TrimPrefix(broker.Line, "ready kafka="))
			apache.fill(t)
			there := copyUnderFire(t, vivarium, apache, ours)
			require.Len(t, there["gaps/0"], 50-7+15)

			require.NoError(t, apache.DeleteGroups(harness.Context(t), "readers"))
			require.NoError(t, apache.DeleteTopics(harness.Context(t), slices.Collect(maps.Keys(copiedTopics))...))
			harness.Eventually(t, "the topics are gone", func() bool {
				left, err := apache.Topics(t.Context())
				return err == nil && !slices.ContainsFunc(left, func(info mq.TopicInfo) bool { return !info.Internal })
			})
			back := copyUnderFire(t, vivarium, ours, apache)
			for name, want := range there {
				require.Equal(t, want, back[name][:len(want)], name)
			}
			broker.Stop(t)
		})
	}
}
