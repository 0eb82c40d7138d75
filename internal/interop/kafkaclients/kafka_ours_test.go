package kafkaclients

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestKafkaOnOurs runs mq.Client and third-party clients on our brokers.
func TestKafkaOnOurs(t *testing.T) {
	for name, memory := range map[string]bool{"memory": true, "tcp": false} {
		t.Run(name, func(t *testing.T) {
			tg := harness.StartOurKafka(t, 3, memory)
			runFlows(t, tg, kafkaClientFlows)
			runFlows(t, tg, kafkaThirdParties())
			runFlows(t, tg, kafkaFailoverFlows)
		})
	}
	t.Run("one", func(t *testing.T) { runFlows(t, harness.StartOurKafka(t, 1, true), kafkaClientFlows) })
}

// TestKafkaOnOursWithEnsemble kills a broker and the ensemble's leader together, in memory and on disk.
func TestKafkaOnOursWithEnsemble(t *testing.T) {
	for name, disk := range map[string]bool{"memory": false, "disk": true} {
		t.Run(name, func(t *testing.T) {
			cfg := mq.ClusterConfig{Brokers: 3, Logger: harness.Logger(t)}
			if disk {
				cfg.DataDir = t.TempDir()
			}
			ctx := harness.Context(t)
			c, err := mq.StartCluster(ctx, cfg)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, c.Close()) })
			tg := &harness.KafkaTarget{Name: "ours", Brokers: 3, Replication: 3, Seeds: c.Addrs(), Network: c.Network()}
			w := tg.StartWorkload(t, 6)
			for range 3 {
				w.AwaitAcks(500)
				broker, server := c.Leader(w.Topic, 0), c.Ensemble().Leader()
				require.NoError(t, c.Kill(broker))
				require.NoError(t, c.Ensemble().Kill(server))
				t.Logf("broker %d and server %d killed; the partition took a record again after %v", broker, server, w.AwaitPartition(0))
				require.NoError(t, c.Ensemble().Restart(ctx, server))
				require.NoError(t, c.Restart(ctx, broker))
				w.AwaitISR(tg)
				for p := range int32(6) {
					w.AwaitPartition(p)
				}
			}
			w.Check()
		})
	}
}
