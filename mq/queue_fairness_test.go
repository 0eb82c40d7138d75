package mq

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// sendTo appends n records with one value to a partition of "orders".
func (t *queueTest) sendTo(q *Queue, partition int32, value string, n int) {
	var records []*Record
	for range n {
		records = append(records, &Record{Topic: "orders", Partition: partition, Value: []byte(value)})
	}
	require.NoError(t, q.producer.SendSync(t.ctx, records...))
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
			withQueues(t, 2, func(t *queueTest) {
				require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: c.assignment}))
				q := t.queue(QueueConfig{Concurrency: 2, DeliveriesMax: -1})
				t.sendTo(q, 0, "fails", failing)
				t.receive(q, time.Second, func(context.Context, *Message) error { return RetryAfter(time.Second, nil) })
				t.sendTo(q, int32(len(c.assignment)-1), "works", 2000)

				var mu sync.Mutex
				spent := map[string]time.Duration{}
				retried := map[int64]bool{}
				t.receive(q, period, func(_ context.Context, m *Message) (verdict error) {
					takes := c.work
					mu.Lock()
					if string(m.Value) == "fails" {
						takes = c.fail
						retried[m.Offset] = true
						verdict = RetryAfter(time.Millisecond, nil)
					}
					spent[string(m.Value)] += takes
					mu.Unlock()
					t.pass(takes)
					return verdict
				})
				require.Greater(t, spent["works"], period*3/4, spent)
				require.Greater(t, spent["fails"], period*3/4, spent)
				require.Len(t, retried, failing)
			})
		})
	}
}

func TestJobsThatFailTogetherComeBackApart(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		cfg := JobQueue("orders")
		cfg.RetryBackoff = 10 * time.Second
		q := t.queue(cfg)
		require.NoError(t, q.Send(t.ctx, numbered(40)...))
		failedAt := map[int64]time.Time{}
		waits := map[time.Duration]bool{}
		t.receive(q, 12*time.Second, func(_ context.Context, m *Message) error {
			if m.Deliveries == 1 {
				failedAt[m.Offset] = time.Now()
				return errors.New("down")
			}
			waits[time.Since(failedAt[m.Offset]).Truncate(sessionTick)] = true
			return nil
		})
		require.Greater(t, len(waits), 5)
		for wait := range waits {
			require.InDelta(t, 9, wait.Seconds(), 1.2)
		}
	})
}

// The state is larger than a segment of its topic, and than the batches that other topics take.
func TestNewJobRunsBehindManyWaitingOnes(t *testing.T) {
	if testing.Short() {
		t.Skip("sends 200,000 messages")
	}
	withQueues(t, 3, func(t *queueTest) {
		const waiting = 200_000
		q, tp := t.queue(QueueConfig{}), TopicPartition{"orders", 0}
		require.NoError(t, q.Send(t.ctx, numbered(waiting)...))
		state := ShareState{Detailed: true, Next: waiting, Recall: waiting}
		due := time.Now().Add(time.Hour).UnixMilli()
		for offset := range int64(waiting) {
			state.Unfinished = append(state.Unfinished, ShareRecord{Offset: offset, Deliveries: 200, DueMillis: due + offset, KeyHash: ^uint64(offset)})
		}
		_, err := t.c.SetShareStates(t.ctx, q.cfg.Name, map[TopicPartition]ShareState{tp: state})
		require.NoError(t, err)

		for id := int32(1); id <= 3; id++ {
			require.NoError(t, t.cluster.Kill(id))
			require.NoError(t, t.cluster.Restart(t.ctx, id))
			t.pass(3 * time.Second)
			require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("new")}))
			require.Equal(t, []string{"new/1"}, t.receive(q, 2*time.Second, nil))
		}
		states, err := t.c.ShareStates(t.ctx, q.cfg.Name)
		require.NoError(t, err)
		require.Equal(t, waiting, len(states[tp].Unfinished))
	})
}
