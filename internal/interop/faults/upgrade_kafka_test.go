package faults

import (
	"context"
	"fmt"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// upgradeBrokerStories are those of Kafka brokers.
var upgradeBrokerStories = []upgradeStory{
	{name: "mq/one by one", from: inWindow, run: upgradeBrokers},
	{name: "mq/under a load of jobs", from: inWindow, run: upgradeUnderJobs},
	{name: "mq/both versions and kill -9", from: inWindow, long: true, run: upgradeBrokersWithKills},
	{name: "mq/stops of all brokers", from: inWindow, long: true, run: upgradeBrokersThroughOutages},
	{name: "mq/all at once", run: upgradeBrokersAtOnce},
	{name: "mq/refused", from: beforeWindow, run: brokerRefusesToJoin},
}

const upgradePartitions = 3

// upgradeBrokers replaces the servers of the ensemble and then the brokers.
func upgradeBrokers(t *testing.T, old, now build) {
	c := startBrokers(t, old)
	ours, franz := c.StartWorkload(t, upgradePartitions), c.franzWorkload(upgradePartitions)
	for range c.ensemble.members {
		c.goesOn(ours, franz)
		c.ensemble.replace(c.ensemble.next(now, "follower"), now)
	}
	keys := c.startKeys(ours.Cl)
	for _, m := range c.members {
		c.goesOn(ours, franz)
		keys.write(ours)
		m.Stop(t)
		c.start(now, m)
		// The others may not know yet that brokers can be told something, and go on.
		require.NoError(t, ours.Cl.AlterBrokerConfigs(harness.Context(t), m.id, mq.ConfigChange{Name: "log.retention.ms", Value: "86400000"}))
	}
	c.goesOn(ours, franz)
	c.check(ours, franz)
	keys.awaitCompaction()
}

// keyedTopic is a compacted topic with ten keys.
type keyedTopic struct {
	c       *brokerCluster
	p       *mq.Producer
	topic   string
	written int64
}

func (c *brokerCluster) startKeys(cl *mq.Client) *keyedTopic {
	p, err := cl.NewProducer(mq.ProducerConfig{})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = p.Close() })
	return &keyedTopic{c: c, p: p, topic: c.Topic(c.t, cl, 1, "cleanup.policy", "compact", "segment.bytes", "1024")}
}

// write writes each key a few times, and waits until all replicas have that.
func (k *keyedTopic) write(w *harness.Workload) {
	for range 100 {
		r := &mq.Record{Topic: k.topic, Key: fmt.Append(nil, k.written%10), Value: fmt.Append(nil, k.written)}
		require.NoError(k.c.t, k.p.SendSync(harness.Context(k.c.t), r))
		k.written++
	}
	harness.Eventually(k.c.t, "all replicas have the keys", func() bool {
		info, err := w.Cl.DescribeTopic(harness.Context(k.c.t), k.topic)
		return err == nil && len(info.Partitions[0].ISR) == k.c.Brokers
	})
}

// awaitCompaction waits until old values are gone, and checks the newest.
func (k *keyedTopic) awaitCompaction() {
	t := k.c.t
	var kept []harness.KeptRecord
	harness.Eventually(t, "the topic is compacted", func() bool {
		kept = harness.ReadKept(t, k.c.Seeds[0], k.topic, k.written-1, k.written-1)
		return len(kept) < int(k.written)/2
	})
	newest := map[string]string{}
	for _, r := range kept {
		newest[r.Key] = r.Value
	}
	for n := k.written - 10; n < k.written-1; n++ {
		require.Equal(t, fmt.Sprint(n), newest[fmt.Sprint(n%10)])
	}
}

