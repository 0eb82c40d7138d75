//go:build integration

package queue_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

var queueDelayed = flag.Int("queue.delayed", 3000, "how many messages wait in TestDelayedMessagesOutlastTheBrokers")

// queueLedger is what the receivers of TestQueueUnderFaults have seen. A message's value is its number.
type queueLedger struct {
	sync.Mutex
	notBefore map[int]time.Time // of the messages that await delivery
	place     map[int]string    // the position of each message's record
	finished  map[int]bool
	settled   map[int]bool // the cluster has confirmed the verdict
	lastOfKey map[string]int
}

func rejected(n int) bool { return n%11 == 0 }

func (l *queueLedger) handle(t *harness.QueueTest, m *mq.Message) error {
	n, _ := strconv.Atoi(string(m.Value))
	place, key := fmt.Sprint(m.Topic, m.Partition, m.Offset), fmt.Sprint(m.Priority, m.Key)
	l.Lock()
	defer l.Unlock()
	switch notBefore, wanted := l.notBefore[n]; {
	case !wanted || l.settled[n] || time.Now().Before(notBefore):
		t.Errorf("message %d: wanted %t, settled %t, due in %v", n, wanted, l.settled[n], time.Until(notBefore))
	case l.place[n] != "" && l.place[n] != place:
		t.Errorf("a duplicate of message %d is delivered", n)
	case m.Key != nil && n < l.lastOfKey[key]:
		t.Errorf("message %d comes after %d of the same key", n, l.lastOfKey[key])
	}
	l.place[n], l.lastOfKey[key] = place, n
	var verdict error
	again, began := n%5 == 0 && m.Deliveries == 1, time.Now()
	if again {
		verdict = mq.RetryAfter(time.Second, nil)
	} else if rejected(n) {
		verdict = mq.Reject(nil)
	}
	l.Unlock()
	err := m.Settle(t.Ctx, verdict)
	l.Lock()
	if !again {
		l.finished[n], l.settled[n] = true, l.settled[n] || err == nil
	} else if err == nil {
		l.notBefore[n] = began.Add(time.Second)
	}
	return nil
}

func (l *queueLedger) send(t *harness.QueueTest, q *mq.Queue, r *rand.Rand) {
	for n := range 200 {
		m := &mq.Message{Value: []byte(strconv.Itoa(n)), ID: strconv.Itoa(n), Subject: "orders.eu", Priority: r.IntN(2)}
		switch r.IntN(4) {
		case 0:
			m.Delay = time.Duration(r.Int64N(int64(5 * time.Second)))
		case 1:
			m.Subject = "orders.us"
		default:
			m.Key = []byte{byte(r.IntN(8))}
		}
		l.Lock()
		if m.Subject == "orders.eu" {
			l.notBefore[n] = time.Now().Add(m.Delay)
		}
		l.Unlock()
		require.NoError(t, q.Send(t.Ctx, []*mq.Message{m, m}[r.IntN(2):]...))
		require.NoError(t, retry.Sleep(t.Ctx, 30*time.Millisecond))
	}
}

// Delays, waits, priorities, order, a filter, duplicates and dead letters together, while brokers are killed and
// stopped and receivers come and go.
func TestQueueUnderFaults(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0-1") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { harness.WithQueues(t, 3, func(t *harness.QueueTest) { queueUnderFaults(t, seed) }) })
	}
}

