//go:build integration

package queue_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// endlessJobs counts handlers that run until their contexts end.
type endlessJobs struct{ running, suspects atomic.Int32 }

func (j *endlessJobs) handle(ctx context.Context, m *mq.Message) error {
	j.suspects.Add(int32(harness.Btoi(m.Suspect)))
	j.running.Add(1)
	defer j.running.Add(-1)
	return hang(ctx, m)
}

func TestOnlyAnUncleanEndLeavesSuspects(t *testing.T) {
	for name, c := range map[string]struct {
		end      func(t *harness.QueueTest)
		suspects int
	}{
		"kill": {(*harness.QueueTest).RestartBroker, 4},
		"stop": {func(t *harness.QueueTest) {
			require.NoError(t, t.Cluster.Stop(t.Ctx, 1))
			require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
		}, 0},
		"election": {func(t *harness.QueueTest) {
			require.NoError(t, t.Client.Reassign(t.Ctx, map[mq.TopicPartition][]int32{{Topic: "orders", Partition: 0}: {2}}))
		}, 0},
		"receiver first": {nil, 0},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 1+harness.Btoi(name == "election"), func(t *harness.QueueTest) {
				require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}))
				// The first fetch sizes the window. Without InFlightMax it asks only for the workers that have started.
				q := t.Queue(mq.QueueConfig{Concurrency: 4, InFlightMax: 4})
				require.NoError(t, q.Send(t.Ctx, harness.Numbered(20)...))
				var jobs endlessJobs
				if c.end == nil {
					t.Receive(q, time.Second, hang)
					t.RestartBroker()
				}
				t.BeginHandling(q, hang)
				t.Pass(time.Second)
				if c.end != nil {
					c.end(t)
				}
				t.Pass(6 * time.Second)
				t.BeginHandling(q, jobs.handle) // it gets the next messages, which were in the window
				t.Pass(time.Second)
				require.EqualValues(t, 4, jobs.running.Load())
				require.EqualValues(t, c.suspects, jobs.suspects.Load())
			})
		})
	}
}

// The store is at the next leader, so the hand-over reaches it 10 ms after that leader could have claimed the state.
func TestNextLeaderWaitsForTheHandOver(t *testing.T) {
	network := zk.NewMemoryNetwork()
	harness.WithQueuesOn(t, 2, network, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopics(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}, mq.TopicSpec{Name: topicname.ShareState, Assignment: [][]int32{{2}}}))
		q := t.Queue(mq.QueueConfig{Concurrency: 4})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(20)...))
		var jobs endlessJobs
		t.BeginHandling(q, hang)
		t.Pass(time.Second)
		network.Delay("mq-1", "mq-2", 10*time.Millisecond)
		require.NoError(t, t.Client.Reassign(t.Ctx, map[mq.TopicPartition][]int32{{Topic: "orders", Partition: 0}: {2}}))
		t.Pass(6 * time.Second)
		t.BeginHandling(q, jobs.handle)
		t.Pass(time.Second)
		require.EqualValues(t, 4, jobs.running.Load())
		require.Zero(t, jobs.suspects.Load())
	})
}

// The only receiver is busy, so no request tells the last leader of the move before another receiver starts.
func TestLeaderWithoutAWaitingFetchHandsOver(t *testing.T) {
	harness.WithQueues(t, 2, func(t *harness.QueueTest) {
		tp := mq.TopicPartition{Topic: "orders", Partition: 0}
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: tp.Topic, Assignment: [][]int32{{1, 2}}}))
		require.NoError(t, t.Client.Reassign(t.Ctx, map[mq.TopicPartition][]int32{tp: {2, 1}}))
		busy := t.Queue(mq.QueueConfig{Credit: 1})
		require.NoError(t, busy.Send(t.Ctx, harness.Numbered(5)...))
		t.BeginHandling(busy, hang)
		t.Pass(200 * time.Millisecond)
		require.EqualValues(t, 1, t.Cluster.Leader(tp.Topic, 0))
		require.NoError(t, t.Client.ElectLeaders(t.Ctx, mq.ElectPreferred, tp))
		var suspects atomic.Int32
		got := t.Receive(t.Queue(mq.QueueConfig{}), 5*time.Second, func(_ context.Context, m *mq.Message) error {
			suspects.Add(int32(harness.Btoi(m.Suspect)))
			return nil
		})
		require.NotEmpty(t, got)
		require.Zero(t, suspects.Load())
	})
}

