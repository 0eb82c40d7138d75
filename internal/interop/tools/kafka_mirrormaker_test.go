package tools

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// mirroredTopics have two partitions each, and between them settings that came after Kafka 2.8.
var mirroredTopics = map[string]map[string]string{
	"permanent": {
		"retention.ms": "-1", "message.timestamp.after.max.ms": "86400000", "max.decompressed.message.bytes": "100000",
		"remote.storage.enable": "false", "local.retention.ms": "-2", "remote.copy.lag.bytes": "-1",
	},
	"table": {"cleanup.policy": "compact", "min.compaction.lag.ms": "9000000000000", "compression.zstd.level": "5"},
}

// mirrorProperties takes the addresses of Apache's broker and ours. Apache's has a second alias, back, because
// MirrorMaker does not return a topic to the alias that it came from.
const mirrorProperties = `clusters=apache,ours,back
apache.bootstrap.servers=%[1]s
ours.bootstrap.servers=%[2]s
back.bootstrap.servers=%[1]s
apache->ours.enabled=true
apache->ours.topics=permanent,table
ours->back.enabled=true
ours->back.topics=apache[.]permanent,apache[.]table
groups=readers
emit.heartbeats.enabled=false
sync.group.offsets.enabled=true
offset.lag.max=0
offset.flush.interval.ms=1000
refresh.topics.interval.seconds=1
refresh.groups.interval.seconds=1
emit.checkpoints.interval.seconds=1
sync.group.offsets.interval.seconds=1
sync.topic.configs.interval.seconds=1
replication.factor=1
checkpoints.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
offset.storage.partitions=1
status.storage.partitions=1
plugin.discovery=service_load
`

// mirrorPatience is how long MirrorMaker may take for one step, its start included.
const mirrorPatience = 3 * time.Minute

func startMirrorMaker(t *testing.T, jars string, apache, ours copySide) {
	dir := t.TempDir()
	file := filepath.Join(dir, "mm2.properties")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, mirrorProperties, apache.addr, ours.addr), 0o600))
	harness.StartProgram(t, filepath.Join(dir, "log"), "java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", filepath.Join(jars, "*"), "org.apache.kafka.connect.mirror.MirrorMaker", file)
}

// mirrorState is what a cluster has of the mirrored topics, under their original names.
type mirrorState struct {
	Settings        map[string]map[string]string
	Ends, Positions map[mq.TopicPartition]int64
}

// mirrorState describes the topics with a prefix. It leaves out what the cluster does not have yet.
func (s copySide) mirrorState(t *testing.T, prefix string) mirrorState {
	state := mirrorState{map[string]map[string]string{}, map[mq.TopicPartition]int64{}, map[mq.TopicPartition]int64{}}
	ctx := harness.Context(t)
	positions, _ := s.CommittedOffsets(ctx, "readers")
	for topic := range mirroredTopics {
		configs, err := s.DescribeTopicConfigs(ctx, prefix+topic)
		if err != nil {
			continue
		}
		state.Settings[topic] = map[string]string{}
		for _, c := range configs {
			if c.Source == "DYNAMIC_TOPIC" {
				state.Settings[topic][c.Name] = c.Value
			}
		}
		ends, _ := s.ListOffsets(ctx, prefix+topic, mq.OffsetLatest)
		for partition, end := range ends {
			tp := mq.TopicPartition{Topic: topic, Partition: partition}
			state.Ends[tp], state.Positions[tp] = end.Offset, positions[mq.TopicPartition{Topic: prefix + topic, Partition: partition}].Offset
		}
	}
	return state
}

