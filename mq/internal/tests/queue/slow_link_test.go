//go:build integration

package queue_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// narrowNetwork lets all its connections together read bytesPerSecond.
type narrowNetwork struct {
	mq.Network
	bytesPerSecond int
	turn           chan struct{} // a mutex that a bubble can wait for
}

type narrowConn struct {
	net.Conn
	network *narrowNetwork
}

func (n *narrowNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return narrowConn{conn, n}, nil
}

func (c narrowConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), 16<<10)])
	c.network.turn <- struct{}{}
	testwait.Sleep(time.Duration(n) * time.Second / time.Duration(c.network.bytesPerSecond))
	<-c.network.turn
	return n, err
}

// All jobs together take longer than a lock lasts. On the slowest link, each takes longer than RequestTimeout.
//
//ci:race
func TestLargeJobsCrossASlowLinkOnce(t *testing.T) {
	const jobs, size = 16, 400_000
	for _, c := range []struct{ brokers, bytesPerSecond int }{{1, 125_000}, {3, 125_000}, {1, 25_000}} {
		harness.WithLoggedQueues(t, c.brokers, func(t *harness.QueueTest, _ *harness.Lines) {
			cfg := mq.JobQueue("photos")
			cfg.Concurrency = jobs
			q := t.Queue(cfg)
			for _, job := range harness.JobsOfSize(jobs, size) {
				require.NoError(t, q.Send(t.Ctx, job))
			}

			link := &narrowNetwork{t.Cluster.Network(), c.bytesPerSecond, make(chan struct{}, 1)}
			worker := harness.Must(t.Cluster.ConnectWith(t.Ctx, mq.ClientConfig{Network: link}))
			defer worker.Close()
			var runs atomic.Int32
			worker.Go(func(ctx context.Context) error {
				return harness.Must(worker.NewQueue(cfg)).Receive(ctx, func(context.Context, *mq.Message) error {
					runs.Add(1)
					return nil
				})
			})

			needed := jobs * size * time.Second / time.Duration(c.bytesPerSecond)
			t.Elapse(needed + 20*time.Second)
			require.EqualValues(t, jobs, runs.Load())
			require.Zero(t, t.InfoOf(q).Unfinished())
		})
	}
}

// The limit of the first response ends it between a small and a large message of the higher priority.
func TestLowerPriorityOvertakesNoLargeMessage(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("photos")
		cfg.StrictPriorities = true
		cfg.Priorities = 2
		cfg.Concurrency = 1
		cfg.InFlightMax = 8
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Subject: "low"}))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Subject: "small", Priority: 1}))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Subject: "large", Priority: 1, Value: harness.Noise(600_000)}))

		link := &narrowNetwork{t.Cluster.Network(), 10_000_000, make(chan struct{}, 1)}
		worker := harness.Must(t.Cluster.ConnectWith(t.Ctx, mq.ClientConfig{Network: link}))
		defer worker.Close()
		var order []string
		t.Receive(harness.Must(worker.NewQueue(cfg)), 5*time.Second, func(_ context.Context, m *mq.Message) error {
			order = append(order, m.Subject)
			return nil
		})
		require.Equal(t, []string{"small", "large", "low"}, order)
	})
}