func TestHealthyQueueWritesOnlyItsVerdicts(t *testing.T) {
	for _, ordered := range []bool{false, true} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q, done := t.Queue(mq.QueueConfig{OrderByKey: ordered}), make(chan error)
			b := t.Start(q.Config(), func(m *mq.Message) error { done <- m.Settle(t.Ctx, nil); return nil })
			defer b.Stop()
			writes := func(jobs int) int {
				for range jobs / 2 {
					require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte("k")}, &mq.Message{Key: []byte("k")}))
					for range 2 {
						t.Pass(100 * time.Millisecond)
						require.NoError(t, <-done)
					}
				}
				return len(t.Records(topicname.ShareState))
			}
			before := writes(6)
			require.Equal(t, 40, writes(40)-before)
		})
	}
}

func TestHotKeyHoldsUpNoOther(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{OrderByKey: true, Concurrency: 2})
		messages := harness.Numbered(21_000)
		for _, m := range messages {
			m.Key = []byte("hot")
		}
		require.NoError(t, q.Send(t.Ctx, messages...))
		for range 2 {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte("cold"), Value: []byte("cold")}))
			require.Contains(t, t.Receive(q, 2*time.Second, func(_ context.Context, m *mq.Message) error {
				if string(m.Key) == "hot" {
					return mq.Postpone(time.Minute)
				}
				return nil
			}), "cold/1")
			t.RestartBroker()
		}
		purged, err := q.Purge(t.Ctx)
		require.NoError(t, err)
		require.EqualValues(t, len(messages), purged)
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: []byte("hot"), Value: []byte("new")}))
		require.Equal(t, []string{"new/1"}, t.Receive(q, 2*time.Second, nil))
	})
}

func TestMembersThatDiedWithTheirCoordinatorFreeTheirSlots(t *testing.T) {
	withQueuesUnder(t, mq.Config{Properties: map[string]string{"group.share.max.size": "2"}}, func(t *harness.QueueTest, _ *testlog.Buffer) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		require.NoError(t, q.Declare(t.Ctx))
		for _, id := range []string{"a", "b"} {
			resp, err := t.Client.RoundTrip(t.Ctx, 1, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail:eu", MemberID: id, SubscribedTopicNames: []string{q.Config().Topic}})
			require.NoError(t, err)
			require.Zero(t, resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
		}
		require.ErrorIs(t, q.Receive(t.Ctx, hang), mq.ErrGroupMaxSizeReached)
		t.RestartBroker()
		require.Equal(t, []string{"0/1"}, t.Receive(q, 3*time.Second, nil))
	})
}

// Broker 1 is alone in sync, so it goes on leading. But an unclean election could replace it without its knowledge.
func TestLeaderThatIsCutOffRenewsNoDurableLock(t *testing.T) {
	const lock = 3 * time.Second
	network := zk.NewMemoryNetwork()
	harness.WithQueuesOn(t, 2, network, func(t *harness.QueueTest) {
		defer network.Heal()
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}))
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topicname.ShareState, Assignment: [][]int32{{2}}}))
		q := t.Queue(mq.QueueConfig{DurableLocks: true, LockDuration: lock})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		causes := make(chan error, 2)
		t.BeginHandling(q, func(ctx context.Context, _ *mq.Message) error {
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil
		})
		t.Elapse(3 * lock)

		network.Partition("mq-1", "zk-1")
		network.Partition("mq-2", "zk-1")
		t.Elapse(3 * lock)
		require.Empty(t, causes, "without ZooKeeper the store confirms renewals")

		network.Partition("mq-1", "mq-2")
		t.Elapse(lock)
		require.Len(t, causes, 1)
		require.ErrorIs(t, <-causes, mq.ErrLockLost)
	})
}
