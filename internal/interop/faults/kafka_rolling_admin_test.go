package faults

import (
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// placeInRacks creates a topic on four brokers, of which 1 and 4 share a rack.
func (l *roundLoad) placeInRacks(cl *mq.Client) {
	t := l.t
	l.do("a topic across racks", func() {
		require.NoError(t, cl.CreateTopic(harness.Context(t), mq.TopicSpec{Name: "racks", Partitions: 8, Replicas: 3}))
	})
	info, err := cl.DescribeTopic(harness.Context(t), "racks")
	require.NoError(t, err)
	for _, p := range info.Partitions {
		require.Subset(t, p.Replicas, []int32{2, 3})
	}
	require.True(t, slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool { return slices.Contains(p.Replicas, 4) }))
}

// throttleAndCancel moves a partition of each topic of the load to broker 4 at a byte a second, calls them back, and moves them without a throttle.
func (l *roundLoad) throttleAndCancel(cl *mq.Client) {
	t, moves := l.t, map[mq.TopicPartition][]int32{}
	setRate := func(rate string) {
		require.NoError(t, cl.AlterBrokerConfigs(harness.Context(t), 4, mq.ConfigChange{Name: "follower.replication.throttled.rate", Value: rate}))
	}
	moving := func() map[mq.TopicPartition]mq.Reassignment {
		under, err := cl.Reassignments(harness.Context(t))
		require.NoError(t, err)
		return under
	}
	l.do("a throttle", func() {
		setRate("1")
		for _, topic := range l.topics {
			require.NoError(t, cl.AlterTopicConfigs(harness.Context(t), topic, mq.ConfigChange{Name: "follower.replication.throttled.replicas", Value: "*"}))
			moves[mq.TopicPartition{Topic: topic}] = []int32{4, 2, 3}
		}
	})
	l.do("throttled moves", func() { require.NoError(t, cl.Reassign(harness.Context(t), moves)) })
	l.do("their cancellation", func() {
		back := map[mq.TopicPartition][]int32{}
		for p := range moving() {
			back[p] = nil
		}
		require.Len(t, back, len(moves), "the throttle holds them")
		require.NoError(t, cl.Reassign(harness.Context(t), back))
	})
	for p := range moves {
		info, err := cl.DescribeTopic(harness.Context(t), p.Topic)
		require.NoError(t, err)
		require.ElementsMatch(t, []int32{1, 2, 3}, info.Partitions[0].Replicas)
	}
	l.do("moves whose throttle is lifted", func() {
		require.NoError(t, cl.Reassign(harness.Context(t), moves))
		setRate("1000000000")
		harness.Eventually(t, "the moves end", func() bool { return len(moving()) == 0 })
	})
}

// electUncleanly gives a partition to a replica that lacks a record, while a producer waits for it. Broker 1 is stopped and started, and then broker 4:
// they share no partition of the load.
func (l *roundLoad) electUncleanly(cl *mq.Client, side *harness.KafkaSide) {
	t, lossy := l.t, mq.TopicPartition{Topic: "lossy"}
	require.NoError(t, cl.CreateTopic(harness.Context(t), mq.TopicSpec{Name: lossy.Topic, Assignment: [][]int32{{4, 1}}, Configs: map[string]string{"min.insync.replicas": "1"}}))
	p, err := cl.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	send := func(value string) error {
		return p.SendSync(t.Context(), &mq.Record{Topic: lossy.Topic, Value: []byte(value)})
	}
	require.NoError(t, send("kept"))
	l.do("the stop of a follower", func() { side.Stop(1) })
	require.NoError(t, send("lost"))
	l.do("the stop of the last replica in sync", func() { side.Stop(4) })
	waiting := make(chan error, 1)
	go func() { waiting <- send("waited") }()
	l.do("the follower's return", func() { side.Start(1) })
	require.Empty(t, waiting, "there is no leader without the operator's word")
	l.do("an unclean election", func() { require.NoError(t, cl.ElectLeaders(harness.Context(t), mq.ElectUnclean, lossy)) })
	require.NoError(t, <-waiting)
	l.do("the former leader's return", func() {
		side.Start(4)
		(&harness.KafkaTarget{}).AwaitInSync(t, cl, append([]string{lossy.Topic}, l.topics...)...)
		harness.Eventually(t, "it leads again", func() bool { return cl.ElectLeaders(harness.Context(t), mq.ElectPreferred, lossy) == nil })
	})
	c, err := cl.NewConsumer(harness.FromTopic(lossy.Topic))
	require.NoError(t, err)
	defer c.Close()
	var values []string
	for r, err := range c.Records(harness.Context(t)) {
		require.NoError(t, err)
		if values = append(values, string(r.Value)); len(values) == 2 {
			break
		}
	}
	require.Equal(t, []string{"kept", "waited"}, values)
}
