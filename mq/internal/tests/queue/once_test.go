//go:build integration

package queue_test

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
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// slowNetwork delays each write. Otherwise a broker in a bubble finishes all its work before a test can kill it.
type slowNetwork struct{ mq.Network }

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
			harness.WithQueuesOn(t, 3, slowNetwork{zk.NewMemoryNetwork()}, func(t *harness.QueueTest) { writesOnce(t, seed) })
		})
	}
}

func writesOnce(t *harness.QueueTest, seed uint64) {
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 3}))
	durable := seed%2 == 0
	q, prices := t.Queue(mq.QueueConfig{DeadLetters: "dead", DurableLocks: durable, DeliveriesMax: 10, InFlightMax: 20}), t.Queue(mq.QueueConfig{Name: "shop", Topic: "prices"})
	messages, want := harness.Numbered(300), []string(nil)
	for i, m := range messages {
		m.Delay, want = time.Second+time.Duration(i)*20*time.Millisecond, append(want, string(m.Value))
	}
	require.NoError(t, errors.Join(prices.Send(t.Ctx), q.Send(t.Ctx, messages...)))
	var receivers, asker sync.WaitGroup
	defer receivers.Wait()
	ctx, cancel := context.WithCancel(t.Ctx)
	defer cancel()
	receivers.Go(func() {
		counts := map[string]int{}
		require.NoError(t, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			if durable && m.Deliveries <= counts[string(m.Value)] {
				t.Errorf("message %s has the count %d again", m.Value, m.Deliveries)
			}
			counts[string(m.Value)] = m.Deliveries
			return mq.Reject(nil)
		}))
	})
	receivers.Go(func() {
		require.NoError(t, prices.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, &mq.Message{Value: m.Value}) }))
	})
	asker.Go(func() {
		for i, request := range harness.Numbered(80) {
			answer, err := t.Client.Request(ctx, "prices", request)
			require.NoError(t, err)
			require.Equal(t, strconv.Itoa(i), string(answer.Value))
		}
	})
	r := rand.New(rand.NewPCG(seed, 3))
	t.Pass(time.Second)
	for range 4 {
		t.Pass(time.Duration(200+r.IntN(500)) * time.Millisecond)
		id := 1 + r.Int32N(3)
		require.NoError(t, errors.Join(t.Cluster.Kill(id), t.Cluster.Restart(t.Ctx, id)))
	}
	asker.Wait()
	testwait.Until(t.T, "all have their letters", func() bool { return len(t.Records("dead")) >= len(want) })
	t.Pass(2 * time.Second)
	for _, topic := range []string{"orders", "dead"} {
		var got []string
		for _, record := range t.Records(topic) {
			got = append(got, string(record.Value))
		}
		require.Equal(t, len(want), len(got), topic)
		require.ElementsMatch(t, want, got, topic)
	}
}

func TestDeadLetterThatIsRefusedHoldsUpNoOther(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "dead", Configs: map[string]string{"max.message.bytes": "1000", "cleanup.policy": "compact"}}))
		q, keyed := t.Queue(mq.QueueConfig{DeadLetters: "dead", InFlightMax: 20}), harness.Numbered(10)
		for _, m := range keyed {
			m.Key = m.Value
		}
		require.NoError(t, q.Send(t.Ctx, append([]*mq.Message{{Value: make([]byte, 2000)}}, keyed...)...)) // without a key
		t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.Reject(nil) })
		require.Len(t, t.Records("dead"), 10)
		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, "dead", mq.ConfigChange{Name: "cleanup.policy", Delete: true}))
		t.Pass(5 * time.Second)
		require.Len(t, t.Records("dead"), 11)
	})
}
