package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// upgradeBrokersThroughOutages stops all brokers three times in the middle of a roll. Each time one starts alone.
func upgradeBrokersThroughOutages(t *testing.T, old, now build) {
	c := startBrokers(t, old)
	first, second, third := c.members[0], c.members[1], c.members[2]
	cl := c.Connect(t)
	pair := mq.TopicSpec{Name: "pair", Assignment: [][]int32{{1, 2}}, Configs: map[string]string{"min.insync.replicas": "2"}}
	require.NoError(t, cl.CreateTopic(harness.Context(t), pair))
	producer, err := cl.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, producer.SendSync(harness.Context(t), &mq.Record{Topic: "pair", Value: []byte("kept")}))

	load := c.StartWorkload(t, upgradePartitions)
	c.goesOn(load)
	first.Stop(t)
	c.start(now, first)
	c.goesOn(load)
	c.check(load)
	before := stateOf(t, cl, load.Topic).records
	requireWhole := func() {
		load.AwaitISR(c.KafkaTarget)
		require.Equal(t, before, stateOf(t, c.Connect(t), load.Topic).records)
	}

	// Today's broker waits, until a broker of the release is its second replica.
	c.stopAll()
	c.start(now, first)
	c.awaitLine(first, "until a second replica runs", load.Topic)
	c.start(old, second)
	c.awaitLeader(load.Topic)
	c.start(old, third)
	requireWhole()

	// A controller of the release can end that wait.
	c.stopAll()
	c.start(old, third)
	c.start(now, first)
	c.awaitLine(first, "until a second replica runs", "pair")
	require.NoError(t, c.Connect(t).ElectLeaders(harness.Context(t), mq.ElectUnclean, mq.TopicPartition{Topic: "pair"}))
	c.awaitLeader("pair")
	c.start(old, second)
	requireWhole()

	// A broker of the release leads alone, and the roll ends with the state that it has left.
	for _, m := range []*brokerProcess{first, third, second} {
		m.Stop(t)
	}
	c.start(old, second)
	c.awaitLeader(load.Topic)
	second.Stop(t)
	c.start(now, c.members...)
	requireWhole()
	require.Len(t, stateOf(t, c.Connect(t), "pair").records, 1)

	after := c.StartWorkload(t, upgradePartitions)
	c.goesOn(after)
	c.check(after)
}

// stopAll stops the brokers, the first one last.
func (c *brokerCluster) stopAll() {
	for _, m := range slices.Backward(c.members) {
		m.Stop(c.t)
	}
}

// awaitLine waits until a broker logs a message about a topic, from now on.
func (c *brokerCluster) awaitLine(m *brokerProcess, message, topic string) {
	c.t.Helper()
	logged := func() string {
		text, err := os.ReadFile(filepath.Join(m.dir, "log"))
		require.NoError(c.t, err)
		return string(text)
	}
	earlier := len(logged())
	harness.Eventually(c.t, fmt.Sprintf("broker %d logs %q", m.id, message), func() bool {
		return slices.ContainsFunc(strings.Split(logged()[earlier:], "\n"), func(line string) bool {
			return strings.Contains(line, message) && strings.Contains(line, "topic="+topic+" ")
		})
	})
}

// awaitLeader waits until each partition of a topic has a leader.
func (c *brokerCluster) awaitLeader(topic string) {
	c.t.Helper()
	cl := c.Connect(c.t)
	harness.Eventually(c.t, topic+" has its leaders", func() bool {
		info, err := cl.DescribeTopic(harness.Context(c.t), topic)
		return err == nil && !slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool { return p.Leader < 0 })
	})
}
