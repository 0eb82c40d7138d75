//go:build integration

package server_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func commit(t *harness.ClockTest, group, topic string) {
	require.NoError(t, t.Client.CommitOffsets(t.Ctx, group, map[mq.TopicPartition]mq.CommittedOffset{{Topic: topic, Partition: 0}: {Offset: 1}}))
}

func committed(t *harness.ClockTest, group string) int {
	offsets, err := t.Client.CommittedOffsets(t.Ctx, group)
	require.NoError(t, err)
	return len(offsets)
}

var briefly = map[string]string{"retention.ms": "2000"}

func TestOneWrongClockDeletesNothing(t *testing.T) {
	for _, wrong := range []time.Duration{200 * time.Hour, -200 * time.Hour} {
		harness.WithClocks(t, harness.Processes(3), func(t *harness.ClockTest) {
			commit(t, "before", "__consumer_offsets")
			off := t.Cluster.Leader("__consumer_offsets", 0)
			next, last := off%3+1, (off+1)%3+1
			t.Fill("led", nil, off, next, last)
			t.Fill("followed", nil, next, off, last)
			t.Clocks[int64(off)].Set(wrong)
			t.Fill("meanwhile", nil, off, next, last)
			t.Fill("brief", briefly, off, next, last)
			commit(t, "meanwhile", "led")
			t.Elapse(12 * time.Second)
			require.Equal(t, []int64{1, 1, 1}, t.Starts("brief"), "retention goes on")
			require.Equal(t, wrong, t.Cluster.Broker(off).Stats().ClockOffset)
			require.Zero(t, t.Cluster.Broker(next).Stats().ClockOffset)
			require.NoError(t, t.Cluster.Broker(off).Health())
			require.Contains(t, strings.Join(t.Cluster.HealthDetails(), ""), "its clock is 200h0m0s")
			require.Equal(t, 2, t.Logs.Count("the clock of another broker differs"))

			t.RestartAll() // the broker starts with its wrong clock
			t.Elapse(12 * time.Second)
			t.Clocks[int64(off)].Set(0)
			t.Elapse(3 * time.Second)
			for _, topic := range []string{"led", "followed", "meanwhile"} {
				require.Equal(t, []int64{0, 0, 0}, t.Starts(topic), topic)
			}
			require.Equal(t, 2, committed(t, "before")+committed(t, "meanwhile"))
			require.Empty(t, t.Cluster.HealthDetails())
		})
	}
}

func TestFollowerTrimsNoFurtherThanItsLeader(t *testing.T) {
	clocks := harness.Processes(2)
	clocks[2].Set(200 * time.Hour)
	harness.WithClocks(t, clocks, func(t *harness.ClockTest) {
		t.Fill("kept", nil, 1, 2)
		t.Fill("brief", briefly, 1, 2)
		t.Elapse(6 * time.Second)
		require.Equal(t, []int64{0, 0}, t.Starts("kept"))
		require.Equal(t, []int64{1, 1}, t.Starts("brief"))
	})
}

func TestRetentionOfOneProcessWaitsAfterAStep(t *testing.T) {
	one := clock.NewMachine()
	harness.WithClocks(t, clock.Machines{1: one, 2: one, 3: one}, func(t *harness.ClockTest) {
		t.Fill("week", nil, 1, 2, 3)
		commit(t, "group", "week")
		one.Set(200 * time.Hour)
		t.Elapse(9 * time.Minute)
		require.Equal(t, []int64{0, 0, 0}, t.Starts("week"))
		require.Equal(t, 1, committed(t, "group"))
		require.Positive(t, t.Logs.Count("retention waits"))
		t.Elapse(time.Minute + 20*time.Second)
		require.Zero(t, committed(t, "group"))
		t.Elapse(time.Second)
		require.Equal(t, []int64{1, 1, 1}, t.Starts("week"))
	})
}

func TestTombstonesOutliveAWrongClock(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		configs := map[string]string{"cleanup.policy": "compact", "max.compaction.lag.ms": "1000", "delete.retention.ms": "30000"}
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "keys", Configs: configs}))
		t.Write(&mq.Record{Topic: "keys", Key: []byte("a"), Value: []byte("1")}, &mq.Record{Topic: "keys", Key: []byte("a")})
		t.Elapse(11 * time.Second)
		t.Clocks[1].Set(time.Hour)
		t.Elapse(11 * time.Second)
		require.Len(t, t.Records("keys"), 1)
		t.Clocks[1].Set(-time.Hour) // the date of its compaction now lies ahead
		t.Elapse(45 * time.Second)
		require.Empty(t, t.Records("keys"))
	})
}

