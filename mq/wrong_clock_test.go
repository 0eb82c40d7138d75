package mq

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/zk"
)

// clockTest is a cluster whose brokers have clocks that the test sets.
type clockTest struct {
	*queueTest
	clocks clock.Machines
	log    *testlog.Buffer
}

// processes gives each of n brokers a clock of its own.
func processes(n int64) clock.Machines {
	all := clock.Machines{}
	for id := range n {
		all[id+1] = clock.NewMachine()
	}
	return all
}

func withClocks(t *testing.T, clocks clock.Machines, fn func(t *clockTest)) {
	withDistantClocks(t, clocks, 0, fn)
}

// withDistantClocks is withClocks with a latency between brokers 1 and 3.
func withDistantClocks(t *testing.T, clocks clock.Machines, latency time.Duration, fn func(t *clockTest)) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network, log := zk.NewMemoryNetwork(), new(testlog.Buffer)
		memnet.Attach(memnet.Of(network), clocks)
		memnet.Of(network).EnableIdleMode()
		memnet.Of(network).Delay("mq-1", "mq-3", latency)
		cluster := startTestCluster(ctx, t, ClusterConfig{Brokers: len(clocks), Servers: 1, Network: network, Logger: log.Logger(), Broker: Config{
			LogRetentionCheckInterval: time.Second, OffsetsTopicNumPartitions: 1, TxnTopicNumPartitions: 1,
			Properties: map[string]string{"offsets.retention.check.interval.ms": "1000"},
		}})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		fn(&clockTest{&queueTest{t, ctx, cluster, c}, clocks, log})
	})
}

// fill creates a topic on the given brokers, of which the first leads, and writes a record.
func (t *clockTest) fill(topic string, configs map[string]string, brokers ...int32) {
	require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: topic, Assignment: [][]int32{brokers}, Configs: configs}))
	t.write(&Record{Topic: topic})
}

func (t *clockTest) write(records ...*Record) {
	p, err := t.c.NewProducer(ProducerConfig{})
	require.NoError(t, err)
	defer p.Close()
	require.NoError(t, p.SendSync(t.ctx, records...))
}

// starts returns the log start offset of a topic's partition on each broker.
func (t *clockTest) starts(topic string) (all []int64) {
	for _, id := range t.cluster.IDs() {
		for _, r := range t.cluster.Broker(id).Stats().Replicas {
			if r.Topic == topic {
				all = append(all, r.LogStart)
			}
		}
	}
	return all
}

func (t *clockTest) commit(group, topic string) {
	require.NoError(t, t.c.CommitOffsets(t.ctx, group, map[TopicPartition]CommittedOffset{{topic, 0}: {Offset: 1}}))
}

func (t *clockTest) committed(group string) int {
	offsets, err := t.c.CommittedOffsets(t.ctx, group)
	require.NoError(t, err)
	return len(offsets)
}

var briefly = map[string]string{"retention.ms": "2000"}

func TestOneWrongClockDeletesNothing(t *testing.T) {
	for _, wrong := range []time.Duration{200 * time.Hour, -200 * time.Hour} {
		withClocks(t, processes(3), func(t *clockTest) {
			t.commit("before", "__consumer_offsets")
			off := t.cluster.Leader("__consumer_offsets", 0)
			next, last := off%3+1, (off+1)%3+1
			t.fill("led", nil, off, next, last)
			t.fill("followed", nil, next, off, last)
			t.clocks[int64(off)].Set(wrong)
			t.fill("meanwhile", nil, off, next, last)
			t.fill("brief", briefly, off, next, last)
			t.commit("meanwhile", "led")
			t.elapse(12 * time.Second)
			require.Equal(t, []int64{1, 1, 1}, t.starts("brief"), "retention goes on")
			require.Equal(t, wrong, t.cluster.Broker(off).Stats().ClockOffset)
			require.Zero(t, t.cluster.Broker(next).Stats().ClockOffset)
			require.NoError(t, t.cluster.Broker(off).Health())
			require.Contains(t, strings.Join(t.cluster.HealthDetails(), ""), "its clock is 200h0m0s")
			require.Equal(t, 2, t.log.Count("the clock of another broker differs"))

			t.restartAll() // the broker starts with its wrong clock
			t.elapse(12 * time.Second)
			t.clocks[int64(off)].Set(0)
			t.elapse(3 * time.Second)
			for _, topic := range []string{"led", "followed", "meanwhile"} {
				require.Equal(t, []int64{0, 0, 0}, t.starts(topic), topic)
			}
			require.Equal(t, 2, t.committed("before")+t.committed("meanwhile"))
			require.Empty(t, t.cluster.HealthDetails())
		})
	}
}