// mirroredRecords reads n records of the topics with a prefix, and returns them by original topic and partition.
func (s copySide) mirroredRecords(t *testing.T, prefix string, n int) map[string][]string {
	c := s.franz(t, kgo.ConsumeTopics(prefix+"permanent", prefix+"table"), kgo.FetchMaxWait(50*time.Millisecond))
	ctx, all := harness.Context(t), map[string][]string{}
	for n > 0 {
		fetched := c.PollFetches(ctx)
		require.NoError(t, fetched.Err())
		for _, r := range fetched.Records() {
			at := fmt.Sprint(strings.TrimPrefix(r.Topic, prefix), "/", r.Partition)
			all[at] = append(all[at], fmt.Sprintf("%d %q %#v %#v %d", r.Offset, r.Key, r.Value, append([]kgo.RecordHeader{}, r.Headers...), r.Timestamp.UnixMilli()))
			n--
		}
	}
	return all
}

// MirrorMaker 2 copies topics from Apache Kafka to our brokers, and from there back. Both copies get the records, the
// settings and the positions of a group, and follow later changes.
func TestKafkaMirrorMaker(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	const mirror = `<dependency><groupId>org.apache.kafka</groupId><artifactId>connect-mirror</artifactId><version>2.7.1</version></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>connect-runtime</artifactId><version>2.7.1</version></dependency></dependencies>`
	jars := harness.MavenJars(t, "kafka-mirror-"+newKafka, strings.ReplaceAll(strings.Replace(harness.KafkaPOM, "</dependencies>", mirror, 1), "2.7.1", newKafka))
	apache := copySideAt(t, harness.StartKraftKafka(t, newKafka))
	ours := copySideAt(t, harness.StartOurKafka(t, 3, false, func(c *mq.ClusterConfig) {
		c.Broker.AutoCreateTopicsEnable, c.Broker.ZookeeperSessionTimeout = true, harness.KafkaSession(1)
	}).Seeds[0])
	copies := map[string]copySide{"apache.": ours, "ours.apache.": apache}

	want := mirrorState{map[string]map[string]string{}, map[mq.TopicPartition]int64{}, map[mq.TopicPartition]int64{}}
	producer, written := apache.franz(t), 0
	write := func(topic string, n int) {
		records := recordsToCopy(topic, written, n)
		require.NoError(t, producer.ProduceSync(harness.Context(t), records...).FirstErr())
		for _, r := range records {
			want.Ends[mq.TopicPartition{Topic: topic, Partition: r.Partition}]++
		}
		written += n
	}
	awaitCopies := func() {
		for prefix, side := range copies {
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				assert.Equal(c, want, side.mirrorState(t, prefix))
			}, mirrorPatience, 250*time.Millisecond, "the topics %s*", prefix)
		}
	}
	// MirrorMaker translates a position exactly only near the end of a partition, so the group commits there.
	commitEnds := func() {
		offsets := map[mq.TopicPartition]mq.CommittedOffset{}
		for tp, end := range want.Ends {
			offsets[tp], want.Positions[tp] = mq.CommittedOffset{Offset: end, LeaderEpoch: -1}, end
		}
		require.NoError(t, apache.CommitOffsets(harness.Context(t), "readers", offsets))
	}

	for topic, settings := range mirroredTopics {
		require.NoError(t, apache.CreateTopic(harness.Context(t), mq.TopicSpec{Name: topic, Partitions: 2, Configs: settings}))
		want.Settings[topic] = maps.Clone(settings)
		write(topic, 101)
	}
	commitEnds()
	startMirrorMaker(t, jars, apache, ours)
	awaitCopies()

	require.NoError(t, apache.AlterTopicConfigs(harness.Context(t), "table",
		mq.ConfigChange{Name: "compression.lz4.level", Value: "4"}, mq.ConfigChange{Name: "compression.zstd.level", Delete: true}))
	want.Settings["table"]["compression.lz4.level"] = "4"
	delete(want.Settings["table"], "compression.zstd.level")
	write("permanent", 50)
	commitEnds()
	awaitCopies()

	records := apache.mirroredRecords(t, "", written)
	require.Len(t, records, 4)
	for prefix, side := range copies {
		require.Equal(t, records, side.mirroredRecords(t, prefix, written), prefix)
	}
}