func TestRecordsDatedByAWrongClockExpire(t *testing.T) {
	clocks := harness.Processes(1)
	clocks[1].Set(48 * time.Hour)
	harness.WithClocks(t, clocks, func(t *harness.ClockTest) {
		for _, topic := range []string{"idle", "busy"} {
			t.Fill(topic, map[string]string{"retention.ms": "10000", "message.timestamp.type": "LogAppendTime"}, 1)
		}
		clocks[1].Set(0)
		t.Write(&mq.Record{Topic: "busy"})
		t.Elapse(8 * time.Second)
		require.Equal(t, []int64{0, 0}, []int64{t.LogStart("idle"), t.LogStart("busy")})
		t.Elapse(5 * time.Second)
		require.Equal(t, []int64{1, 2}, []int64{t.LogStart("idle"), t.LogStart("busy")})
	})
}

func TestTimeToLiveIsMeasuredOnTheLeadersClock(t *testing.T) {
	clocks := harness.Processes(2) // no majority, so each broker keeps its own time
	clocks[2].Set(2 * time.Minute)
	harness.WithClocks(t, clocks, func(t *harness.ClockTest) {
		for leader, topic := range []string{"one", "two"} {
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic, Assignment: [][]int32{{int32(leader) + 1}}}))
			q := t.Queue(mq.QueueConfig{Name: topic, Topic: topic, InFlightMax: 10})
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("slow")},
				&mq.Message{Value: []byte("brief"), TTL: 300 * time.Millisecond}, &mq.Message{Value: []byte("minute"), TTL: time.Minute}))
			got := t.Receive(q, 2*time.Second, func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, 500*time.Millisecond) })
			require.Equal(t, []string{"slow/1", "minute/1"}, got)
		}
	})
}

func TestTransactionTimeoutIgnoresSteps(t *testing.T) {
	for _, c := range []struct {
		before, after time.Duration
		restart       bool
	}{{-time.Hour, -time.Hour, false}, {0, -time.Hour, false}, {0, time.Hour, false}, {time.Hour, 0, true}} {
		harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
			t.Fill("orders", nil, 1)
			p, err := t.Client.NewProducer(mq.ProducerConfig{TransactionalID: "id", TransactionTimeout: 10 * time.Second})
			require.NoError(t, err)
			defer p.Close()
			open := func() bool {
				r := t.Cluster.Broker(1).Stats().Replicas
				return slices.ContainsFunc(r, func(r mq.ReplicaStats) bool { return r.Topic == "orders" && r.LastStable < r.HighWatermark })
			}
			require.NoError(t, p.Transact(t.Ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "orders"}) }))
			t.Clocks[1].Set(c.before)
			require.Error(t, p.Transact(t.Ctx, func(tx *mq.Transaction) error {
				require.NoError(t, errors.Join(tx.Send(&mq.Record{Topic: "orders"}), p.Flush(t.Ctx)))
				t.Clocks[1].Set(c.after)
				if c.restart {
					t.RestartBroker()
				}
				t.Elapse(7 * time.Second)
				require.True(t, open(), c)
				t.Elapse(6 * time.Second)
				require.False(t, open(), c)
				return nil
			}))
		})
	}
}

