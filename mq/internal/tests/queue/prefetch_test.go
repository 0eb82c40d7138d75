//go:build integration

package queue_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// distance is the delay of moveAwayFrom.
const distance = 5 * time.Millisecond

// moveAwayFrom replaces the test's client by one whose link to a broker is slow. The caller closes it.
func moveAwayFrom(t *harness.QueueTest, broker string) *mq.Client {
	network := t.Cluster.Network().(*zk.MemoryNetwork)
	network.Delay("worker", broker, distance)
	c, err := mq.Connect(t.Ctx, mq.ClientConfig{Seeds: t.Cluster.Addrs(), Network: network.Host("worker")})
	require.NoError(t, err)
	t.Client = c
	return c
}

func hang(ctx context.Context, _ *mq.Message) error { <-ctx.Done(); return ctx.Err() }

func TestQueueLeavesNoJobBesideIdleReceivers(t *testing.T) {
	for _, inFlight := range []int{0, 1} {
		harness.WithQueues(t, 3, func(t *harness.QueueTest) {
			send := t.Spread()
			var wg sync.WaitGroup
			for range 6 {
				wg.Go(func() {
					require.Len(t, t.Receive(t.Queue(mq.QueueConfig{InFlightMax: inFlight, LockDuration: time.Minute}), 4*time.Second, hang), 1)
				})
			}
			t.Pass(2 * time.Second)
			for partition := range 3 {
				send(partition, 2)
			}
			wg.Wait()
		})
	}
}

// Each write of the queue's progress is a sync. The count begins when the fetches have their full size.
func TestBacklogTakesOneWriteForEachFetch(t *testing.T) {
	for _, handlers := range []int{1, 16} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			const jobs, warm = 14_000, 4000
			require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(jobs)...))
			defer moveAwayFrom(t, "mq-1").Close()
			ctx, stop := context.WithCancel(t.Ctx)
			defer stop()
			var seen atomic.Int32
			var from time.Time
			require.NoError(t, t.Queue(mq.QueueConfig{Concurrency: handlers}).Receive(ctx, func(context.Context, *mq.Message) error {
				switch n := seen.Add(1); {
				case n == warm:
					from = time.Now()
				case n == jobs:
					stop()
				case n%100 == 0: // the session gets its chance to send
					t.Pass(time.Microsecond)
				}
				return nil
			}))
			require.EqualValues(t, jobs, firstUnfinished(t))
			writes := slices.DeleteFunc(t.Records(topicname.ShareState), func(r *mq.Record) bool { return r.Timestamp.Before(from) })
			require.InDelta(t, (jobs-warm)/1000, len(writes), 8)
		})
	}
}

func firstUnfinished(t *harness.QueueTest) int64 {
	states, err := t.Client.ShareStates(t.Ctx, "mail:eu")
	require.NoError(t, err)
	return states[mq.TopicPartition{Topic: "orders", Partition: 0}].Start
}

func TestVerdictsThatWaitForAFetchOutlastASlowHandlerAndAStop(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const jobs, slow, last = 900, 100, 150
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(jobs)...))
		defer moveAwayFrom(t, "mq-1").Close()
		ctx, stop := context.WithCancel(t.Ctx)
		defer stop()
		saved := int64(0)
		require.NoError(t, t.Queue(mq.QueueConfig{}).Receive(ctx, func(_ context.Context, m *mq.Message) error {
			switch m.Offset {
			case slow:
				t.Pass(3*distance + time.Millisecond)
				saved = firstUnfinished(t)
			case last:
				stop()
			}
			return nil
		}))
		require.Equal(t, int64(slow), saved)
		rest := t.Receive(t.Queue(mq.QueueConfig{}), time.Second, nil)
		require.Len(t, rest, jobs-last-1)
		for i, got := range rest {
			require.Equal(t, strconv.Itoa(last+1+i)+"/1", got)
		}
	})
}

func TestQueueWithSlowHandlersServesEveryBroker(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		send := t.Spread()
		for partition := range 3 {
			send(partition, 20)
		}
		defer moveAwayFrom(t, "mq-3").Close()
		got := strings.Join(t.Receive(t.Queue(mq.QueueConfig{}), 6*time.Second, func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, 400*time.Millisecond) }), " ")
		for _, want := range []string{"0/1", "1/1", "2/1"} {
			require.GreaterOrEqual(t, strings.Count(got, want), 3, got)
		}
	})
}

func TestQueueWithSlowHandlersKeepsPriorities(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, messages := t.Queue(mq.QueueConfig{Priorities: 2}), harness.Numbered(40)
		for _, m := range messages[20:] {
			m.Priority = 1
		}
		require.NoError(t, q.Send(t.Ctx, messages...))
		order := ""
		t.Receive(q, 9*time.Second, func(ctx context.Context, m *mq.Message) error {
			order += strconv.Itoa(m.Priority)
			return retry.Sleep(ctx, 400*time.Millisecond)
		})
		require.True(t, strings.HasPrefix(order, strings.Repeat("111111110", 2)), order)
	})
}

func TestQueueMessagesBoundsWhatIsUnsettled(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Concurrency: 3})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(50)...))
		ctx, cancel := context.WithTimeout(t.Ctx, 1500*time.Millisecond)
		defer cancel()
		n := 0
		for m, err := range q.Messages(ctx) {
			require.NoError(t, err)
			n++
			if n == 1 {
				time.AfterFunc(time.Second, func() { _ = m.Settle(ctx, nil) })
			}
		}
		require.Equal(t, 7, n)
	})
}
