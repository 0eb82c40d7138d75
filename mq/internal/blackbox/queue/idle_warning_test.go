//go:build integration

package queue_test

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
)

// breakableNetwork can close the connections that it has dialed.
type breakableNetwork struct {
	mq.Network
	mu    sync.Mutex
	conns []net.Conn
}

func (n *breakableNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, conn)
	return conn, nil
}

func (n *breakableNetwork) breakAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		_ = conn.Close()
	}
}

// The poll of an empty queue lasts minutes, so no response comes between two failures.
func TestSeparateFailuresOfAnIdleReceiverAreNoStall(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		network, log := &breakableNetwork{Network: t.Cluster.Network()}, new(testlog.Buffer)
		client, err := mq.Connect(t.Ctx, mq.ClientConfig{Seeds: t.Cluster.Addrs(), Network: network, Logger: slog.New(slog.NewTextHandler(log, nil))})
		require.NoError(t, err)
		defer client.Close()
		jobs, err := client.NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, hang) })

		for range 3 {
			t.Elapse(10 * time.Second)
			network.breakAll()
		}
		t.Elapse(time.Second)
		require.NotContains(t, log.String(), "stalled")
	})
}
