//go:build integration

package server_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// lateBrokers starts brokers of StartBroker one after another.
type lateBrokers struct {
	*testing.T
	ctx      context.Context
	ensemble *zk.Ensemble
	log      testlog.Buffer
	client   *mq.Client
}

func withLateBrokers(t *testing.T, fn func(*lateBrokers)) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		ensemble := harness.Must(zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1}))
		t.Cleanup(func() { _ = ensemble.Close() })
		fn(&lateBrokers{T: t, ctx: ctx, ensemble: ensemble})
	})
}

func (t *lateBrokers) start(id int32, cfg mq.Config) *mq.Broker {
	cfg.BrokerID = id
	cfg.Network = t.ensemble.Network()
	cfg.Zookeeper = t.ensemble.ClientConfig()
	cfg.Zookeeper.Network = t.ensemble.Network().(*zk.MemoryNetwork).Host(fmt.Sprint("mq-", id))
	cfg.Listeners = []mq.Listener{{Address: fmt.Sprintf("mq-%d:9092", id)}}
	cfg.Logger = t.log.Logger()
	broker := harness.Must(mq.StartBroker(t.ctx, cfg))
	t.Cleanup(func() { _ = broker.Close() })
	if t.client == nil {
		t.client = harness.Must(mq.Connect(t.ctx, mq.ClientConfig{Seeds: broker.Addrs(), Network: cfg.Network}))
		t.Cleanup(func() { _ = t.client.Close() })
	}
	return broker
}

// useInternalTopics makes the brokers create all four, and the topics "jobs" and "dlq.jobs".
func (t *lateBrokers) useInternalTopics() {
	jobs := harness.JobQueueWith(t.ctx, t.T, t.client, "jobs", "first")
	require.NoError(t, jobs.Send(t.ctx, &mq.Message{Delay: time.Hour}))
	require.NoError(t, harness.TxnProducer(t.T, t.client).Transact(t.ctx, func(*mq.Transaction) error { return nil }))
	require.Equal(t, []string{"first"}, harness.TakeJobs(t.ctx, t.T, t.client, "jobs"))
}

// factors waits for the copying, and returns the topics by their number of replicas, all of which must be in sync.
func (t *lateBrokers) factors() map[int][]string {
	testwait.Sleep(20 * time.Second)
	require.Empty(t, harness.Must(t.client.Reassignments(t.ctx)))
	byFactor := map[int][]string{}
	for _, topic := range harness.Must(t.client.Topics(t.ctx)) {
		factor := len(topic.Partitions[0].Replicas)
		for _, p := range topic.Partitions {
			require.Len(t, p.ISR, factor, topic.Name)
		}
		byFactor[factor] = append(byFactor[factor], topic.Name)
		slices.Sort(byFactor[factor])
	}
	return byFactor
}

func (t *lateBrokers) reassign(topic string, replicas ...int32) {
	moves := map[mq.TopicPartition][]int32{}
	for _, p := range harness.Must(t.client.DescribeTopic(t.ctx, topic)).Partitions {
		moves[mq.TopicPartition{Topic: topic, Partition: p.Partition}] = replicas
	}
	require.NoError(t, t.client.Reassign(t.ctx, moves))
}

func TestLateBrokersGetTheReplicasThatTopicsLack(t *testing.T) {
	withLateBrokers(t, func(t *lateBrokers) {
		first := t.start(1, mq.Config{})
		t.useInternalTopics()
		require.NoError(t, t.client.CreateTopics(t.ctx,
			mq.TopicSpec{Name: "default", Partitions: 150}, // more than are copied at a time
			mq.TopicSpec{Name: "one", Replicas: 1}, mq.TopicSpec{Name: "placed", Assignment: [][]int32{{1}}}))
		require.NoError(t, harness.Must(t.client.NewProducer(mq.ProducerConfig{})).SendSync(t.ctx, &mq.Record{Topic: "jobs", Value: []byte("second")}))
		growing := []string{"__consumer_offsets", "__delayed_messages", "__share_group_state", "__transaction_state", "default", "dlq.jobs", "jobs"}

		t.start(2, mq.Config{})
		require.Equal(t, map[int][]string{1: append(growing, "one", "placed")}, t.factors())
		require.Regexp(t, `keep one copy: __consumer_offsets, .*, jobs\. .*vivarium reassign-partitions`, first.HealthDetails())
		require.NoError(t, t.client.CreateTopics(t.ctx, mq.TopicSpec{Name: "later"}, mq.TopicSpec{Name: "two", Replicas: 2}))

		t.start(3, mq.Config{})
		t.start(4, mq.Config{})
		require.Equal(t, map[int][]string{1: {"one", "placed"}, 2: {"two"}, 3: append(growing, "later")}, t.factors())
		require.NotContains(t, t.log.String(), "level=WARN")
		require.Empty(t, first.HealthDetails())

		require.NoError(t, first.Close())
		require.Equal(t, []string{"second"}, harness.TakeJobs(t.ctx, t.T, t.client, "jobs"))
	})
}

