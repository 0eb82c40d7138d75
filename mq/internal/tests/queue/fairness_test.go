//go:build integration

package queue_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// sendTo appends n records with one value to a partition of "orders".
func sendTo(t *harness.QueueTest, partition int32, value string, n int) {
	var records []*mq.Record
	for range n {
		records = append(records, &mq.Record{Topic: "orders", Partition: partition, Value: []byte(value)})
	}
	p, err := t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	defer p.Close()
	require.NoError(t, p.SendSync(t.Ctx, records...))
}

func TestRetriesAndNewJobsShareTheHandlersTime(t *testing.T) {
	const slow, quick, failing, period = time.Second, 20 * time.Millisecond, 8, 20 * time.Second
	for name, c := range map[string]struct {
		assignment [][]int32
		fail, work time.Duration
	}{
		"one partition":  {[][]int32{{1}}, slow, quick},
		"two partitions": {[][]int32{{1}, {1}}, slow, quick},
		"two brokers":    {[][]int32{{1}, {2}}, slow, quick},
		"slow new jobs":  {[][]int32{{1}, {1}}, quick, slow},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 2, func(t *harness.QueueTest) {
				require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: c.assignment}))
				q := t.Queue(mq.QueueConfig{Concurrency: 2, DeliveriesMax: -1})
				sendTo(t, 0, "fails", failing)
				t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.RetryAfter(time.Second, nil) })
				sendTo(t, int32(len(c.assignment)-1), "works", 2000)

				var mu sync.Mutex
				spent := map[string]time.Duration{}
				retried := map[int64]bool{}
				t.Receive(q, period, func(_ context.Context, m *mq.Message) (verdict error) {
					takes := c.work
					mu.Lock()
					if string(m.Value) == "fails" {
						takes = c.fail
						retried[m.Offset] = true
						verdict = mq.RetryAfter(time.Millisecond, nil)
					}
					spent[string(m.Value)] += takes
					mu.Unlock()
					t.Pass(takes)
					return verdict
				})
				require.Greater(t, spent["works"], period*3/4, spent)
				require.Greater(t, spent["fails"], period*3/4, spent)
				require.Len(t, retried, failing)
			})
		})
	}
}

func TestLongNewJobsHoldUpNoOtherNewJob(t *testing.T) {
	withService(t, jobQueues(8, "jobs"), func(s *service) {
		s.send("jobs", "fails", 20, 30*time.Second)
		s.live(2 * time.Minute)
		s.send("jobs", "long", 5, time.Hour)
		s.live(3 * time.Minute)
		require.Len(s, s.startsOf("long4"), 1)

		s.send("jobs", "quick", 100, 50*time.Millisecond)
		s.live(time.Minute)
		require.Equal(s, 100, s.countDone("quick"))
	})
}

// Seven long jobs leave one handler, which the quick jobs share with retries of 30 s. That holds while the long jobs
// start, run and end.
func TestQuickJobWaitsForOneRetryBesideLongJobs(t *testing.T) {
	withService(t, jobQueues(8, "jobs"), func(s *service) {
		s.send("jobs", "fails", 40, 30*time.Second)
		s.live(3 * time.Minute)
		s.send("jobs", "long", 7, 4*time.Minute)
		for len(s.startsOf("long6")) == 0 {
			s.live(time.Second)
		}
		for range 12 {
			s.requireNewJobRuns("jobs", 31*time.Second)
		}
		require.Equal(s, 7, s.countDone("long"))
	})
}

