package tools

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// TestKafkaConfigsOnOurs has Apache Kafka's own command tell brokers of ours what kafka-configs.sh is for.
func TestKafkaConfigsOnOurs(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	jars := harness.MavenJars(t, "kafka-3.9.1", strings.ReplaceAll(harness.KafkaPOM, "2.7.1", "3.9.1"))
	tg := harness.StartOurKafka(t, 2, false)
	configs := func(args ...string) string {
		return harness.KafkaCommand(t, jars, "kafka.admin.ConfigCommand", append([]string{"--bootstrap-server", strings.Join(tg.Seeds, ","), "--entity-type", "brokers"}, args...)...)
	}
	configs("--entity-default", "--alter", "--add-config", "log.retention.ms=3600000,min.insync.replicas=1")
	configs("--entity-name", "2", "--alter", "--add-config", "log.retention.ms=7200000")
	require.Contains(t, configs("--entity-name", "2", "--describe"), "log.retention.ms=7200000 sensitive=false synonyms={"+
		"DYNAMIC_BROKER_CONFIG:log.retention.ms=7200000, DYNAMIC_DEFAULT_BROKER_CONFIG:log.retention.ms=3600000, DEFAULT_CONFIG:log.retention.hours=168}")
	configs("--entity-default", "--alter", "--delete-config", "log.retention.ms")
	out := configs("--entity-default", "--describe")
	require.Contains(t, out, "min.insync.replicas=1")
	require.NotContains(t, out, "log.retention.ms")
}
