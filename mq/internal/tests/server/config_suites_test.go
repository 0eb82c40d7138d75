//go:build integration

package server_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func deref(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// loneBroker returns the minimal server.properties of a single broker.
func loneBroker(t *testing.T) string {
	return "broker.id=0\nzookeeper.connect=localhost:2181\nlisteners=PLAINTEXT://localhost:0\nlog.dirs=" + filepath.ToSlash(t.TempDir()) + "\n"
}

// The test suites of other clients start Apache Kafka with these lines.
func TestPropertiesThatKafkaAccepts(t *testing.T) {
	for line, warning := range map[string]string{
		"message.max.bytes=200000000":                                                     "socket.request.max.bytes, 104857600",
		"group.consumer.migration.policy=disabled":                                        "in both directions",
		"group.consumer.assignors=range":                                                  "has no effect",
		"group.consumer.min.session.timeout.ms=45000":                                     "",
		"replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector": "",
	} {
		file, err := harness.FileOf(loneBroker(t) + line)
		require.NoError(t, err)
		cfg, err := file.BrokerConfig()
		require.NoError(t, err)
		require.NoError(t, cfg.Validate())
		if warning == "" {
			require.Empty(t, file.Warnings)
			continue
		}
		require.Len(t, file.Warnings, 1)
		require.Contains(t, file.Warnings[0], warning)
	}
}

// DescribeConfigs reports Kafka's defaults as defaults if a file does not set them, although Config has other defaults.
// This matters because tools show, compare and copy every value that is not a default.
func TestSourcesOfAFile(t *testing.T) {
	for line, want := range map[string]kmsg.ConfigSource{
		"": kmsg.ConfigSourceDefaultConfig, "log.segment.bytes=1073741824": kmsg.ConfigSourceStaticBrokerConfig,
	} {
		file, err := harness.FileOf(loneBroker(t) + line)
		require.NoError(t, err)
		cfg, err := file.BrokerConfig()
		require.NoError(t, err)
		cfg.Listeners, cfg.DataDir, cfg.Zookeeper.Servers = nil, "", nil
		cluster, err := mq.StartCluster(t.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: cfg})
		require.NoError(t, err)
		defer cluster.Close()
		client, err := cluster.Connect(t.Context())
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Partitions: 1}))
		resp, err := client.RoundTrip(t.Context(), 1, &kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t", ConfigNames: []string{"segment.bytes"}},
		}})
		require.NoError(t, err)
		got := resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0]
		require.Equal(t, "1073741824", *got.Value)
		require.Equal(t, want, got.Source)
	}
}

// describedFile starts a broker with a configuration, and returns each of its configs as its value and its synonyms.
func describedFile(t *testing.T, cfg mq.Config) map[string]string {
	all := map[string]string{}
	cfg.Listeners, cfg.DataDir, cfg.Zookeeper.Servers = nil, "", nil
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: cfg}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		resp, err := client.RoundTrip(ctx, 1, &kmsg.DescribeConfigsRequest{Version: 4, IncludeSynonyms: true, Resources: []kmsg.DescribeConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1"},
		}})
		require.NoError(t, err)
		for _, c := range resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs {
			require.NotContains(t, all, c.Name)
			require.Equal(t, c.IsSensitive, c.Value == nil, c.Name)
			all[c.Name] = deref(c.Value)
			for _, s := range c.ConfigSynonyms {
				all[c.Name] += fmt.Sprintf(" | %s %s=%s", strings.TrimSuffix(s.Source.String(), "_CONFIG"), s.Name, deref(s.Value))
			}
		}
	})
	return all
}

func TestFileIsShownAsWritten(t *testing.T) {
	const shown = `log.retention.hours=720
log.roll.hours=24
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=4
num.partitions=1
connections.max.idle.ms=-1
log.retention.bytes=0
num.io.threads=8
quota.window.num=5
listener.name.plaintext.connections.max.reauth.ms=7
`
	const secrets = "ssl.key.password=s3cret\nvendor.token=s3cret\nMIIs3cret\n"
	for _, load := range []func(*mq.FileConfig) (mq.Config, error){(*mq.FileConfig).BrokerConfig, (*mq.FileConfig).SharedConfig} {
		file, err := harness.FileOf(loneBroker(t) + shown + secrets + "max.connections=50")
		require.NoError(t, err)
		cfg, err := load(file)
		require.NoError(t, err)
		cfg.MaxConnections = 60
		all := describedFile(t, cfg)
		for line := range strings.FieldsSeq(shown) {
			key, value, _ := strings.Cut(line, "=")
			require.Contains(t, all[key], value+" | STATIC_BROKER "+line, key)
		}
		for key, want := range map[string]string{
			"log.retention.ms":          "2592000000 | STATIC_BROKER log.retention.hours=720 | DEFAULT log.retention.hours=168",
			"auto.create.topics.enable": "true | DEFAULT auto.create.topics.enable=true",
			"ssl.key.password":          " | STATIC_BROKER ssl.key.password=",
			"vendor.token":              " | STATIC_BROKER vendor.token=",
		} {
			require.Equal(t, want, all[key], key)
		}
		require.NotContains(t, all["zookeeper.connection.timeout.ms"], "STATIC", "the file does not set it")
		require.Contains(t, all["max.connections"], "60 | STATIC_BROKER max.connections=60", "the program has changed it")
		require.Contains(t, all["broker.id"], "1 | STATIC_BROKER broker.id=1", "the cluster has changed it")
		require.NotContains(t, fmt.Sprint(all), "s3cret")
	}
}
