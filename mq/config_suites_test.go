package mq

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// The test suites of other clients start Apache Kafka with these lines.
func TestPropertiesThatKafkaAccepts(t *testing.T) {
	for line, warning := range map[string]string{
		"message.max.bytes=200000000": "socket.request.max.bytes, 104857600",
		"replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector": "",
	} {
		path := filepath.Join(t.TempDir(), "server.properties")
		require.NoError(t, os.WriteFile(path, []byte("zookeeper.connect=localhost:2181\nlisteners=PLAINTEXT://localhost:0\n"+line), 0o600))
		file, err := LoadConfig(path)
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