// upgradeBrokersWithKills has a cluster of both versions lose the leader of a
// partition time and again. The brokers are replaced before the ensemble's servers.
func upgradeBrokersWithKills(t *testing.T, old, now build) {
	c := startBrokers(t, old)
	ours, franz := c.StartWorkload(t, upgradePartitions), c.franzWorkload(upgradePartitions)
	killed := map[string]int{}
	for _, m := range c.members {
		c.goesOn(ours, franz)
		m.Stop(t)
		c.start(now, m)
		for partition := range upgradePartitions {
			c.goesOn(ours, franz)
			info, err := ours.Cl.DescribeTopic(harness.Context(t), ours.Topic)
			require.NoError(t, err)
			leader := c.members[info.Partitions[partition].Leader-1]
			killed[leader.path]++
			leader.Kill()
			ours.AwaitPartition(int32(partition))
			c.start(build{broker: leader.path}, leader)
		}
	}
	for range c.ensemble.members {
		c.goesOn(ours, franz)
		c.ensemble.replace(c.ensemble.next(now, "leader"), now)
	}
	c.goesOn(ours, franz)
	c.check(ours, franz)
	require.Positive(t, killed[old.broker], "no broker of the release was killed")
	require.Positive(t, killed[now.broker], "no broker of today was killed")
}

// upgradeBrokersAtOnce stops a cluster, and starts another version on what it leaves:
// records are where they were, groups go on where they stood.
func upgradeBrokersAtOnce(t *testing.T, old, now build) {
	c := startBrokers(t, old)
	loads := []*harness.Workload{c.StartWorkload(t, upgradePartitions), c.franzWorkload(upgradePartitions)}
	c.goesOn(loads...)
	cl := c.Connect(t)
	before, seen := map[string]topicState{}, map[string]map[string]int{}
	c.check(loads...)
	for _, w := range loads {
		harness.Eventually(t, "the group has committed everything", func() bool {
			s := stateOf(t, cl, w.Topic)
			return maps.Equal(s.ends, s.committed)
		})
		before[w.Topic], seen[w.Topic] = stateOf(t, cl, w.Topic), w.Deliveries()
		require.Len(t, before[w.Topic].records, len(w.Acked))
	}
	c.restart(now)
	for topic, state := range before {
		require.Equal(t, state, stateOf(t, cl, topic))
	}
	for _, w := range loads {
		p, err := cl.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		r := &mq.Record{Topic: w.Topic, Value: []byte("new")}
		require.NoError(t, p.SendSync(harness.Context(t), r))
		require.Equal(t, before[w.Topic].ends[r.Partition], r.Offset)
		harness.Eventually(t, "the group gets the new record", func() bool { return w.Deliveries()["new"] > 0 })
		now := w.Deliveries()
		delete(now, "new")
		require.Equal(t, seen[w.Topic], now, "the group gets nothing else")
		require.Empty(t, w.Failed)
	}
}

// topicState is what clients see of a topic.
type topicState struct {
	id              [16]byte
	records         []mq.Record
	ends, committed map[int32]int64 // the latter by its group
}

func stateOf(t *testing.T, cl *mq.Client, topic string) topicState {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.ProgramPatience)
	defer cancel()
	info, err := cl.DescribeTopic(ctx, topic)
	require.NoError(t, err)
	s := topicState{id: info.ID, ends: map[int32]int64{}, committed: map[int32]int64{}}
	ends, err := cl.ListOffsets(ctx, topic, mq.OffsetLatest)
	require.NoError(t, err)
	n := int64(0)
	for partition, end := range ends {
		s.ends[partition] = end.Offset
		n += end.Offset
	}
	offsets, err := cl.CommittedOffsets(ctx, "g-"+topic)
	require.NoError(t, err)
	for tp, committed := range offsets {
		s.committed[tp.Partition] = committed.Offset
	}
	for partition := range int32(len(ends)) { // one after the other, so that their order is the same each time
		if s.ends[partition] == 0 {
			continue
		}
		at := mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: topic, Partition: partition}: 0}}
		for _, r := range harness.ConsumeN(t, cl, int(s.ends[partition]), at) {
			s.records = append(s.records, *r)
		}
	}
	require.NotZero(t, n)
	return s
}
