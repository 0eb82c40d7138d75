package kafkaclients

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// TestKafkaOnApache runs mq.Client and third-party clients on Apache Kafka: what the flows expect is what Apache Kafka does.
func TestKafkaOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts four JVMs")
	}
	harness.KafkaJars(t)
	zookeeper := harness.StartApacheZK(t, 1)
	tg := harness.StartApacheKafka(t, 3, zookeeper.Servers[0]+"/kafka")
	runFlows(t, tg, kafkaClientFlows)
	runFlows(t, tg, kafkaThirdParties())
	runFlows(t, tg, kafkaFailoverFlows)
}
