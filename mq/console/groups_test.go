package console

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func (b *bench) commit(group, topic string, offset int64) {
	require.NoError(b, b.client.CommitOffsets(b.Context(), group, map[mq.TopicPartition]mq.CommittedOffset{{Topic: topic}: {Offset: offset}}))
}

// consume runs a member of the group g on the topic t.
func (b *bench) consume(cfg mq.ConsumerConfig, handle func(*mq.Record)) {
	cfg.Group, cfg.Topics, cfg.AutoCommitInterval = "g", []string{"t"}, time.Second
	c := must(b.client.NewConsumer(cfg))
	go func() {
		for r, err := range c.Records(b.Context()) {
			if err == nil {
				handle(r)
			}
		}
	}()
}

func TestLagIsPushed(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 2)
		b.create("quiet", 1)
		b.send(numbered("t", 10)...)
		b.commit("g", "t", 3)
		b.commit("far", "t", 1<<62+1)
		v := b.watch("topics")
		v.until("topic/t", `'records':'10'.*'far'[^}]*'lag':'0'.*'g'.*'lag':'7'.*'no member'`)
		b.watch("group&name=far").until("position/t/0", `'offset':'4611686018427387905'`)

		delete(v.rows, "topic/quiet")
		b.send(numbered("t", 5)...)
		v.until("topic/t", `'rate':5,.*'lag':'12'`)
		must(b.client.DeleteRecords(b.Context(), "t", map[int32]int64{0: 11}))
		v.until("topic/t", `'records':'4'.*'lag':'4'`)
		b.commit("g", "t", 12) // as a consumer does that chooses its partitions itself
		require.NotContains(b, v.until("topic/t", `'lag':'3'`), "stall")
		require.NotContains(b, v.rows, "topic/quiet", "it was sent again")
		require.NoError(b, b.client.DeleteTopics(b.Context(), "t"))
		v.until("topic/t", `^null$`)
	})
}

func TestGroupIsNotCalledActiveBeforeThatIsKnown(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 1)
		b.send(numbered("t", 5)...)
		b.consume(mq.ConsumerConfig{}, func(*mq.Record) { <-b.Context().Done() })
		synctest.Sleep(20 * time.Minute)
		v := b.watch("groups")
		require.Contains(b, v.until("group/g", `'members':1`), `"checking":true`)
		require.NotContains(b, v.until("group/g", `'no progress'`), "checking")
	})
}

func TestAHandlerThatHangs(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		onCluster(t, 1, func(b *bench) {
			b.create("t", 1)
			records := numbered("t", 5)
			records[2].Timestamp = time.Now().Add(-7 * time.Minute)
			b.send(records...)
			hanging, release := context.WithCancel(b.Context())
			defer release()
			b.consume(mq.ConsumerConfig{GroupProtocol: protocol}, func(r *mq.Record) {
				if r.Offset == 2 {
					<-hanging.Done()
				}
			})
			v := b.watch("groups")
			require.NotContains(b, v.until("group/g", `'members':1,'lag':'3'`), "stall")
			v.until("group/g", `'no progress'.*past offset 2 of partition 0.*7 min old`)
			if protocol == mq.GroupProtocolClassic {
				b.consume(mq.ConsumerConfig{GroupProtocol: protocol}, func(*mq.Record) {})
				v.until("group/g", `'rebalancing'`)
			}
			release()
			require.NotContains(b, v.until("group/g", `'lag':'0'.*'Stable'`), "stall")
		})
	}
}

func TestTransactionsHoldUpAndMarkersDoNot(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 1)
		b.consume(mq.ConsumerConfig{Isolation: mq.ReadCommitted}, func(*mq.Record) {})
		v, p := b.watch("groups"), must(b.client.NewProducer(mq.ProducerConfig{TransactionalID: "x"}))
		require.Error(b, p.Transact(b.Context(), func(tx *mq.Transaction) error {
			require.NoError(b, tx.Send(numbered("t", 1)...))
			v.until("group/g", `'open transaction'`)
			require.Equal(b, undecided, b.search("").Records[0].Transaction)
			return errors.New("no")
		}))
		require.NoError(b, p.Transact(b.Context(), func(tx *mq.Transaction) error { return tx.Send(numbered("t", 1)...) }))
		b.commit("before the marker", "t", 3)
		v.until("group/before the marker", `'lag':'1','lags':[^']*'state'`)
		found := b.search("").Records
		require.Len(b, found, 2)
		require.Equal(b, []string{aborted, ""}, []string{found[0].Transaction, found[1].Transaction})
	})
}

