//go:build integration

package queue_test

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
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

// blackHoleNetwork's connections deliver nothing from the first read that contains a text.
type blackHoleNetwork struct {
	mq.Network
	text []byte
}

func (n blackHoleNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return blackHoleConn{conn, n.text}, nil
}

type blackHoleConn struct {
	net.Conn
	text []byte
}

func (c blackHoleConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !bytes.Contains(p[:n], c.text) {
		return n, err
	}
	_, _ = io.Copy(io.Discard, c.Conn)
	return 0, net.ErrClosed
}

// receiveMailOver starts a receiver of the queue mail, and returns its client's log.
func receiveMailOver(t *harness.QueueTest, network mq.Network) *testlog.Buffer {
	log := new(testlog.Buffer)
	client, err := mq.Connect(t.Ctx, mq.ClientConfig{
		Seeds: t.Cluster.Addrs(), Network: network, RequestTimeout: 5 * time.Second, Logger: slog.New(slog.NewTextHandler(log, nil)),
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	jobs, err := client.NewQueue(mq.JobQueue("mail"))
	require.NoError(t, err)
	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, hang) })
	return log
}

// The poll of an empty queue lasts minutes, so no response comes between two failures.
func TestSeparateFailuresOfAnIdleReceiverAreNoStall(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		network := &breakableNetwork{Network: t.Cluster.Network()}
		log := receiveMailOver(t, network)
		for range 3 {
			t.Elapse(10 * time.Second)
			network.breakAll()
		}
		t.Elapse(time.Second)
		require.NotContains(t, log.String(), "stalled")
	})
}

func TestPollsThatTimeOutAreAStall(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		text := harness.Noise(32)
		require.NoError(t, t.Queue(mq.JobQueue("mail")).Send(t.Ctx, &mq.Message{Value: text}))
		log := receiveMailOver(t, blackHoleNetwork{t.Cluster.Network(), text})
		t.Elapse(50 * time.Second)
		require.Regexp(t, "a receiver is stalled.*did not respond", log.String())
	})
}
