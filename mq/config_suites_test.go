package mq

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// loneBroker returns the minimal server.properties of a single broker.
func loneBroker(t *testing.T) string {
	return "broker.id=0\nzookeeper.connect=localhost:2181\nlisteners=PLAINTEXT://localhost:0\nlog.dirs=" + filepath.ToSlash(t.TempDir()) + "\n"
}

// The test suites of other clients start Apache Kafka with these lines.
func TestPropertiesThatKafkaAccepts(t *testing.T) {
	for line, warning := range map[string]string{
		"message.max.bytes=200000000": "socket.request.max.bytes, 104857600",
		"replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector": "",
	} {
		file, err := fileOf(loneBroker(t) + line)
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
		file, err := fileOf(loneBroker(t) + line)
		require.NoError(t, err)
		cfg, err := file.BrokerConfig()
		require.NoError(t, err)
		cfg.Listeners, cfg.DataDir, cfg.Zookeeper.Servers = nil, "", nil
		cluster, err := StartCluster(t.Context(), ClusterConfig{Brokers: 1, Servers: 1, Broker: cfg})
		require.NoError(t, err)
		defer cluster.Close()
		client, err := cluster.Connect(t.Context())
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CreateTopic(t.Context(), TopicSpec{Name: "t", Partitions: 1}))
		resp, err := client.RoundTrip(t.Context(), 1, &kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t", ConfigNames: []string{"segment.bytes"}},
		}})
		require.NoError(t, err)
		got := resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0]
		require.Equal(t, "1073741824", *got.Value)
		require.Equal(t, want, got.Source)
	}
}