// Broker 2 has the controller create __transaction_state, with a request like that of a client.
func TestLateBrokersLeaveInternalTopicsThatAClientHasCreated(t *testing.T) {
	withLateBrokers(t, func(t *lateBrokers) {
		t.start(1, mq.Config{})
		require.NoError(t, t.client.Close())
		t.client = nil // the next one knows both brokers from its start
		t.start(2, mq.Config{})
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "__consumer_offsets", Partitions: 2, Replicas: 2}))
		_, err := t.client.RoundTrip(t.ctx, 2, &kmsg.FindCoordinatorRequest{Version: 4, CoordinatorType: 1, CoordinatorKeys: []string{"txn"}})
		require.NoError(t, err)
		require.Equal(t, map[int][]string{2: {"__consumer_offsets", "__transaction_state"}}, t.factors())

		t.start(3, mq.Config{})
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "__share_group_state", Assignment: [][]int32{{1}}}))
		require.Equal(t, map[int][]string{1: {"__share_group_state"}, 2: {"__consumer_offsets"}, 3: {"__transaction_state"}}, t.factors())
	})
}

// An operator who retires a broker reassigns its partitions while it still runs.
func TestLateBrokersLeaveAReducedFactor(t *testing.T) {
	withLateBrokers(t, func(t *lateBrokers) {
		t.start(1, mq.Config{})
		t.useInternalTopics()
		t.start(2, mq.Config{})
		t.start(3, mq.Config{})
		require.Len(t, t.factors()[3], 6)

		t.reassign("jobs", 1, 2)
		t.reassign("__consumer_offsets", 1, 2)
		require.Equal(t, []string{"__consumer_offsets", "jobs"}, t.factors()[2])
	})
}

// The drain begins before, while and after the controller looks for topics that lack replicas.
func TestLateBrokerReplacesTheOnlyOne(t *testing.T) {
	for _, pause := range []time.Duration{0, 999 * time.Millisecond, time.Second, 1001 * time.Millisecond, time.Minute} {
		t.Run(pause.String(), func(t *testing.T) {
			withLateBrokers(t, func(t *lateBrokers) {
				old := t.start(1, mq.Config{})
				t.useInternalTopics()
				for id := int32(2); id <= 3; id++ {
					successor := t.start(id, mq.Config{})
					testwait.Sleep(pause)
					require.NoError(t, t.client.DrainBroker(t.ctx, id-1))
					require.Len(t, t.factors()[1], 6)
					require.Empty(t, old.Stats().Replicas)
					require.NoError(t, old.Shutdown(t.ctx))
					old = successor
				}

				harness.JobQueueWith(t.ctx, t.T, t.client, "jobs", "second")
				require.Equal(t, []string{"second"}, harness.TakeJobs(t.ctx, t.T, t.client, "jobs"))
			})
		})
	}
}

func TestDrainDropsOnlyTheReplicasThatWereAdded(t *testing.T) {
	withLateBrokers(t, func(t *lateBrokers) {
		t.start(1, mq.Config{})
		second := t.start(2, mq.Config{})
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "early", Partitions: 3}))
		t.start(3, mq.Config{})
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "late"}))
		require.Equal(t, map[int][]string{3: {"early", "late"}}, t.factors())
		require.ErrorIs(t, t.client.DrainBroker(t.ctx, 2), mq.ErrInvalidReplicationFactor)
		require.Equal(t, map[int][]string{3: {"early", "late"}}, t.factors())

		require.NoError(t, t.client.DeleteTopics(t.ctx, "late"))
		require.NoError(t, second.Close())
		testwait.Sleep(20 * time.Second)
		require.NoError(t, t.client.DrainBroker(t.ctx, 2))
		require.Equal(t, map[int][]string{2: {"early"}}, t.factors())
		require.ErrorIs(t, t.client.DrainBroker(t.ctx, 3), mq.ErrInvalidReplicationFactor)

		t.start(4, mq.Config{})
		require.Equal(t, map[int][]string{3: {"early"}}, t.factors(), "the successor of a dead broker gets replicas")
	})
}