// Both kinds wait all the time. Each retry takes a minute, unless the case says otherwise.
func TestSlowRetriesLeaveNewJobsTheirShare(t *testing.T) {
	const handlers, period = 4, 12 * time.Minute
	for name, c := range map[string]struct {
		cfg        mq.QueueConfig
		assignment [][]int32
		fail, work time.Duration
		newShare   float64
	}{
		"Receive":            {mq.QueueConfig{Concurrency: handlers}, [][]int32{{1}}, time.Minute, 5 * time.Second, 0.5},
		"two brokers":        {mq.QueueConfig{Concurrency: handlers}, [][]int32{{1}, {2}}, time.Minute, 5 * time.Second, 0.5},
		"Messages":           {mq.QueueConfig{Credit: handlers}, [][]int32{{1}}, time.Minute, 5 * time.Second, 0.5},
		"slow new jobs":      {mq.QueueConfig{Concurrency: handlers}, [][]int32{{1}}, 5 * time.Second, time.Minute, 0.5},
		"beyond the maximum": {mq.QueueConfig{Concurrency: handlers}, [][]int32{{1}}, 3 * time.Minute, 5 * time.Second, 0.25},
	} {
		t.Run(name, func(t *testing.T) {
			harness.InBubble(t, time.Hour, func(ctx context.Context, tt *testing.T) {
				cluster := harness.StartCluster(ctx, tt, mq.ClusterConfig{Brokers: len(c.assignment), Servers: 1})
				client, err := cluster.Connect(ctx)
				require.NoError(tt, err)
				defer client.Close()
				t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: cluster, Client: client}
				require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: c.assignment}))
				c.cfg.DeliveriesMax = -1
				q := t.Queue(c.cfg)
				for partition := range c.assignment {
					sendTo(t, int32(partition), "fails", 20)
				}
				t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.RetryAfter(time.Second, nil) })
				for partition := range c.assignment {
					sendTo(t, int32(partition), "works", 1000)
				}

				var finished atomic.Int64
				handleFor(t, q, period, func(ctx context.Context, m *mq.Message) error {
					if string(m.Value) == "fails" {
						return mq.RetryAfter(time.Millisecond, retry.Sleep(ctx, c.fail))
					}
					err := retry.Sleep(ctx, c.work)
					finished.Add(int64(harness.Btoi(err == nil)))
					return err
				})
				require.InDelta(t, c.newShare, float64(finished.Load())*c.work.Seconds()/(handlers*period.Seconds()), 0.09)
			})
		})
	}
}

// handleFor runs a handler for some time: by Messages if the queue has a Credit, and otherwise by Receive.
func handleFor(t *harness.QueueTest, q *mq.Queue, d time.Duration, handle func(context.Context, *mq.Message) error) {
	if q.Config().Credit == 0 {
		t.Receive(q, d, handle)
		return
	}
	ctx, cancel := context.WithTimeout(t.Ctx, d)
	defer cancel()
	var handlers sync.WaitGroup
	defer handlers.Wait()
	for m, err := range q.Messages(ctx) {
		require.NoError(t, err)
		handlers.Go(func() { _ = m.Settle(ctx, handle(ctx, m)) }) // it fails once the time is up
	}
}

func TestLongRetriesHoldUpNoOtherRetry(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		q := t.Queue(mq.QueueConfig{Concurrency: 8})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(2000)...))
		const longRetries, shortRetry = 5, "5/2"
		got := t.Receive(q, 3*time.Minute, func(ctx context.Context, m *mq.Message) error {
			switch {
			case m.Offset < longRetries && m.Deliveries == 1:
				return mq.RetryAfter(time.Second, nil)
			case m.Offset < longRetries:
				return hang(ctx, m)
			case m.Offset == longRetries && m.Deliveries == 1:
				return mq.RetryAfter(2*time.Minute, nil)
			}
			return retry.Sleep(ctx, time.Second)
		})
		require.Contains(t, got, shortRetry)
		require.Less(t, len(got), 2000, "new jobs were waiting all the time")
	})
}

// The state is larger than a segment of its topic, and than the batches that other topics take.
func TestNewJobRunsBehindManyWaitingOnes(t *testing.T) {
	if testing.Short() {
		t.Skip("sends 200,000 messages")
	}
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		const waiting = 200_000
		q, tp := t.Queue(mq.QueueConfig{}), mq.TopicPartition{Topic: "orders", Partition: 0}
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(waiting)...))
		state := mq.ShareState{Detailed: true, Next: waiting, Recall: waiting}
		due := time.Now().Add(time.Hour).UnixMilli()
		for offset := range int64(waiting) {
			state.Unfinished = append(state.Unfinished, mq.ShareRecord{Offset: offset, Deliveries: 200, DueMillis: due + offset, KeyHash: ^uint64(offset)})
		}
		_, err := t.Client.SetShareStates(t.Ctx, q.Config().Name, map[mq.TopicPartition]mq.ShareState{tp: state})
		require.NoError(t, err)

		for id := int32(1); id <= 3; id++ {
			require.NoError(t, t.Cluster.Kill(id))
			require.NoError(t, t.Cluster.Restart(t.Ctx, id))
			t.Pass(3 * time.Second)
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("new")}))
			require.Equal(t, []string{"new/1"}, t.Receive(q, 2*time.Second, nil))
		}
		states, err := t.Client.ShareStates(t.Ctx, q.Config().Name)
		require.NoError(t, err)
		require.Equal(t, waiting, len(states[tp].Unfinished))
	})
}