func queueUnderFaults(t *harness.QueueTest, seed uint64) {
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 3}))
	q := t.Queue(mq.QueueConfig{
		Priorities: 2, OrderByKey: true, DuplicateWindow: time.Hour, Filter: mq.Filter{Subjects: []string{"*.eu"}}, DeadLetters: "dead", DeliveriesMax: 10, Concurrency: 3,
	})
	l := &queueLedger{notBefore: map[int]time.Time{}, place: map[int]string{}, finished: map[int]bool{}, settled: map[int]bool{}, lastOfKey: map[string]int{}}
	var sender, receivers sync.WaitGroup
	defer receivers.Wait()
	defer q.Close()
	for _, lasts := range []time.Duration{1700 * time.Millisecond, time.Hour} {
		receivers.Go(func() {
			var err error
			for err == nil && t.Ctx.Err() == nil {
				ctx, cancel := context.WithTimeout(t.Ctx, lasts)
				err = q.Receive(ctx, func(_ context.Context, m *mq.Message) error { return l.handle(t, m) })
				cancel()
			}
			require.ErrorIs(t, err, mq.ErrClosed)
		})
	}
	sender.Go(func() { l.send(t, q, rand.New(rand.NewPCG(seed, 1))) })
	r := rand.New(rand.NewPCG(seed, 2))
	for range 5 {
		require.NoError(t, retry.Sleep(t.Ctx, time.Duration(r.IntN(1500))*time.Millisecond))
		id := 1 + r.Int32N(3)
		if r.IntN(3) == 0 {
			require.NoError(t, t.Cluster.Stop(t.Ctx, id))
		} else {
			require.NoError(t, t.Cluster.Kill(id))
		}
		require.NoError(t, errors.Join(retry.Sleep(t.Ctx, time.Duration(r.IntN(2000))*time.Millisecond), t.Cluster.Restart(t.Ctx, id)))
	}
	sender.Wait()
	testwait.Until(t.T, "every message is handled, and every rejected one has its letter", func() bool {
		dead := map[string]bool{}
		for _, letter := range t.Records("dead") {
			dead[string(letter.Value)] = true
		}
		l.Lock()
		defer l.Unlock()
		for n := range l.notBefore {
			if !l.finished[n] || dead[strconv.Itoa(n)] != rejected(n) {
				return false
			}
		}
		return true
	})
}

// With -queue.delayed 1000000 -v this test reports the cost of a million delayed messages.
func TestDelayedMessagesOutlastTheBrokers(t *testing.T) {
	dir, n := t.TempDir(), *queueDelayed
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, tt *testing.T) {
		cluster := harness.StartCluster(ctx, tt, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir})
		c, err := cluster.Connect(ctx)
		require.NoError(tt, err)
		t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: cluster, Client: c}
		q, r := t.Queue(mq.QueueConfig{}), rand.New(rand.NewPCG(1, 2))
		for sent := 0; sent < n; sent += 1000 {
			messages := harness.Numbered(min(1000, n-sent))
			for _, m := range messages {
				m.Delay = time.Duration(5+r.IntN(8)) * time.Second
				m.Value = strconv.AppendInt(nil, time.Now().Add(m.Delay).UnixMilli(), 10)
			}
			require.NoError(t, q.Send(ctx, messages...))
		}
		restart := func() { require.NoError(t, errors.Join(cluster.Kill(1), cluster.Restart(ctx, 1))) }
		restart()
		require.Empty(t, t.Records("orders"))
		var memory runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&memory)
		t.Logf("%d messages wait, and the heap has %d MB", n, memory.HeapAlloc>>20)
		require.NoError(t, retry.Sleep(ctx, 6*time.Second))
		restart()
		require.NoError(t, retry.Sleep(ctx, 8*time.Second))
		arrived := t.Records("orders")
		require.Equal(t, n, len(arrived))
		for _, rec := range arrived {
			if due, _ := strconv.ParseInt(string(rec.Value), 10, 64); rec.Timestamp.UnixMilli() < due || rec.Headers != nil {
				t.Fatalf("%+v is early, or not as it was sent", rec)
			}
		}

		// Each partition's last deletion may wait for its turn, and the broker grants one turn in 5 s.
		partitions, err := c.ListOffsets(ctx, delay.Topic, mq.OffsetEarliest)
		require.NoError(t, err)
		require.NoError(t, retry.Sleep(ctx, time.Duration(len(partitions))*5*time.Second))
		require.Less(t, len(t.Records(delay.Topic)), 100, "what has left is deleted")
	})
}
