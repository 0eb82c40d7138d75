package mq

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

	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/zk"
)

// spread creates the topic with a partition on each of three brokers, and returns a function that sends to one.
func (t *queueTest) spread() func(partition, n int) {
	require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{1}, {2}, {3}}}))
	p, err := t.c.NewProducer(ProducerConfig{Partitioner: ManualPartitioner})
	require.NoError(t, err)
	return func(partition, n int) {
		for range n {
			require.NoError(t, p.Send(t.ctx, &Record{Topic: "orders", Partition: int32(partition), Value: []byte(strconv.Itoa(partition))}, nil))
		}
		require.NoError(t, p.Flush(t.ctx))
	}
}

// distance is the delay of moveAwayFrom.
const distance = 5 * time.Millisecond

// moveAwayFrom replaces the test's client by one whose link to a broker is slow. The caller closes it.
func (t *queueTest) moveAwayFrom(broker string) *Client {
	network := t.cluster.Network().(*zk.MemoryNetwork)
	network.Delay("worker", broker, distance)
	c, err := Connect(t.ctx, ClientConfig{Seeds: t.cluster.Addrs(), Network: network.Host("worker")})
	require.NoError(t, err)
	t.c = c
	return c
}

func hang(ctx context.Context, _ *Message) error { <-ctx.Done(); return ctx.Err() }

func TestQueueLeavesNoJobBesideIdleReceivers(t *testing.T) {
	for _, inFlight := range []int{0, 1} {
		withQueues(t, 3, func(t *queueTest) {
			send := t.spread()
			var wg sync.WaitGroup
			for range 6 {
				wg.Go(func() {
					require.Len(t, t.receive(t.queue(QueueConfig{InFlightMax: inFlight, LockDuration: time.Minute}), 4*time.Second, hang), 1)
				})
			}
			t.pass(2 * time.Second)
			for partition := range 3 {
				send(partition, 2)
			}
			wg.Wait()
		})
	}
}

func TestQueueFetchesAheadByThePaceOfItsHandlers(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{LockDuration: time.Minute})
		require.NoError(t, q.Send(t.ctx, numbered(3000)...))
		n, most := 0, 0
		t.receive(q, 3*time.Second, func(ctx context.Context, m *Message) error {
			n++
			if n > 2000 {
				_ = t.c.sleep(ctx, 400*time.Millisecond)
			}
			m.lease.session.r.mu.Lock()
			defer m.lease.session.r.mu.Unlock()
			most = max(most, m.lease.session.awaitingHandler)
			if n > 2000 && ctx.Err() == nil {
				require.Zero(t, m.lease.session.awaitingHandler, "a handler that has turned slow keeps nothing")
			}
			return nil
		})
		require.Greater(t, most, 400)
		require.Greater(t, n, 2002)
	})
}

// Each write of the queue's progress is a sync. The count begins when the fetches have their full size.
func TestBacklogTakesOneWriteForEachFetch(t *testing.T) {
	for _, handlers := range []int{1, 16} {
		withQueues(t, 1, func(t *queueTest) {
			const jobs, warm = 14_000, 4000
			require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(jobs)...))
			defer t.moveAwayFrom("mq-1").Close()
			ctx, stop := context.WithCancel(t.ctx)
			defer stop()
			var seen atomic.Int32
			var from time.Time
			require.NoError(t, t.queue(QueueConfig{Concurrency: handlers}).Receive(ctx, func(context.Context, *Message) error {
				switch n := seen.Add(1); {
				case n == warm:
					from = time.Now()
				case n == jobs:
					stop()
				case n%100 == 0: // the session gets its chance to send
					t.pass(time.Microsecond)
				}
				return nil
			}))
			require.EqualValues(t, jobs, t.firstUnfinished())
			writes := slices.DeleteFunc(t.records(topicname.ShareState), func(r *Record) bool { return r.Timestamp.Before(from) })
			require.InDelta(t, (jobs-warm)/1000, len(writes), 8)
		})
	}
}

func (t *queueTest) firstUnfinished() int64 {
	states, err := t.c.ShareStates(t.ctx, "mail:eu")
	require.NoError(t, err)
	return states[TopicPartition{"orders", 0}].Start
}

func TestVerdictsThatWaitForAFetchOutlastASlowHandlerAndAStop(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		const jobs, slow, last = 900, 100, 150
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(jobs)...))
		defer t.moveAwayFrom("mq-1").Close()
		ctx, stop := context.WithCancel(t.ctx)
		defer stop()
		saved := int64(0)
		require.NoError(t, t.queue(QueueConfig{}).Receive(ctx, func(_ context.Context, m *Message) error {
			switch m.Offset {
			case slow:
				t.pass(3*distance + time.Millisecond)
				saved = t.firstUnfinished()
			case last:
				stop()
			}
			return nil
		}))
		require.Equal(t, int64(slow), saved)
		rest := t.receive(t.queue(QueueConfig{}), time.Second, nil)
		require.Len(t, rest, jobs-last-1)
		for i, got := range rest {
			require.Equal(t, strconv.Itoa(last+1+i)+"/1", got)
		}
	})
}

func TestQueueWithSlowHandlersServesEveryBroker(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		send := t.spread()
		for partition := range 3 {
			send(partition, 20)
		}
		defer t.moveAwayFrom("mq-3").Close()
		got := strings.Join(t.receive(t.queue(QueueConfig{}), 6*time.Second, func(ctx context.Context, _ *Message) error { return t.c.sleep(ctx, 400*time.Millisecond) }), " ")
		for _, want := range []string{"0/1", "1/1", "2/1"} {
			require.GreaterOrEqual(t, strings.Count(got, want), 3, got)
		}
	})
}

func TestQueueWithSlowHandlersKeepsPriorities(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, messages := t.queue(QueueConfig{Priorities: 2}), numbered(40)
		for _, m := range messages[20:] {
			m.Priority = 1
		}
		require.NoError(t, q.Send(t.ctx, messages...))
		order := ""
		t.receive(q, 9*time.Second, func(ctx context.Context, m *Message) error {
			order += strconv.Itoa(m.Priority)
			return t.c.sleep(ctx, 400*time.Millisecond)
		})
		require.True(t, strings.HasPrefix(order, strings.Repeat("111111110", 2)), order)
	})
}

func TestQueueMessagesBoundsWhatIsUnsettled(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{Concurrency: 3})
		require.NoError(t, q.Send(t.ctx, numbered(50)...))
		ctx, cancel := context.WithTimeout(t.ctx, 1500*time.Millisecond)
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
