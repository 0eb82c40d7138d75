package tools

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// newKafka is the release whose topic and group configs our brokers accept.
const newKafka = "4.4.0"

// probes are tried as the value of every key. They lie on both sides of the bounds that Kafka has.
var probes = append(strings.Fields(`-131073 -131072 -3 -2 -1 0 1 2 9 10 17 18 22 23 100 4000 5000 15000 45000 60000 1048576
	2147483639 2147483640 2147483647 9223372036854775807 0.5 true false TRUE compact compact,delete zstd LogAppendTime
	earliest by_duration:PT1H read_committed * 0:1 sticky zone,rack`), "")

// refusedOnPurpose are the values that Apache Kafka accepts and our brokers do not.
var refusedOnPurpose = []string{
	// No request could carry such a batch.
	"max.message.bytes=2147483639", "max.message.bytes=2147483640",
	// No topic can have such a name.
	deadLetters + "=compact,delete", deadLetters + "=by_duration:PT1H", deadLetters + "=*", deadLetters + "=0:1", deadLetters + "=zone,rack",
}

const deadLetters = "errors.deadletterqueue.topic.name"

// otherDefaults are the keys whose defaults differ on purpose, or because the harness configures Apache's broker.
var otherDefaults = []string{"flush.messages", "segment.bytes", "message.timestamp.after.max.ms", "consumer.assignment.interval.ms", "consumer.assignor.offload.enable"}

// accepts reports whether broker 1 would set the key of topic or group "x" to the value.
func accepts(ctx context.Context, t *testing.T, c *mq.Client, kind kmsg.ConfigResourceType, key, value string) bool {
	resp, err := c.RoundTrip(ctx, 1, &kmsg.IncrementalAlterConfigsRequest{Version: 1, ValidateOnly: true, Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kind, ResourceName: "x", Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: key, Value: &value}},
	}}})
	require.NoError(t, err)
	return resp.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode == 0
}

// listedKeys returns the type and the default of each key that broker 1 lists for topic or group "x".
func listedKeys(t *testing.T, c *mq.Client, kind kmsg.ConfigResourceType) map[string]string {
	resp, err := c.RoundTrip(harness.Context(t), 1, &kmsg.DescribeConfigsRequest{
		Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: "x"}},
	})
	require.NoError(t, err)
	keys := map[string]string{}
	for _, e := range resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs {
		keys[e.Name] = e.ConfigType.String() + " "
		if e.Value != nil && !slices.Contains(otherDefaults, e.Name) {
			keys[e.Name] += *e.Value
		}
	}
	require.NotEmpty(t, keys)
	return keys
}

// Our brokers list every topic and group config of Apache Kafka with its type and default, and accept the values that it
// accepts.
func TestKafkaTopicAndGroupKeys(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	jars := harness.MavenJars(t, "kafka-"+newKafka, strings.ReplaceAll(harness.KafkaPOM, "2.7.1", newKafka))
	listed := harness.KafkaCommand(t, jars, "testdata/ConfigKeys.java")
	apache := copySideAt(t, harness.StartKraftKafkasAs(t, newKafka, 1, true).Addrs[0]).Client
	ours := copySideAt(t, harness.StartDiffBrokers(t, 1).Addrs[0]).Client
	for _, c := range []*mq.Client{apache, ours} {
		require.NoError(t, c.CreateTopic(harness.Context(t), mq.TopicSpec{Name: "x", Partitions: 1}))
		harness.Eventually(t, "the topic is known", func() bool {
			_, err := c.DescribeTopicConfigs(t.Context(), "x")
			return err == nil
		})
	}
	for word, kind := range map[string]kmsg.ConfigResourceType{"topic ": kmsg.ConfigResourceTypeTopic, "group ": kmsg.ConfigResourceTypeGroupConfig} {
		ourKeys := listedKeys(t, ours, kind)
		for key, want := range listedKeys(t, apache, kind) {
			require.Contains(t, listed, word+key+"\n")
			assert.Equal(t, want, ourKeys[key], "the type and the default of %s", key)
		}
		for line := range strings.Lines(listed) {
			key, ok := strings.CutPrefix(strings.TrimSpace(line), word)
			if !ok {
				continue
			}
			ctx, valid := harness.Context(t), 0
			for _, value := range probes {
				if accepts(ctx, t, apache, kind, key, value) {
					valid++
					assert.Equal(t, !slices.Contains(refusedOnPurpose, key+"="+value), accepts(ctx, t, ours, kind, key, value), "%s=%s", key, value)
				}
			}
			assert.NotZero(t, valid, "no probe is a valid value of %s", key)
		}
	}
}
