//go:build integration

package queue_test

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// waitingJobs describes the first n waiting messages, as "value state/deliveries" and the last error.
func waitingJobs(t *harness.QueueTest, q *mq.Queue, n int) (jobs []string) {
	t.Helper()
	for m, err := range q.Waiting(t.Ctx) {
		require.NoError(t, err)
		jobs = append(jobs, fmt.Sprintf("%s %s/%d%s", m.Value, m.State, m.Deliveries, m.Reason))
		if len(jobs) == n {
			break
		}
	}
	return jobs
}

func TestWaitingHasTheReadyAndTheBlockedJobs(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		cfg := mq.QueueConfig{Priorities: 2, OrderByKey: true, Concurrency: 2, DeadLetters: "dead", RetryBackoff: 20 * time.Second}
		q := t.Queue(cfg)
		require.Empty(t, waitingJobs(t, q, 9))
		require.NoError(t, q.Send(t.Ctx, keyedJob("done", "a"), keyedJob("dead", "b"), keyedJob("failing", "c"),
			keyedJob("behind", "c"), keyedJob("running", "d"), &mq.Message{Delay: time.Hour}))
		require.Len(t, waitingJobs(t, q, 9), 5, "before the first receiver")

		receiver := t.Start(cfg, func(m *mq.Message) error {
			if m.ID == "running" {
				<-m.Context().Done()
			}
			return map[string]error{"dead": mq.Reject(nil), "failing": errors.New(": no route")}[m.ID]
		})
		t.Elapse(5 * time.Second)
		require.NoError(t, q.Pause(t.Ctx))
		require.Equal(t, []string{"behind blocked/0"}, waitingJobs(t, q, 9))

		t.Elapse(20 * time.Second)
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("urgent"), Priority: 1}))
		want := []string{"failing ready/1: no route", "behind blocked/0", "urgent ready/0"}
		require.Equal(t, want, waitingJobs(t, q, 9))
		t.Changed(1)(q.Cancel(t.Ctx, "running"))
		receiver.Stop()
		t.RestartAll()
		require.Equal(t, want, waitingJobs(t, q, 9), "from the stored state")

		refs := t.Refs(q.Waiting(t.Ctx))
		t.Changed(2)(q.CancelListed(t.Ctx, refs["behind"], refs["urgent"]))
		producer := t.Transactional("edits")
		abort := errors.New("abort")
		require.ErrorIs(t, producer.Transact(t.Ctx, func(tx *mq.Transaction) error {
			require.NoError(t, q.SendIn(tx, keyedJob("open", "e")))
			require.NoError(t, producer.Flush(t.Ctx))
			require.Equal(t, []string{want[0], "open blocked/0"}, waitingJobs(t, q, 9))
			return abort
		}), abort)
		t.Elapse(time.Second)
		require.Equal(t, want[:1], waitingJobs(t, q, 9))
	})
}

// Most jobs of the busy key are only in the log, among finished jobs and those of another queue.
func TestWaitingPagesThroughABacklog(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := harness.Only("busy", "quick")
		cfg.OrderByKey = true
		cfg.RetryBackoff = time.Hour
		q := t.Queue(cfg)
		jobs := harness.Numbered(16_000)
		var want []string
		for i, m := range jobs {
			switch i % 10 {
			case 1:
				m.Subject = "quick"
			case 2:
				m.Subject = "other"
			default:
				m.Subject = "busy"
				m.Key = []byte("busy")
				want = append(want, fmt.Sprint(i, " blocked/0"))
			}
		}
		require.NoError(t, q.Send(t.Ctx, jobs...))
		receiver := t.Start(cfg, func(m *mq.Message) error { return map[string]error{"busy": errors.New("down")}[m.Subject] })
		t.Elapse(10 * time.Second)

		require.Equal(t, want[1:], waitingJobs(t, q, len(jobs)))
		receiver.Stop()
		require.Equal(t, want[1:], waitingJobs(t, q, len(jobs)))
	})
}

func TestWaitingKeepsItsOrderAndItsEnd(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 9, Replicas: 3}))
		q := t.Queue(mq.QueueConfig{})
		jobs := harness.Numbered(9000)
		for _, m := range jobs {
			m.Key = m.Value
		}
		require.NoError(t, q.Send(t.Ctx, jobs...))
		require.Equal(t, waitingJobs(t, q, 3000), waitingJobs(t, q, 3000), "the console refreshes its list")

		next := map[int32]int64{}
		total := 0
		for m, err := range q.Waiting(t.Ctx) {
			require.NoError(t, err)
			require.Equal(t, next[m.Partition], m.Offset)
			next[m.Partition]++
			total++
			if total == 1 {
				require.NoError(t, q.Send(t.Ctx, jobs...))
				killLeader(t, "orders")
			}
		}
		require.Equal(t, len(jobs), total)
	})
}

func TestFirstPageOfWaitingJobsCostsTheSameInALongQueue(t *testing.T) {
	if testing.Short() {
		t.Skip("sends a million jobs")
	}
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		allocated := func(jobs int) uint64 {
			q := t.Queue(mq.JobQueue(strconv.Itoa(jobs)))
			require.NoError(t, q.Declare(t.Ctx))
			some := slices.Repeat(harness.JobsOfSize(1, 20), 1000) // a page reads whole batches, so both queues get the same
			for range jobs / len(some) {
				require.NoError(t, q.Send(t.Ctx, some...))
			}
			t.Elapse(time.Second)

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			require.Len(t, waitingJobs(t, q, 200), 200)
			runtime.ReadMemStats(&after)
			return after.TotalAlloc - before.TotalAlloc
		}
		short, long := allocated(1000), allocated(1_000_000)
		t.Logf("%d and %d bytes", short, long)
		require.Less(t, long, 3*short)
	})
}
