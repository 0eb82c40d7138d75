package mq

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker starts far ahead while one or both of the peers that would outvote it are down.
func TestWrongClockBesideAbsentPeersDeletesNothing(t *testing.T) {
	for _, down := range [][]int32{{3}, {2, 3}} {
		withClocks(t, processes(3), func(t *clockTest) {
			require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}))
			q := t.queue(QueueConfig{})
			require.NoError(t, q.Declare(t.ctx))
			require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("day"), TTL: 24 * time.Hour}))
			for _, id := range append(down, 1) {
				t.elapse(2 * time.Second)
				require.NoError(t, t.cluster.Kill(id))
			}

			t.clocks[1].Set(200 * time.Hour)
			require.NoError(t, t.cluster.Restart(t.ctx, 1))
			t.elapse(20 * time.Second)
			if len(down) == 2 {
				require.NoError(t, t.cluster.Restart(t.ctx, 2))
			}
			require.Equal(t, []string{"day/1"}, t.receive(q, 10*time.Second, nil))
		})
	}
}

// Retention goes by timestamps, so a node's own clients take them from the brokers' time.
func TestClientsOfANodeDateRecordsByTheSharedTime(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network, clocks := zk.NewMemoryNetwork(), processes(1)
		memnet.Attach(memnet.Of(network), clocks)
		clocks[1].Set(200 * time.Hour) // so time.Now is far behind the broker
		node, err := StartNode(ctx, NodeConfig{ID: 1, Hosts: []string{"node"}, Network: network.Host("node"), Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer node.Close()
		client, err := node.Connect(ctx)
		require.NoError(t, err)
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "orders"}))
		p, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)

		record := &Record{Topic: "orders"}
		require.NoError(t, p.SendSync(ctx, record))
		require.WithinDuration(t, time.Now().Add(200*time.Hour), record.Timestamp, time.Second)
	})
}

func TestLossToAProducersClockIsLogged(t *testing.T) {
	withClocks(t, processes(1), func(t *clockTest) {
		const warning = "because their timestamps are old"
		t.fill("brief", briefly, 1)
		t.elapse(4 * time.Second)
		require.Zero(t, t.log.Count(warning))

		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders"}))
		for range 2 {
			t.write(&Record{Topic: "orders", Timestamp: time.Now().Add(-200 * time.Hour)})
			t.elapse(2 * time.Second)
		}
		require.Equal(t, 1, t.log.Count(warning))
	})
}

// Brokers that follow each other learn the time from their fetches.
func TestFetchesBringTheClocks(t *testing.T) {
	withClocks(t, processes(2), func(t *clockTest) {
		t.fill("orders", nil, 1, 2)
		follower := t.cluster.Broker(2).broker.Clock()
		for range 50 {
			t.write(&Record{Topic: "orders"})
			t.elapse(100 * time.Millisecond)
			require.True(t, follower.HeardWithin(1, 1500*time.Millisecond), "a request of its own would come only every 2 s")
		}
	})
}
