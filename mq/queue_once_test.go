package mq

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
)

// slowNetwork delays each write. Otherwise a broker in a bubble finishes all its work before a test can kill it.
type slowNetwork struct{ Network }

type slowConn struct{ net.Conn }

func (n slowNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return slowConn{c}, nil
}

func (c slowConn) Write(b []byte) (int, error) {
	testwait.Sleep(5 * time.Millisecond)
	return c.Conn.Write(b)
}

// Brokers die while delayed messages fall due, are rejected and dead-lettered, and while requests get replies.
func TestQueueWritesOnceUnderFaults(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0-1") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withQueuesOn(t, 3, slowNetwork{zk.NewMemoryNetwork()}, func(t *queueTest) { writesOnce(t, seed) })
		})
	}
}

func writesOnce(t *queueTest, seed uint64) {
	require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 3}))
	durable := seed%2 == 0
	q, prices := t.queue(QueueConfig{DeadLetters: "dead", DurableLocks: durable, DeliveriesMax: 10, InFlightMax: 20}), t.queue(QueueConfig{Name: "shop", Topic: "prices"})
	messages, want := numbered(300), []string(nil)
	for i, m := range messages {
		m.Delay, want = time.Second+time.Duration(i)*20*time.Millisecond, append(want, string(m.Value))
	}
	require.NoError(t, errors.Join(prices.Send(t.ctx), q.Send(t.ctx, messages...)))
	var receivers, asker sync.WaitGroup
	defer receivers.Wait()
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	receivers.Go(func() {
		counts := map[string]int{}
		require.NoError(t, q.Receive(ctx, func(_ context.Context, m *Message) error {
			if durable && m.Deliveries <= counts[string(m.Value)] {
				t.Errorf("message %s has the count %d again", m.Value, m.Deliveries)
			}
			counts[string(m.Value)] = m.Deliveries
			return Reject(nil)
		}))
	})
	receivers.Go(func() {
		require.NoError(t, prices.Receive(ctx, func(ctx context.Context, m *Message) error { return m.Reply(ctx, &Message{Value: m.Value}) }))
	})
	asker.Go(func() {
		for i, request := range numbered(80) {
			answer, err := t.c.Request(ctx, "prices", request)
			require.NoError(t, err)
			require.Equal(t, strconv.Itoa(i), string(answer.Value))
		}
	})
	r := rand.New(rand.NewPCG(seed, 3))
	t.pass(time.Second)
	for range 4 {
		t.pass(time.Duration(200+r.IntN(500)) * time.Millisecond)
		id := 1 + r.Int32N(3)
		require.NoError(t, errors.Join(t.cluster.Kill(id), t.cluster.Restart(t.ctx, id)))
	}
	asker.Wait()
	testwait.Until(t.T, "all have their letters", func() bool { return len(t.records("dead")) >= len(want) })
	t.pass(2 * time.Second)
	for _, topic := range []string{"orders", "dead"} {
		var got []string
		for _, record := range t.records(topic) {
			got = append(got, string(record.Value))
		}
		require.Equal(t, len(want), len(got), topic)
		require.ElementsMatch(t, want, got, topic)
	}
}

// The first delivery loses its leader after a renewal, the second its connection, and the last its leader again. The
// receiver is of a kind that reclaims no lock.
func TestQueueDurableLocks(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q := t.queue(QueueConfig{DurableLocks: true, DeliveriesMax: 3, DeadLetters: "dead", Concurrency: 2, IgnoreSuspects: true})
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		var working sync.Mutex
		got := t.receive(q, 20*time.Second, func(ctx context.Context, m *Message) error {
			require.True(t, working.TryLock(), "two handlers have the message")
			id := t.cluster.Leader("orders", 0)
			t.pass(testLock / 2)
			if m.Deliveries == 2 {
				m.lease.session.breakConnection()
			} else {
				require.NoError(t, t.cluster.Kill(id))
				defer func() { require.NoError(t, t.cluster.Restart(t.ctx, id)) }()
			}
			<-ctx.Done()
			t.pass(testLock / 2)
			working.Unlock()
			return nil
		})
		require.Equal(t, []string{"0/1", "0/2", "0/3"}, got)
		require.Len(t, t.records("dead"), 1)
	})
}

func TestDeadLetterThatIsRefusedHoldsUpNoOther(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "dead", Configs: map[string]string{"max.message.bytes": "1000", "cleanup.policy": "compact"}}))
		q, keyed := t.queue(QueueConfig{DeadLetters: "dead", InFlightMax: 20}), numbered(10)
		for _, m := range keyed {
			m.Key = m.Value
		}
		require.NoError(t, q.Send(t.ctx, append([]*Message{{Value: make([]byte, 2000)}}, keyed...)...)) // without a key
		t.receive(q, time.Second, func(context.Context, *Message) error { return Reject(nil) })
		require.Len(t, t.records("dead"), 10)
		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, "dead", ConfigChange{Name: "cleanup.policy", Delete: true}))
		t.pass(5 * time.Second)
		require.Len(t, t.records("dead"), 11)
	})
}
