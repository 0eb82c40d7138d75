package kafkaclients

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// kafkaFailoverFlows kill brokers; they need a target that can and that replicates.
var kafkaFailoverFlows = []kafkaFlow{
	{name: "failover", run: flowFailover},
	{name: "rolling", run: flowRolling},
	{name: "broker down at the start", run: flowBrokerDown},
}

// flowBrokerDown has consumers begin while the only replica of a partition is down: they give the records of the others, and go on when it is back.
func flowBrokerDown(t *testing.T, tg *harness.KafkaTarget) {
	ctx := harness.Context(t)
	alone := *tg
	alone.Replication = 1
	cl := tg.Connect(t)
	topic := alone.Topic(t, cl, tg.Brokers)
	p, err := cl.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	for i := range tg.Brokers {
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: topic, Partition: int32(i)}, &mq.Record{Topic: topic, Partition: int32(i)}))
	}
	info, err := cl.DescribeTopic(ctx, topic)
	require.NoError(t, err)
	down := info.Partitions[0].Leader
	tg.Kill(t, down)
	all := make(map[mq.TopicPartition]int64)
	for i := range tg.Brokers {
		all[mq.TopicPartition{Topic: topic, Partition: int32(i)}] = 1
	}
	fresh := tg.Connect(t)
	var consumers []*mq.Consumer
	for _, cfg := range []mq.ConsumerConfig{{Partitions: all}, {Topics: []string{topic}}} {
		c, err := fresh.NewConsumer(cfg)
		require.NoError(t, err)
		defer c.Close()
		consumers = append(consumers, c)
	}
	for i, c := range consumers {
		for _, r := range harness.ReadN(t, c, (tg.Brokers-1)*(i+1)) {
			require.NotZero(t, r.Partition)
		}
	}
	tg.Restart(t, down)
	for i, c := range consumers {
		for _, r := range harness.ReadN(t, c, i+1) {
			require.Zero(t, r.Partition)
		}
	}
}

// flowFailover kills the leader of a partition in the middle of everything, and brings it back.
func flowFailover(t *testing.T, tg *harness.KafkaTarget) {
	if tg.Kill == nil {
		t.Skip("this target cannot kill brokers")
	}
	w := tg.StartWorkload(t, 3)
	w.AwaitAcks(500)
	info, err := w.Cl.DescribeTopic(harness.Context(t), w.Topic)
	require.NoError(t, err)
	leader := info.Partitions[0].Leader
	tg.Kill(t, leader)
	t.Logf("broker %d killed; its partition took a record again after %v", leader, w.AwaitPartition(0).Round(time.Millisecond))
	w.AwaitAcks(500)
	tg.Restart(t, leader)
	w.AwaitAcks(500)
	w.AwaitISR(tg)
	w.Check()
}

// flowRolling kills and restarts every broker once.
func flowRolling(t *testing.T, tg *harness.KafkaTarget) {
	if tg.Kill == nil {
		t.Skip("this target cannot kill brokers")
	}
	w := tg.StartWorkload(t, 3)
	for id := int32(1); id <= int32(tg.Brokers); id++ {
		w.AwaitAcks(300)
		tg.Kill(t, id)
		w.AwaitAcks(300)
		tg.Restart(t, id)
		w.AwaitISR(tg)
	}
	w.Check()
}
