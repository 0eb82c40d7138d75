//go:build integration

package server_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker starts far ahead while one or both of the peers that would outvote it are down.
func TestWrongClockBesideAbsentPeersDeletesNothing(t *testing.T) {
	for _, down := range [][]int32{{3}, {2, 3}} {
		harness.WithClocks(t, harness.Processes(3), func(t *harness.ClockTest) {
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}))
			q := t.Queue(mq.QueueConfig{})
			require.NoError(t, q.Declare(t.Ctx))
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("day"), TTL: 24 * time.Hour}))
			for _, id := range append(down, 1) {
				t.Elapse(2 * time.Second)
				require.NoError(t, t.Cluster.Kill(id))
			}

			t.Clocks[1].Set(200 * time.Hour)
			require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
			t.Elapse(20 * time.Second)
			if len(down) == 2 {
				require.NoError(t, t.Cluster.Restart(t.Ctx, 2))
				t.Elapse(10 * time.Second) // the two replicas wait for the third
			}
			require.Equal(t, []string{"day/1"}, t.Receive(q, 10*time.Second, nil))
		})
	}
}

// Retention goes by timestamps, so a node's own clients take them from the brokers' time.
func TestClientsOfANodeDateRecordsByTheSharedTime(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network, clocks := zk.NewMemoryNetwork(), harness.Processes(1)
		memnet.Attach(memnet.Of(network), clocks)
		clocks[1].Set(200 * time.Hour) // so time.Now is far behind the broker
		node, err := mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"node"}, Network: network.Host("node"), Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer node.Close()
		client, err := node.Connect(ctx)
		require.NoError(t, err)
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)

		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "orders"}))
		sent := time.Now()
		for record, err := range harness.Must(client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}})).Records(ctx) {
			require.NoError(t, err)
			require.WithinDuration(t, sent.Add(200*time.Hour), record.Timestamp, time.Second)
			return
		}
		t.Fatal("the record has not arrived")
	})
}

func TestLossToAProducersClockIsLogged(t *testing.T) {
	harness.WithClocks(t, harness.Processes(1), func(t *harness.ClockTest) {
		const warning = "because their timestamps are old"
		t.Fill("brief", briefly, 1)
		t.Elapse(4 * time.Second)
		require.Zero(t, t.Logs.Count(warning))

		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders"}))
		for range 2 {
			t.Write(&mq.Record{Topic: "orders", Timestamp: time.Now().Add(-200 * time.Hour)})
			t.Elapse(2 * time.Second)
		}
		require.Equal(t, 1, t.Logs.Count(warning))
	})
}
