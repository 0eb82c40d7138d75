package kafkaclients

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// TestKafkaOnOursOnApacheZookeeper runs our brokers on Apache ZooKeeper, and kills one of each together: what was acknowledged is
// read back, in its place and once, by clients that go on all the time.
func TestKafkaOnOursOnApacheZookeeper(t *testing.T) {
	z := harness.StartApacheZK(t, 3)
	tg := harness.StartOurKafka(t, 3, false, func(c *mq.ClusterConfig) { c.Zookeeper = zk.ClientConfig{Servers: z.Servers} })
	tg.Name = "ours on Apache ZooKeeper"
	runFlows(t, tg, kafkaFailoverFlows)
	t.Run("servers too", func(t *testing.T) {
		w := tg.StartWorkload(t, 3)
		for i := range 3 {
			w.AwaitAcks(300)
			z.Kill(i)
			tg.Kill(t, int32(i+1))
			t.Logf("broker %d and server %d killed; a partition took a record again after %v", i+1, i+1, w.AwaitPartition(0))
			z.Restart(t, i)
			tg.Restart(t, int32(i+1))
			w.AwaitISR(tg)
			for p := range int32(3) {
				w.AwaitPartition(p)
			}
		}
		w.Check()
	})
}
