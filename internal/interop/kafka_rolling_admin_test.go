package interop

import (
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// placeInRacks creates a topic on four brokers, of which 1 and 4 share a rack.
func (l *roundLoad) placeInRacks(cl *mq.Client) {
	t := l.t
	l.do("a topic across racks", func() {
		require.NoError(t, cl.CreateTopic(testContext(t), mq.TopicSpec{Name: "racks", Partitions: 8, Replicas: 3}))
	})
	info, err := cl.DescribeTopic(testContext(t), "racks")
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
		require.NoError(t, cl.AlterBrokerConfigs(testContext(t), 4, mq.ConfigChange{Name: "follower.replication.throttled.rate", Value: rate}))
	}
	moving := func() map[mq.TopicPartition]mq.Reassignment {
		under, err := cl.Reassignments(testContext(t))
		require.NoError(t, err)
		return under
	}
	l.do("a throttle", func() {
		setRate("1")
		for _, topic := range l.topics {
			require.NoError(t, cl.AlterTopicConfigs(testContext(t), topic, mq.ConfigChange{Name: "follower.replication.throttled.replicas", Value: "*"}))
			moves[mq.TopicPartition{Topic: topic}] = []int32{4, 2, 3}
		}
	})
	l.do("throttled moves", func() { require.NoError(t, cl.Reassign(testContext(t), moves)) })
	l.do("their cancellation", func() {
		back := map[mq.TopicPartition][]int32{}
		for p := range moving() {
			back[p] = nil
		}
		require.Len(t, back, len(moves), "the throttle holds them")
		require.NoError(t, cl.Reassign(testContext(t), back))
	})
	for p := range moves {
		info, err := cl.DescribeTopic(testContext(t), p.Topic)
		require.NoError(t, err)
		require.ElementsMatch(t, []int32{1, 2, 3}, info.Partitions[0].Replicas)
	}
	l.do("moves whose throttle is lifted", func() {
		require.NoError(t, cl.Reassign(testContext(t), moves))
		setRate("1000000000")
		eventually(t, "the moves end", func() bool { return len(moving()) == 0 })
	})
}

// electUncleanly gives a partition to a replica that lacks a record, while a producer waits for it. Broker 1 is stopped and started, and then broker 4:
// they share no partition of the load.
func (l *roundLoad) electUncleanly(cl *mq.Client, side *kafkaSide) {
	t, lossy := l.t, mq.TopicPartition{Topic: "lossy"}
	require.NoError(t, cl.CreateTopic(testContext(t), mq.TopicSpec{Name: lossy.Topic, Assignment: [][]int32{{4, 1}}, Configs: map[string]string{"min.insync.replicas": "1"}}))
	p, err := cl.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	send := func(value string) error {
		return p.SendSync(t.Context(), &mq.Record{Topic: lossy.Topic, Value: []byte(value)})
	}
	require.NoError(t, send("kept"))
	l.do("the stop of a follower", func() { side.stop(1) })
	require.NoError(t, send("lost"))
	l.do("the stop of the last replica in sync", func() { side.stop(4) })
	waiting := make(chan error, 1)
	go func() { waiting <- send("waited") }()
	l.do("the follower's return", func() { side.start(1) })
	require.Empty(t, waiting, "there is no leader without the operator's word")
	l.do("an unclean election", func() { require.NoError(t, cl.ElectLeaders(testContext(t), mq.ElectUnclean, lossy)) })
	require.NoError(t, <-waiting)
	l.do("the former leader's return", func() {
		side.start(4)
		(&kafkaTarget{}).awaitInSync(t, cl, append([]string{lossy.Topic}, l.topics...)...)
		eventually(t, "it leads again", func() bool { return cl.ElectLeaders(testContext(t), mq.ElectPreferred, lossy) == nil })
	})
	c, err := cl.NewConsumer(fromTopic(lossy.Topic))
	require.NoError(t, err)
	defer c.Close()
	var values []string
	for r, err := range c.Records(testContext(t)) {
		require.NoError(t, err)
		if values = append(values, string(r.Value)); len(values) == 2 {
			break
		}
	}
	require.Equal(t, []string{"kept", "waited"}, values)
}