func TestSleepHandsOutNothingTwice(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		cfg, done := mq.QueueConfig{DurableLocks: true}, make(chan struct{})
		require.NoError(t, t.Queue(cfg).Send(t.Ctx, harness.Numbered(1)...))
		hold := func(*mq.Message) error { <-done; return nil }
		first, second := t.Start(cfg, hold), t.Start(cfg, hold)
		defer first.Stop()
		defer second.Stop()
		defer close(done)
		var records harness.Lines
		for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
			consumer, err := t.Client.NewConsumer(mq.ConsumerConfig{
				Group: fmt.Sprint(protocol), GroupProtocol: protocol, Topics: []string{"orders"}, AutoCommitInterval: time.Hour,
			})
			require.NoError(t, err)
			defer consumer.Close()
			go func() {
				for r, err := range consumer.Records(t.Ctx) {
					if err != nil {
						return
					}
					_, _ = records.Write(r.Value)
				}
			}()
		}
		t.Elapse(3 * time.Second)
		t.Clocks[1].Set(time.Hour)
		t.Elapse(20 * time.Second)
		require.Equal(t, []string{"0"}, append(first.Take(), second.Take()...))
		require.Equal(t, []string{"0", "0"}, records.Take())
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
			harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
				t.Clocks[1].Set(c.sentAt)
				var came harness.Lines
				receiver := t.Start(mq.QueueConfig{}, func(m *mq.Message) error {
					if string(m.Value) == "retry" && m.Deliveries == 1 {
						return mq.RetryAfter(wait, errors.New("not yet"))
					}
					_, _ = came.Write(m.Value)
					return nil
				})
				defer receiver.Stop()
				q := t.Queue(mq.QueueConfig{})
				require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("retry")}, &mq.Message{Value: []byte("delayed"), Delay: wait}))
				began := time.Now()
				for _, wrong := range c.then {
					t.Elapse(2 * time.Second)
					require.Empty(t, came.Take())
					if c.restart {
						require.NoError(t, t.Cluster.Kill(1))
					}
					t.Clocks[1].Set(wrong)
					if c.restart {
						require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
					}
				}
				if left := time.Until(began.Add(c.due - time.Second)); left > 0 {
					t.Elapse(left)
					require.Empty(t, came.Take())
				}
				t.Elapse(time.Until(began.Add(c.due + 3*time.Second)))
				require.ElementsMatch(t, []string{"retry", "delayed"}, came.Take())
			})
		})
	}
}

func TestDeliverAtFollowsTheClock(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		receiver := t.Start(mq.QueueConfig{}, nil)
		defer receiver.Stop()
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Value: []byte("noon"), DeliverAt: time.Now().Add(5 * time.Second)}))
		t.Clocks[1].Set(-20 * time.Second)
		t.Elapse(24 * time.Second)
		require.Empty(t, receiver.Take())
		t.Elapse(2 * time.Second)
		require.Equal(t, []string{"noon"}, receiver.Take())
	})
}

func TestBackwardStepLengthensNoTimeToLive(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Declare(t.Ctx))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("brief"), TTL: 5 * time.Second}, &mq.Message{Value: []byte("long"), TTL: time.Minute}))
		t.Elapse(2 * time.Second)
		t.Clocks[1].Set(-time.Hour)
		t.Elapse(8 * time.Second)
		require.Equal(t, 1, t.Logs.Count("the broker dead-letters or drops messages"))
		t.Clocks[1].Set(0)
		t.Elapse(5 * time.Second)
		require.Equal(t, []string{"long/1"}, t.Receive(q, time.Second, nil))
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
			harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
				t.Clocks[1].Set(c.sentAt)
				cfg := mq.QueueConfig{DuplicateWindow: 20 * time.Second}
				q, receiver := t.Queue(cfg), t.Start(cfg, nil)
				defer receiver.Stop()
				require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "id", Value: []byte("first")}))
				for _, wrong := range c.then {
					t.Elapse(5 * time.Second)
					t.Clocks[1].Set(wrong)
				}
				if c.restart {
					t.RestartBroker()
				}

				require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "id", Value: []byte("within the window")}))
				t.Elapse(50 * time.Second) // the clock nears the date of the first copy
				require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "id", Value: []byte("after it")}))
				t.Elapse(time.Second)
				require.Equal(t, []string{"first", "after it"}, receiver.Take())
			})
		})
	}
}

// TestMutants breaks the rules about clocks, and demands that a test notices. Without the flag it only checks that the
// mutants still apply.
//
//	go test -tags integration ./mq/internal/tests/server -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../../..", Tests: "Test(OneWrongClock|TimeToLiveIsMeasured|TransactionTimeoutIgnores|SleepHandsOut).*"}.Test(t)
}

// The next coordinator reads the registry, and its steady time has another origin.
func TestRegistryHoldsDates(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		t.Clocks[1].Set(time.Hour)
		t.Set(share.KeyOrdered, "true")
		defer t.Start(harness.Only("mail"), nil).Stop()
		registry, err := share.ParseRegistry(t.Setting(share.KeyReceivers))
		require.NoError(t, err)
		require.WithinDuration(t, time.Now().Add(time.Hour+10*time.Second), time.UnixMilli(registry.SettleAt), 5*time.Second)
	})
}
