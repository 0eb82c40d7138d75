package harness

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// ClockTest is a cluster whose brokers have clocks that the test sets.
type ClockTest struct {
	*QueueTest
	Clocks clock.Machines
	Logs   *testlog.Buffer
}

// Processes gives each of n brokers a clock of its own.
func Processes(n int64) clock.Machines {
	all := clock.Machines{}
	for id := range n {
		all[id+1] = clock.NewMachine()
	}
	return all
}

// WithClocks runs fn in a synctest bubble with one broker for each clock.
func WithClocks(t *testing.T, clocks clock.Machines, fn func(t *ClockTest)) {
	WithDistantClocks(t, clocks, 0, fn)
}

// WithDistantClocks is WithClocks with a latency between brokers 1 and 3.
func WithDistantClocks(t *testing.T, clocks clock.Machines, latency time.Duration, fn func(t *ClockTest)) {
	InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		log := new(testlog.Buffer)
		memnet.Attach(memnet.Of(network), clocks)
		memnet.Of(network).EnableIdleMode()
		memnet.Of(network).Delay("mq-1", "mq-3", latency)
		cluster := StartCluster(ctx, t, mq.ClusterConfig{Brokers: len(clocks), Servers: 1, Network: network, Logger: log.Logger(), Broker: mq.Config{
			LogRetention: 7 * 24 * time.Hour, LogRetentionCheckInterval: time.Second, OffsetsTopicNumPartitions: 1, TxnTopicNumPartitions: 1,
			Properties: map[string]string{"offsets.retention.check.interval.ms": "1000"},
		}})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		fn(&ClockTest{&QueueTest{t, ctx, cluster, c}, clocks, log})
	})
}

// Fill creates a topic on the given brokers, of which the first leads, and writes a record.
func (t *ClockTest) Fill(topic string, configs map[string]string, brokers ...int32) {
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic, Assignment: [][]int32{brokers}, Configs: configs}))
	t.Write(&mq.Record{Topic: topic})
}

// Write writes records with a new producer.
func (t *ClockTest) Write(records ...*mq.Record) {
	p, err := t.Client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	defer p.Close()
	require.NoError(t, p.SendSync(t.Ctx, records...))
}

// Starts returns the log start offset of a topic's partition on each broker.
func (t *ClockTest) Starts(topic string) (all []int64) {
	for _, id := range t.Cluster.IDs() {
		for _, r := range t.Cluster.Broker(id).Stats().Replicas {
			if r.Topic == topic {
				all = append(all, r.LogStart)
			}
		}
	}
	return all
}
