package kafkaclients

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestShareClients has Apache Kafka's tools and librdkafka take from queues of ours, which have a filter, a delayed message and dead letters.
func TestShareClients(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	tg := harness.StartOurKafka(t, 3, false)
	cl := tg.Connect(t)
	fill := func(t *testing.T, name string) (letters func(int)) {
		ctx, dead := harness.Context(t), "dlq."+name
		require.NoError(t, cl.CreateTopic(ctx, mq.TopicSpec{Name: dead, Configs: map[string]string{"errors.deadletterqueue.group.enable": "true"}}))
		require.NoError(t, cl.AlterGroupConfigs(ctx, name, mq.ConfigChange{Name: "share.auto.offset.reset", Value: "earliest"},
			mq.ConfigChange{Name: "errors.deadletterqueue.topic.name", Value: dead}, mq.ConfigChange{Name: "queue.filter", Value: `{"subjects":["eu"]}`}))
		q, err := cl.NewQueue(mq.QueueConfig{Name: name, Topic: name})
		require.NoError(t, err)
		require.NoError(t, q.Send(ctx, &mq.Message{Subject: "eu", Value: []byte("accept")}, &mq.Message{Subject: "us", Value: []byte("unwanted")},
			&mq.Message{Subject: "eu", Value: []byte("reject")}, &mq.Message{Subject: "eu", Value: []byte("release"), Delay: time.Second}))
		return func(n int) {
			harness.Eventually(t, "the dead letters are there", func() bool {
				ends, _ := cl.ListOffsets(t.Context(), dead, mq.OffsetLatest)
				return ends[0].Offset == int64(n)
			})
		}
	}
	t.Run("tools", func(t *testing.T) {
		jars, letters := harness.KafkaArtifact(t, "kafka-tools", "4.4.0"), fill(t, "java")
		tool := func(class, args string) string {
			return harness.KafkaCommand(t, jars, "org.apache.kafka.tools.consumer."+class, strings.Fields("--bootstrap-server "+tg.Seeds[0]+" --group java "+args)...)
		}
		out := tool("ConsoleShareConsumer", "--topic java --max-messages 3 --reject")
		require.Subset(t, strings.Fields(out), []string{"accept", "reject", "release"})
		letters(3)
		require.Regexp(t, `java\s+java\s+0\s+4\s+0\s`, tool("group.ShareGroupCommand", "--describe"))
		tool("group.ShareGroupCommand", "--reset-offsets --topic java --to-earliest --execute")
		require.Regexp(t, `java\s+java\s+0\s+0\s+4\s`, tool("group.ShareGroupCommand", "--describe"))
		require.Contains(t, tool("group.ShareGroupCommand", "--delete"), "successful")
	})
	t.Run("librdkafka", func(t *testing.T) {
		python, letters := memberOnLibrdkafka(t)[0], fill(t, "c")
		out, err := exec.CommandContext(harness.Context(t), python, "../stories/share.py", tg.Seeds[0], "c", "c", "4").CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Subset(t, strings.Fields(string(out)), []string{"accept/1", "reject/1", "release/1", "release/2"})
		letters(1)
	})
}