func TestBrokerComparesClocksBeforeItDatesRecords(t *testing.T) {
	clocks := processes(3)
	clocks[1].Set(-200 * time.Hour)
	withDistantClocks(t, clocks, 200*time.Millisecond, func(t *clockTest) {
		t.fill("started", nil, 1)
		t.elapse(5 * time.Second)
		require.Equal(t, []int64{0}, t.starts("started"))

		require.NoError(t, t.cluster.Kill(1))
		t.elapse(5 * time.Second)
		restarted := make(chan error, 1)
		go func() { restarted <- t.cluster.Restart(t.ctx, 1) }()
		registered := func(img *metadata.Image) bool { return img.Brokers[1] != nil }
		require.NoError(t, t.cluster.Broker(2).broker.(brokerAdapter).View().Await(t.ctx, registered))
		synctest.Wait()
		t.fill("restarted", nil, 1) // clients do not wait for the end of a start
		require.NoError(t, <-restarted)
		t.elapse(5 * time.Second)
		require.Equal(t, []int64{0}, t.starts("restarted"))
	})
}

func TestFollowerTrimsNoFurtherThanItsLeader(t *testing.T) {
	clocks := processes(2)
	clocks[2].Set(200 * time.Hour)
	withClocks(t, clocks, func(t *clockTest) {
		t.fill("kept", nil, 1, 2)
		t.fill("brief", briefly, 1, 2)
		t.elapse(6 * time.Second)
		require.Equal(t, []int64{0, 0}, t.starts("kept"))
		require.Equal(t, []int64{1, 1}, t.starts("brief"))
	})
}

func TestRetentionOfOneProcessWaitsAfterAStep(t *testing.T) {
	one := clock.NewMachine()
	withClocks(t, clock.Machines{1: one, 2: one, 3: one}, func(t *clockTest) {
		t.fill("week", nil, 1, 2, 3)
		t.commit("group", "week")
		one.Set(200 * time.Hour)
		t.elapse(9 * time.Minute)
		require.Equal(t, []int64{0, 0, 0}, t.starts("week"))
		require.Equal(t, 1, t.committed("group"))
		require.Positive(t, t.log.Count("retention waits"))
		t.elapse(time.Minute + 20*time.Second)
		require.Zero(t, t.committed("group"))
		t.elapse(time.Second)
		require.Equal(t, []int64{1, 1, 1}, t.starts("week"))
	})
}

func TestTombstonesOutliveAWrongClock(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		configs := map[string]string{"cleanup.policy": "compact", "max.compaction.lag.ms": "1000", "delete.retention.ms": "30000"}
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "keys", Configs: configs}))
		t.write(&Record{Topic: "keys", Key: []byte("a"), Value: []byte("1")}, &Record{Topic: "keys", Key: []byte("a")})
		t.elapse(11 * time.Second)
		t.clocks[1].Set(time.Hour)
		t.elapse(11 * time.Second)
		require.Len(t, t.records("keys"), 1)
		t.clocks[1].Set(-time.Hour) // the date of its compaction now lies ahead
		t.elapse(45 * time.Second)
		require.Empty(t, t.records("keys"))
	})
}

func TestRecordsDatedByAWrongClockExpire(t *testing.T) {
	clocks := processes(1)
	clocks[1].Set(48 * time.Hour)
	withClocks(t, clocks, func(t *clockTest) {
		for _, topic := range []string{"idle", "busy"} {
			t.fill(topic, map[string]string{"retention.ms": "10000", "message.timestamp.type": "LogAppendTime"}, 1)
		}
		clocks[1].Set(0)
		t.write(&Record{Topic: "busy"})
		t.elapse(8 * time.Second)
		require.Equal(t, []int64{0, 0}, []int64{t.logStart("idle"), t.logStart("busy")})
		t.elapse(5 * time.Second)
		require.Equal(t, []int64{1, 2}, []int64{t.logStart("idle"), t.logStart("busy")})
	})
}