func TestDrainKeepsAFactorThatAClientHasChanged(t *testing.T) {
	for _, replicas := range [][]int32{{1, 2}, {1, 2, 3, 4}} {
		withLateBrokers(t, func(t *lateBrokers) {
			t.start(1, mq.Config{})
			require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "t"}))
			t.start(2, mq.Config{})
			third := t.start(3, mq.Config{})
			require.Equal(t, map[int][]string{3: {"t"}}, t.factors())

			if len(replicas) == 4 {
				t.start(4, mq.Config{})
			}
			t.reassign("t", replicas...)
			if len(replicas) == 2 {
				require.NoError(t, third.Shutdown(t.ctx))
			}
			require.Equal(t, map[int][]string{len(replicas): {"t"}}, t.factors())
			require.ErrorIs(t, t.client.DrainBroker(t.ctx, 2), mq.ErrInvalidReplicationFactor)
		})
	}
}

// The controller's reassignment cannot end without the dead broker, whether that is an old one or the new one.
func TestDrainOfABrokerThatDiedWhileReplicasWereAdded(t *testing.T) {
	for _, dead := range []int32{2, 3} {
		t.Run(fmt.Sprint("broker ", dead), func(t *testing.T) {
			withLateBrokers(t, func(t *lateBrokers) {
				brokers := map[int32]*mq.Broker{1: t.start(1, mq.Config{}), 2: t.start(2, mq.Config{})}
				require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
				producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
				require.NoError(t, producer.SendSync(t.ctx, &mq.Record{Topic: "t"}))

				var stalled atomic.Bool
				disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
					if stalled.Load() && op.Kind == vfs.OpSync {
						testwait.Sleep(time.Second)
					}
					return nil
				})
				brokers[3] = t.start(3, mq.Config{FS: disk, DataDir: "/data"})
				stalled.Store(true)
				testwait.Sleep(1500 * time.Millisecond)
				require.NotEmpty(t, harness.Must(t.client.Reassignments(t.ctx)))
				require.NoError(t, brokers[dead].Close())
				stalled.Store(false)

				require.NoError(t, t.client.DrainBroker(t.ctx, dead))
				require.Equal(t, map[int][]string{2: {"t"}}, t.factors())
			})
		})
	}
}

func TestLateBrokersGrowTopicsThatWereSpread(t *testing.T) {
	withLateBrokers(t, func(t *lateBrokers) {
		t.start(1, mq.Config{})
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "t", Partitions: 2}))
		t.start(2, mq.Config{})
		testwait.Sleep(100 * time.Millisecond)
		require.Equal(t, 1, harness.Must(t.client.SpreadPartitions(t.ctx)))
		t.start(3, mq.Config{})
		require.Equal(t, map[int][]string{3: {"t"}}, t.factors())
	})
}

// Only the first broker has the settings, and it is no longer the controller at the end.
func TestLateBrokersLeaveConfiguredFactors(t *testing.T) {
	withLateBrokers(t, func(t *lateBrokers) {
		cfg := mq.Config{DefaultReplicationFactor: 1, OffsetsTopicReplicationFactor: 1, DataDir: t.TempDir()}
		first := t.start(1, cfg)
		t.useInternalTopics()
		t.start(2, mq.Config{})
		t.start(3, mq.Config{})
		require.Equal(t, []string{"__transaction_state"}, t.factors()[3])

		require.NoError(t, first.Shutdown(t.ctx))
		t.start(1, cfg)
		require.Len(t, t.factors()[1], 5)
	})
}

// An mq.Cluster writes its topics' znodes as earlier releases do.
func TestLateBrokersGrowOnlyTheInternalTopicsOfEarlierReleases(t *testing.T) {
	withLateBrokers(t, func(t *lateBrokers) {
		dir := t.TempDir()
		cluster := harness.StartCluster(t.ctx, t.T, mq.ClusterConfig{Brokers: 1, Ensemble: t.ensemble, DataDir: dir})
		t.client = harness.Must(cluster.Connect(t.ctx))
		t.useInternalTopics()
		require.NoError(t, cluster.Shutdown(t.ctx))

		t.client = nil
		t.start(1, mq.Config{DataDir: dir + "/mq-1"})
		t.start(2, mq.Config{})
		t.start(3, mq.Config{})
		factors := t.factors()
		require.Equal(t, []string{"dlq.jobs", "jobs"}, factors[1])
		require.Len(t, factors[3], 4)
	})
}