func TestQueueStatesAndRedrive(t *testing.T) {
	onCluster(t, 3, func(b *bench) {
		b.create("t", 1)
		q := must(b.client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t", DeadLetters: "dead", OrderByKey: true, Priorities: 2, Concurrency: 4}))
		for _, key := range []string{"slow", "slow", "slow", "later"} {
			require.NoError(b, q.Send(b.Context(), &mq.Message{Key: []byte(key)}))
		}
		require.NoError(b, q.Send(b.Context(), &mq.Message{Key: []byte("bad"), Priority: 1}))
		hanging, release := context.WithCancel(b.Context())
		defer release()
		var rejected atomic.Bool
		redriven := make(chan int, 1)
		go q.Receive(b.Context(), func(_ context.Context, m *mq.Message) error {
			switch {
			case string(m.Key) == "slow":
				<-hanging.Done()
			case string(m.Key) == "later":
				return mq.RetryAfter(time.Hour, errors.New("busy"))
			case !rejected.Swap(true):
				return mq.Reject(errors.New("broken"))
			default:
				redriven <- m.Priority
			}
			return nil
		})
		time.Sleep(40 * time.Second) // the lock is renewed, and is older than the first look
		v := b.watch("group&name=q")
		v.until("position/t/0", `'lag':'4'.*'locked':1,'retrying':1,'blocked':2`)
		require.Regexp(b, `Member \S+ has held the lock on offset 0 of partition 0 for [34]\d s`, v.until("group", `'dead':'1'`))
		release()
		v.until("group", `'retry pending'.*in 59 min`)

		b.call("redrive", `{"queue":"other"}`, http.StatusNotFound)
		require.JSONEq(b, `{"sent":1}`, b.call("redrive", `{"queue":"q"}`, http.StatusOK))
		require.Equal(b, 1, <-redriven)
		require.JSONEq(b, `{"sent":0}`, b.call("redrive", `{"queue":"q"}`, http.StatusOK))
		v.until("group", `'dead':'0'`)
		v.until("status", `'groups':1,`)
	})
}

// Brokers hold a question about a queue back while its store is offline. They must not seem silent for that.
func TestAnOfflineQueueStoreHidesNothingElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Servers: 1, Broker: mq.Config{Properties: map[string]string{
			"share.coordinator.state.topic.num.partitions": "1", "share.coordinator.state.topic.replication.factor": "1",
		}}})
		b := open(t, Config{Cluster: cluster.Cluster})
		b.cluster, b.client = cluster, cluster.Connect()
		b.create("t", 1)
		go must(b.client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})).Receive(t.Context(), func(context.Context, *mq.Message) error { return nil })
		v := b.watch("topics")
		v.until("topic/t", `'q'.*'lag':'0'`)
		cluster.Kill(cluster.Leader("__share_group_state", 0))
		v.until("topic/t", `'no response'.*DescribeShareGroupOffsets`)
		for _, records := range []string{"1", "2", "3"} {
			b.send(numbered("t", 1)...)
			v.until("topic/t", `'records':'`+records)
			require.NotContains(t, string(v.rows["status"]), "problem")
		}
	})
}

func TestATopicThatTheGroupHasLeft(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 1)
		b.create("former", 1)
		b.send(numbered("former", 2)...)
		b.commit("g", "former", 1)
		b.consume(mq.ConsumerConfig{}, func(*mq.Record) {})
		v := b.watch("topics")
		v.until("topic/former", `'not assigned'`)
		require.NotContains(b, v.until("topic/t", `'members':1,'lag':'0'`), "stall")
	})
}

func TestDeadLettersWithoutTheirTopic(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		// A receiver that named the topic itself would create it.
		require.NoError(b, b.client.AlterGroupConfigs(b.Context(), "q", mq.ConfigChange{Name: "queue.dead.letters", Value: "dead"}))
		q := must(b.client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"}))
		require.NoError(b, q.Send(b.Context(), &mq.Message{}))
		go q.Receive(b.Context(), func(context.Context, *mq.Message) error { return mq.Reject(nil) })
		b.watch("groups").until("group/q", `'dead letters stuck'`)
	})
}

func TestAMemberWithoutACommit(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 1)
		b.send(numbered("t", 5)...)
		// Like another library's consumer that hangs in its first record, this one does not commit its start.
		must(b.client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, AutoOffsetReset: mq.ResetNone}))
		b.watch("groups").until("group/g", `'lag':'5'.*'no progress'.*without a commit`)
	})
}

func TestLagCountsPartitionsWithoutACommit(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 3)
		records := numbered("t", 300)
		for i, r := range records {
			r.Partition = int32(i % 3)
		}
		b.send(records...)
		b.commit("g", "t", 5)
		v := b.watch("groups")
		require.Contains(b, v.until("group/g", `'lag'`), `"lag":"295"`)
		must(b.client.DeleteRecords(b.Context(), "t", map[int32]int64{1: 40}))
		v.until("group/g", `'lag':'255'`)
	})
}

func TestSumsThatLackAPartitionAreUnknown(t *testing.T) {
	onCluster(t, 3, func(b *bench) {
		require.NoError(b, b.client.CreateTopic(b.Context(), mq.TopicSpec{Name: "t", Partitions: 3, Replicas: 1}))
		b.commit("g", "t", 0)
		b.cluster.Stop(b.cluster.Leader("t", 1))
		row := b.watch("topics").until("topic/t", `'name':'g'`)
		require.Contains(b, row, `"records":"-1"`)
		require.Contains(b, row, `"lag":"-1"`)
	})
}