func TestTimeToLiveIsMeasuredOnTheLeadersClock(t *testing.T) {
	clocks := processes(2) // no majority, so each broker keeps its own time
	clocks[2].Set(2 * time.Minute)
	withClocks(t, clocks, func(t *clockTest) {
		for leader, topic := range []string{"one", "two"} {
			require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: topic, Assignment: [][]int32{{int32(leader) + 1}}}))
			q := t.queue(QueueConfig{Name: topic, Topic: topic, InFlightMax: 10})
			require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("slow")},
				&Message{Value: []byte("brief"), TTL: 300 * time.Millisecond}, &Message{Value: []byte("minute"), TTL: time.Minute}))
			got := t.receive(q, 2*time.Second, func(ctx context.Context, _ *Message) error { return t.c.sleep(ctx, 500*time.Millisecond) })
			require.Equal(t, []string{"slow/1", "minute/1"}, got)
		}
	})
}

func TestTransactionTimeoutIgnoresSteps(t *testing.T) {
	for _, c := range []struct {
		before, after time.Duration
		restart       bool
	}{{-time.Hour, -time.Hour, false}, {0, -time.Hour, false}, {0, time.Hour, false}, {time.Hour, 0, true}} {
		withClocks(t, processes(1), func(t *clockTest) {
			t.fill("orders", nil, 1)
			p, err := t.c.NewProducer(ProducerConfig{TransactionalID: "id", TransactionTimeout: 10 * time.Second})
			require.NoError(t, err)
			defer p.Close()
			open := func() bool {
				r := t.cluster.Broker(1).Stats().Replicas
				return slices.ContainsFunc(r, func(r ReplicaStats) bool { return r.Topic == "orders" && r.LastStable < r.HighWatermark })
			}
			require.NoError(t, p.Transact(t.ctx, func(tx *Transaction) error { return tx.Send(&Record{Topic: "orders"}) }))
			t.clocks[1].Set(c.before)
			require.Error(t, p.Transact(t.ctx, func(tx *Transaction) error {
				require.NoError(t, errors.Join(tx.Send(&Record{Topic: "orders"}), p.Flush(t.ctx)))
				t.clocks[1].Set(c.after)
				if c.restart {
					t.restartBroker()
				}
				t.elapse(7 * time.Second)
				require.True(t, open(), c)
				t.elapse(6 * time.Second)
				require.False(t, open(), c)
				return nil
			}))
		})
	}
}

func TestSleepHandsOutNothingTwice(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		cfg, done := QueueConfig{DurableLocks: true}, make(chan struct{})
		require.NoError(t, t.queue(cfg).Send(t.ctx, numbered(1)...))
		hold := func(*Message) error { <-done; return nil }
		first, second := t.start(cfg, hold), t.start(cfg, hold)
		defer first.stop()
		defer second.stop()
		defer close(done)
		var records lines
		for _, protocol := range []GroupProtocol{GroupProtocolClassic, GroupProtocolConsumer} {
			consumer, err := t.c.NewConsumer(ConsumerConfig{
				Group: fmt.Sprint(protocol), GroupProtocol: protocol, Topics: []string{"orders"}, AutoCommitInterval: time.Hour,
			})
			require.NoError(t, err)
			defer consumer.Close()
			go func() {
				for r, err := range consumer.Records(t.ctx) {
					if err != nil {
						return
					}
					_, _ = records.Write(r.Value)
				}
			}()
		}
		t.elapse(3 * time.Second)
		t.clocks[1].Set(time.Hour)
		t.elapse(20 * time.Second)
		require.Equal(t, []string{"0"}, append(first.take(), second.take()...))
		require.Equal(t, []string{"0", "0"}, records.take())
	})
}

func TestDelaysAndRetriesAcrossSteps(t *testing.T) {
	const wait, day = 20 * time.Second, 24 * time.Hour
	for name, c := range map[string]struct {
		sentAt  time.Duration   // how wrong the clock is at the sending
		then    []time.Duration // and after each further two seconds
		restart bool
		due     time.Duration
	}{
		"corrected":              {sentAt: day, then: []time.Duration{0}, due: wait},
		"corrected at a restart": {sentAt: day, then: []time.Duration{0}, restart: true, due: wait + 2*time.Second},
		"set back a little":      {then: []time.Duration{0, 0, 0, -5 * time.Second}, due: wait},
		"ahead and corrected":    {then: []time.Duration{10 * time.Second, 0}, due: wait},
		"asleep":                 {then: []time.Duration{day}, due: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withClocks(t, processes(1), func(t *clockTest) {
				t.clocks[1].Set(c.sentAt)
				var came lines
				receiver := t.start(QueueConfig{}, func(m *Message) error {
					if string(m.Value) == "retry" && m.Deliveries == 1 {
						return RetryAfter(wait, errors.New("not yet"))
					}
					_, _ = came.Write(m.Value)
					return nil
				})
				defer receiver.stop()
				q := t.queue(QueueConfig{})
				require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("retry")}, &Message{Value: []byte("delayed"), Delay: wait}))
				began := time.Now()
				for _, wrong := range c.then {
					t.elapse(2 * time.Second)
					require.Empty(t, came.take())
					if c.restart {
						require.NoError(t, t.cluster.Kill(1))
					}
					t.clocks[1].Set(wrong)
					if c.restart {
						require.NoError(t, t.cluster.Restart(t.ctx, 1))
					}
				}
				if left := time.Until(began.Add(c.due - time.Second)); left > 0 {
					t.elapse(left)
					require.Empty(t, came.take())
				}
				t.elapse(time.Until(began.Add(c.due + 3*time.Second)))
				require.ElementsMatch(t, []string{"retry", "delayed"}, came.take())
			})
		})
	}
}

func TestDeliverAtFollowsTheClock(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		receiver := t.start(QueueConfig{}, nil)
		defer receiver.stop()
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{Value: []byte("noon"), DeliverAt: time.Now().Add(5 * time.Second)}))
		t.clocks[1].Set(-20 * time.Second)
		t.elapse(24 * time.Second)
		require.Empty(t, receiver.take())
		t.elapse(2 * time.Second)
		require.Equal(t, []string{"noon"}, receiver.take())
	})
}

func TestBackwardStepLengthensNoTimeToLive(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Declare(t.ctx))
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("brief"), TTL: 5 * time.Second}, &Message{Value: []byte("long"), TTL: time.Minute}))
		t.elapse(2 * time.Second)
		t.clocks[1].Set(-time.Hour)
		t.elapse(8 * time.Second)
		require.Equal(t, 1, t.log.Count("the broker gives up messages"))
		t.clocks[1].Set(0)
		t.elapse(5 * time.Second)
		require.Equal(t, []string{"long/1"}, t.receive(q, time.Second, nil))
	})
}

func TestDuplicateWindowAcrossSteps(t *testing.T) {
	for name, c := range map[string]struct {
		sentAt  time.Duration   // how wrong the clock is at the first copy
		then    []time.Duration // and after each further five seconds
		restart bool
	}{
		"corrected":              {sentAt: time.Minute, then: []time.Duration{0}},
		"corrected at a restart": {sentAt: time.Minute, then: []time.Duration{0}, restart: true},
		"ahead and corrected":    {then: []time.Duration{time.Hour, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			withClocks(t, processes(1), func(t *clockTest) {
				t.clocks[1].Set(c.sentAt)
				cfg := QueueConfig{DuplicateWindow: 20 * time.Second}
				q, receiver := t.queue(cfg), t.start(cfg, nil)
				defer receiver.stop()
				require.NoError(t, q.Send(t.ctx, &Message{ID: "id", Value: []byte("first")}))
				for _, wrong := range c.then {
					t.elapse(5 * time.Second)
					t.clocks[1].Set(wrong)
				}
				if c.restart {
					t.restartBroker()
				}

				require.NoError(t, q.Send(t.ctx, &Message{ID: "id", Value: []byte("within the window")}))
				t.elapse(50 * time.Second) // the clock nears the date of the first copy
				require.NoError(t, q.Send(t.ctx, &Message{ID: "id", Value: []byte("after it")}))
				t.elapse(time.Second)
				require.Equal(t, []string{"first", "after it"}, receiver.take())
			})
		})
	}
}

// TestMutants breaks the rules about clocks, and demands that a test notices. Without the flag it only checks that the
// mutants still apply.
//
//	go test ./mq -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: ".", Tests: "Test(OneWrongClock|TimeToLiveIsMeasured|TransactionTimeoutIgnores|SleepHandsOut).*"}.Test(t)
}

// The next coordinator reads the registry, and its steady time has another origin.
func TestRegistryHoldsDates(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		t.clocks[1].Set(time.Hour)
		t.set(share.KeyOrdered, "true")
		defer t.start(only("mail"), nil).stop()
		registry, err := share.ParseRegistry(t.setting(share.KeyReceivers))
		require.NoError(t, err)
		require.WithinDuration(t, time.Now().Add(time.Hour+10*time.Second), time.UnixMilli(registry.SettleAt), 5*time.Second)
	})
}
